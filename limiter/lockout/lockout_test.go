package lockout

import (
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Without Redis, each node lets a caller fail 1/N of the limit, but at least once. Parallel attempts gain nothing,
// however long the application takes to check them.
func TestNodesDivideTheFailures(t *testing.T) {
	t.Parallel()
	tests := []struct{ members, wantTried int }{
		{members: 1, wantTried: 10},
		{members: 2, wantTried: 5},
		{members: 3, wantTried: 3},
		{members: 4, wantTried: 2},
		{members: 20, wantTried: 1},
	}
	for _, test := range tests {
		for _, takes := range []time.Duration{0, 100 * time.Millisecond, time.Minute} {
			t.Run(testutil.CaseName(test.members, takes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					node := newNodeWithoutRedis(test.members)
					ann := tenPerHour("ann")

					attack := withDifferentPasswords(200, login{takes: takes, outcome: Failed})
					if tried := logInAtOnce(t, node, ann, attack); tried != test.wantTried {
						t.Errorf("%d passwords were tried, want %d", tried, test.wantTried)
					}

					// The share is used up, so even the right password is rejected.
					got, _ := logIn(t, node, ann, login{password: "right", outcome: Succeeded})
					if got.Allowed || got.RetryAfter < block {
						t.Errorf("got %+v, want a lockout of at least %s", got, block)
					}
				})
			})
		}
	}
}

func TestLockoutEndsOnTime(t *testing.T) {
	t.Parallel()
	right := login{password: "right", outcome: Succeeded}

	f := func(name string, block, wantLockout time.Duration) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(1)
				ann := tenPerHour("ann")
				ann.Block = block
				for range 30 { // the last 20 are rejected, and do not prolong the lockout
					_, _ = logIn(t, node, ann, login{password: "wrong", outcome: Failed})
				}

				time.Sleep(wantLockout - time.Second)
				if got, _ := logIn(t, node, ann, right); got.Allowed || got.RetryAfter != time.Second {
					t.Errorf("a second before the end: got %+v, want a rejection for that second", got)
				}

				time.Sleep(time.Second)
				if got, _ := logIn(t, node, ann, right); !got.Allowed {
					t.Errorf("after %s: got %+v, want an admission", wantLockout, got)
				}
			})
		})
	}

	f("after the block", 15*time.Minute, 15*time.Minute)
	f("without a block, when one failure is forgiven", 0, time.Hour/10)
}

// A node has only 10/N permits for the parallel attempts of a caller, and the others wait for up to 10 s. That must not
// reject an ordinary user. Attempts with the same password share one permit.
func TestRightPasswordsAreNotRefused(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		members  int
		attempts int
		password string // empty for a form
		takes    time.Duration
	}{
		{name: "forms", members: 3, attempts: 30, takes: 500 * time.Millisecond}, // 3 at a time need 5 s
		{name: "the images of a page", members: 3, attempts: 1000, password: "right", takes: 5 * time.Second},
		{name: "long polls", members: 3, attempts: 6, password: "right", takes: time.Minute},
		{name: "long polls with one permit", members: 10, attempts: 6, password: "right", takes: time.Minute},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := newNodeWithoutRedis(test.members)
				each := login{password: test.password, takes: test.takes, outcome: Succeeded}

				got := logInAtOnce(t, node, tenPerHour("ann"), repeated(test.attempts, each))

				if got != test.attempts {
					t.Errorf("admitted %d, want all %d", got, test.attempts)
				}
			})
		})
	}
}

// Credentials that have recently succeeded are known, and need none of the 10 permits that bound parallel attempts.
func TestKnownCredentialsSkipTheQueueUntilTheyFail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis(1)
		ann := tenPerHour("ann")
		form := login{outcome: Succeeded}
		_, _ = logIn(t, node, ann, login{password: "known", outcome: Succeeded})
		_, _ = logIn(t, node, ann, form) // succeeds too, but must not become known

		// Ten slow uploads hold all permits for a minute.
		var uploads sync.WaitGroup
		defer uploads.Wait()
		uploads.Go(func() { logInAtOnce(t, node, ann, repeated(10, login{takes: time.Minute, outcome: Succeeded})) })
		synctest.Wait()

		// A new password waits in vain, for the MaxWait of 10 s. So does a form, which never becomes known.
		for _, unknown := range []login{form, {password: "other", outcome: Succeeded}} {
			if _, err := logIn(t, node, ann, unknown); !errors.Is(err, limiter.ErrTooLong) {
				t.Errorf("%+v got %v, want %v", unknown, err, limiter.ErrTooLong)
			}
		}

		// The known password passes once more, but it has been changed meanwhile. After that failure, it must queue.
		outdated := login{password: "known", outcome: Failed}
		if got, err := logIn(t, node, ann, outdated); !got.Allowed {
			t.Errorf("known credentials got %+v and %v, want an admission", got, err)
		}
		if _, err := logIn(t, node, ann, outdated); !errors.Is(err, limiter.ErrTooLong) {
			t.Errorf("after a failure, they got %v, want %v", err, limiter.ErrTooLong)
		}
	})
}

