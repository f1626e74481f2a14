package lockout

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Each password is tried on a public page and then on a protected one, while earlier attempts are still in progress.
func TestRotatingKnownCredentialsGainOneLimit(t *testing.T) {
	t.Parallel()
	f := func(outcome Outcome, takes time.Duration) {
		t.Helper()
		t.Run(testutil.CaseName(outcome, takes), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				l := oneOf(1)
				b := tenPerHour("ann")
				var all sync.WaitGroup
				var checked atomic.Int64
				for i := range 1000 {
					_, _ = login(t, l, b, strconv.Itoa(i), time.Millisecond, Succeeded)
					all.Go(func() {
						if d, _ := login(t, l, b, strconv.Itoa(i), takes, outcome); d.Allowed {
							checked.Add(1)
						}
					})
					synctest.Wait()
				}
				all.Wait()
				if got := checked.Load(); got < 10 || got > 20 {
					t.Errorf("outcome %d after %s: %d attempts were checked, want 10 to 20", outcome, takes, got)
				}
			})
		})
	}
	f(Failed, time.Second)
	f(Abandoned, time.Second)
	f(Abandoned, 0)
}

func TestOverlappingAttemptsCountOnce(t *testing.T) {
	t.Parallel()

	type testCase struct {
		password     string // empty for a form
		takes        time.Duration
		outcome      Outcome
		wantFailures int
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.password, tc.takes, tc.outcome), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				l := oneOf(1)
				b := tenPerHour("ann")
				_, _ = login(t, l, b, "known", 0, Succeeded)
				parallel(t, l, 1000, always(tc.password), tc.takes, tc.outcome)
				if got := testutil.Must(l.State(b)).Used; got != tc.wantFailures {
					t.Errorf("%q with outcome %d: got %d failures, want %d",
						tc.password, tc.outcome, got, tc.wantFailures)
				}
			})
		})
	}

	f(testCase{password: "known", takes: time.Second, outcome: Failed, wantFailures: 1})
	f(testCase{password: "known", takes: time.Second, outcome: Abandoned, wantFailures: 0})
	f(testCase{password: "other", takes: time.Second, outcome: Failed, wantFailures: 1})
	f(testCase{password: "other", takes: 30 * time.Second, outcome: Abandoned, wantFailures: 1})
	f(testCase{takes: time.Second, outcome: Failed, wantFailures: 10})
}

func TestUserWhoKeepsLeavingPagesIsNotCharged(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, 10 * time.Minute} {
		t.Run(pause.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, b := oneOf(10), tenPerHour("ann") // a single failure would lock the user out
				for i := range 50 {
					if d, _ := login(t, l, b, "right", 0, Succeeded); !d.Allowed {
						t.Fatalf("page %d with pauses of %s: got %+v", i, pause, d)
					}
					time.Sleep(pause)
					parallel(t, l, 30, always("right"), time.Second, Abandoned)
				}
			})
		})
	}
}

func TestAbandonedCredentialsCountWhenTheyAreEvicted(t *testing.T) {
	t.Parallel()
	for takes, want := range map[time.Duration]int{time.Second: 1, 30 * time.Second: 0} {
		t.Run(takes.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := oneOf(1)
				b := tenPerHour("ann")
				_, _ = login(t, l, b, "first", 0, Succeeded)
				parallel(t, l, 30, always("first"), takes, Abandoned)
				for i := range 20 {
					_, _ = login(t, l, b, strconv.Itoa(i), 0, Succeeded)
				}
				if got := testutil.Must(l.State(b)).Used; got != want {
					t.Errorf("left after %s: got %d failures, want %d", takes, got, want)
				}
			})
		})
	}
}
