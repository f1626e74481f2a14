package lockout

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Credentials that have recently succeeded are "known": they skip the queue, and may disconnect without a failure. A
// node knows as many credentials of a caller as its share of the limit.

// An attacker makes each password known on a public page, which accepts any. Then the attacker tries it on a protected
// page, while earlier attempts are still in progress. That at most doubles the limit of 10.
func TestRotatingKnownCredentialsGainOneLimit(t *testing.T) {
	t.Parallel()
	f := func(name string, outcome Outcome, takes time.Duration) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(1)
				attacker := tenPerHour("ann")

				var tried atomic.Int64
				var attempts sync.WaitGroup
				for i := range 1000 {
					onPublicPage := login{password: strconv.Itoa(i), takes: time.Millisecond, outcome: Succeeded}
					onProtectedPage := login{password: strconv.Itoa(i), takes: takes, outcome: outcome}

					_, _ = logIn(t, node, attacker, onPublicPage) // makes the password known
					attempts.Go(func() {
						if decision, _ := logIn(t, node, attacker, onProtectedPage); decision.Allowed {
							tried.Add(1)
						}
					})
					synctest.Wait() // the attempt has begun, but the attacker does not wait for its end
				}
				attempts.Wait()

				// Anybody gets the 10 attempts of the limit. The 10 passwords that can be known add at most 10.
				if got := tried.Load(); got < 10 || got > 20 {
					t.Errorf("%d passwords were tried on the protected page, want 10 to 20", got)
				}
			})
		})
	}

	f("waits for the failure", Failed, time.Second)
	f("disconnects after a second", Abandoned, time.Second)
	f("disconnects at once", Abandoned, 0)
}

// A browser sends the same credentials with many parallel requests. One typo must not lock its user out. A disconnect
// counts as a failure too, unless the password is known: it has recently succeeded. Forms cannot be compared, so they
// count one by one, up to the limit of 10.
func TestOverlappingAttemptsCountOnce(t *testing.T) {
	t.Parallel()
	f := func(name string, each login, wantFailures int) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(1)
				ann := tenPerHour("ann")
				_, _ = logIn(t, node, ann, login{password: "known", outcome: Succeeded})

				logInAtOnce(t, node, ann, repeated(1000, each))

				if got := countFailures(node, ann); got != wantFailures {
					t.Errorf("got %d failures, want %d", got, wantFailures)
				}
			})
		})
	}

	f("known password fails", login{password: "known", takes: time.Second, outcome: Failed}, 1)
	f("known password disconnects", login{password: "known", takes: time.Second, outcome: Abandoned}, 0)
	f("other password fails", login{password: "other", takes: time.Second, outcome: Failed}, 1)
	// An unknown password counts even after 30 s, which is too long for a password check.
	f("other password disconnects", login{password: "other", takes: 30 * time.Second, outcome: Abandoned}, 1)
	f("each form counts, up to the limit", login{takes: time.Second, outcome: Failed}, 10)
}

// A user who leaves a page disconnects the requests for its images. That is no failure as long as the password is
// known, which it is for an hour after each success: the time in which the bucket refills.
func TestUserWhoKeepsLeavingPagesIsNotCharged(t *testing.T) {
	t.Parallel()
	page := login{password: "right", outcome: Succeeded}
	image := login{password: "right", takes: time.Second, outcome: Abandoned}

	for _, pause := range []time.Duration{0, 10 * time.Minute} { // the second is more than minKnownTime, 5 minutes
		t.Run(pause.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(10) // its share is a single failure
				ann := tenPerHour("ann")

				// So one charged image would lock ann out, and her next page would be rejected.
				for i := range 50 {
					if got, _ := logIn(t, node, ann, page); !got.Allowed {
						t.Fatalf("page %d: got %+v, want an admission", i, got)
					}
					time.Sleep(pause)
					logInAtOnce(t, node, ann, repeated(30, image))
				}
			})
		})
	}
}

// An attacker could make a password known, try it, disconnect and go on to the next one. So the disconnect counts after
// all when other credentials take its place, unless the request was too long to be a password check.
func TestAbandonedCredentialsCountWhenTheyAreEvicted(t *testing.T) {
	t.Parallel()
	f := func(name string, disconnectsAfter time.Duration, wantFailures int) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(1)
				ann := tenPerHour("ann")
				_, _ = logIn(t, node, ann, login{password: "first", outcome: Succeeded})
				abandoned := login{password: "first", takes: disconnectsAfter, outcome: Abandoned}
				logInAtOnce(t, node, ann, repeated(30, abandoned)) // they overlap, so they count as one

				for _, other := range withDifferentPasswords(20, login{outcome: Succeeded}) { // 10 can be known
					_, _ = logIn(t, node, ann, other)
				}

				if got := countFailures(node, ann); got != wantFailures {
					t.Errorf("got %d failures, want %d", got, wantFailures)
				}
			})
		})
	}

	f("password check", time.Second, 1)
	f("long poll", 30*time.Second, 0) // more than slowestRejection, which is 5 s
}