// A public page accepts every password, so an attacker can make wrong passwords known, and these need no permit. But a
// node knows only as many as the limit.
func TestPasswordsAcceptedByPublicPageGainOneLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis(1)
		attacker := tenPerHour("ann")
		logInAtOnce(t, node, attacker, withDifferentPasswords(200, login{outcome: Succeeded}))

		tried := logInAtOnce(t, node, attacker, withDifferentPasswords(200, login{takes: time.Second, outcome: Failed}))

		if tried != 20 {
			t.Errorf("%d passwords were tried, want 20: 10 known ones, and 10 with a permit", tried)
		}
	})
}

func TestOpenAndClosedLimitsIgnoreFailuresWithoutRedis(t *testing.T) {
	t.Parallel()
	tests := []struct {
		onRedisDown string
		wantAllowed bool
		wantSource  limiter.Source
	}{
		{onRedisDown: limiter.DownOpen, wantAllowed: true, wantSource: limiter.SourceOpen},
		{onRedisDown: limiter.DownClosed, wantAllowed: false, wantSource: limiter.SourceClosed},
	}
	for _, test := range tests {
		t.Run(test.onRedisDown, func(t *testing.T) {
			node := newNodeWithoutRedis(3)
			ann := tenPerHour("ann")
			ann.Limit.OnRedisDown = test.onRedisDown

			for range 20 { // twice the limit: failures never change the decision
				got, _ := logIn(t, node, ann, login{password: "wrong", outcome: Failed})
				if got.Allowed != test.wantAllowed || got.Source != test.wantSource {
					t.Fatalf("got %+v, want allowed %t by %s", got, test.wantAllowed, test.wantSource)
				}
			}
		})
	}
}

func TestRefundForgivesFailures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis(1)
		ann := tenPerHour("ann")
		logInAtOnce(t, node, ann, withDifferentPasswords(10, login{outcome: Failed}))

		// The refund also lifts the lockout. Each of the other 7 failures is forgiven after 6 minutes.
		want := limiter.BucketState{Capacity: 10, Used: 7, Remaining: 3, ResetAfter: 7 * 6 * time.Minute}
		if got := testutil.Must(node.Refund(ann, 3)); got != want {
			t.Errorf("after a refund of 3: got %+v, want %+v", got, want)
		}

		if got := testutil.Must(node.Refund(ann, limiter.MaxQuota)); got.Remaining != 10 || got.ResetAfter > 0 {
			t.Errorf("after the largest refund: got %+v, want a full bucket", got)
		}
	})
}

func TestLookupStoresNoCaller(t *testing.T) {
	t.Parallel()
	node := newNodeWithoutRedis(1)

	state := testutil.Must(node.State(tenPerHour("unknown")))

	if state.Remaining != 10 || len(node.callers) != 0 {
		t.Errorf("got %+v and %d stored callers, want 10 remaining and none", state, len(node.callers))
	}
}

// A node stores at most maxCallers, which is 50,000. Beyond that, it evicts callers with few failures first.
func TestFloodOfKeysIsBoundedAndEndsNoLockout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis(1)
		lockedOut := tenPerHour(strings.Repeat("long", 1000)) // keys of more than 128 bytes are hashed
		node.Charge(lockedOut, 10)                            // the whole limit

		for i := range 2 * maxCallers {
			node.Charge(Bucket{Key: strconv.Itoa(i), Limit: lockedOut.Limit}, 1)
		}

		if _, isLockedOut := node.Peek(func() Bucket { return lockedOut }); !isLockedOut {
			t.Error("the flood has ended the lockout")
		}
		if got := len(node.callers); got > maxCallers {
			t.Errorf("the node stores %d callers, want at most %d", got, maxCallers)
		}
		for name := range node.callers {
			if len(name) > 100 { // any bound between a hash and the 4000 bytes of the key
				t.Errorf("the node keeps a name of %d bytes, want that long keys are hashed", len(name))
			}
		}
	})
}

// Peek runs for every request, so it must cost nothing in normal times. It does not even ask for the bucket.
func TestPeekTakesNoLockWhileNobodyIsLockedOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := newNodeWithoutRedis(1)

		// Charge does not apply the block of 15 minutes.
		node.Charge(tenPerHour("ann"), 10)
		time.Sleep(7 * time.Minute)       // one failure is forgiven after 6 minutes, which ends ann's lockout
		node.Charge(tenPerHour("bob"), 9) // one too few for a lockout

		node.Peek(func() Bucket {
			t.Error("the caller is looked up")
			return tenPerHour("bob")
		})
	})
}

// Failures are stored as the time until they are forgiven. At 10 a day, two typos are nearly 5 hours, which would be 48
// failures at 10 an hour. So a new rate starts a new bucket.
func TestLooserRateLocksNobodyOut(t *testing.T) {
	t.Parallel()
	node := newNodeWithoutRedis(1)
	tenPerDay := tenPerHour("ann")
	tenPerDay.Limit.Period = 24 * time.Hour
	for range 2 {
		_, _ = logIn(t, node, tenPerDay, login{password: "typo", outcome: Failed})
	}

	got, _ := logIn(t, node, tenPerHour("ann"), login{password: "right", outcome: Succeeded})

	if !got.Allowed {
		t.Errorf("got %+v, want an admission", got)
	}
}
