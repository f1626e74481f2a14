package lockout

import (
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The tests with a real Redis are in tests/integration.

const block = 15 * time.Minute

func tenPerHour(key string) Bucket {
	limit := &limiter.Limit{ID: "login", Scope: limiter.ScopeIP, Rate: 10, Capacity: 10, Period: time.Hour}
	return Bucket{Limit: limit, Key: key, Block: block}
}

// oneOf returns a node of a cluster without Redis.
func oneOf(members int) *Lockout {
	cluster := limiter.ClusterView{Members: members, Local: true}
	return New(Options{Cluster: func() limiter.ClusterView { return cluster }})
}

// login makes an attempt whose check takes some time. An empty password stands for a form.
func login(
	t *testing.T, l *Lockout, b Bucket, password string, takes time.Duration, outcome Outcome,
) (limiter.Decision, error) {
	t.Helper()
	request := Request{CanFail: true}
	if password != "" {
		request.Credentials = l.Fingerprint([]byte(password))
	}
	a, isQueued := l.Begin(b, request)
	defer a.End(outcome)
	if isQueued {
		if err := a.Wait(t.Context()); err != nil {
			return limiter.Decision{}, err
		}
	}
	d := a.Check()
	if d.Allowed {
		time.Sleep(takes)
	}
	return d, nil
}

// parallel makes n attempts at once, and returns how many were checked.
func parallel(t *testing.T, l *Lockout, n int, password func(int) string, takes time.Duration, outcome Outcome) int {
	t.Helper()
	var all sync.WaitGroup
	var checked atomic.Int64
	for i := range n {
		all.Go(func() {
			if d, _ := login(t, l, tenPerHour("ann"), password(i), takes, outcome); d.Allowed {
				checked.Add(1)
			}
		})
	}
	all.Wait()
	return int(checked.Load())
}

func always(password string) func(int) string { return func(int) string { return password } }

func TestNodesDivideTheFailures(t *testing.T) {
	t.Parallel()
	for members, want := range map[int]int{1: 10, 2: 5, 3: 3, 4: 2, 20: 1} {
		for _, takes := range []time.Duration{0, 100 * time.Millisecond, time.Minute} {
			t.Run(testutil.CaseName(members, takes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					l := oneOf(members)
					if got := parallel(t, l, 200, strconv.Itoa, takes, Failed); got != want {
						t.Errorf("one of %d nodes has checked %d attempts of %s, want %d", members, got, takes, want)
					}
					d, _ := login(t, l, tenPerHour("ann"), "right", 0, Succeeded)
					if d.Allowed || d.RetryAfter < block {
						t.Errorf("one of %d nodes: got %+v, want a lockout of at least %s", members, d, block)
					}
				})
			})
		}
	}
}

func TestLockoutEnds(t *testing.T) {
	t.Parallel()

	type testCase struct {
		block       time.Duration
		wantLockout time.Duration
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.block), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				l := oneOf(1)
				b := tenPerHour("ann")
				b.Block = tc.block
				for range 30 { // rejected attempts do not count
					_, _ = login(t, l, b, "wrong", 0, Failed)
				}
				time.Sleep(tc.wantLockout - time.Second)
				if d, _ := login(t, l, b, "right", 0, Succeeded); d.Allowed || d.RetryAfter != time.Second {
					t.Errorf("a second before the end: got %+v", d)
				}
				time.Sleep(time.Second)
				if d, _ := login(t, l, b, "right", 0, Succeeded); !d.Allowed {
					t.Errorf("after %s: got %+v", tc.wantLockout, d)
				}
			})
		})
	}

	f(testCase{block: block, wantLockout: block})
	f(testCase{block: 0, wantLockout: 6 * time.Minute})
}

func TestRightPasswordsAreNotRefused(t *testing.T) {
	t.Parallel()

	type testCase struct {
		members  int
		attempts int
		password string // empty for a form
		takes    time.Duration
	}
	f := func(what string, tc testCase) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				got := parallel(t, oneOf(tc.members), tc.attempts, always(tc.password), tc.takes, Succeeded)
				if got != tc.attempts {
					t.Errorf("%d of %d have passed", got, tc.attempts)
				}
			})
		})
	}

	f("forms", testCase{members: 3, attempts: 30, takes: 500 * time.Millisecond})
	f("the images of a page", testCase{members: 3, attempts: 1000, password: "right", takes: 5 * time.Second})
	f("long polls and a page", testCase{members: 3, attempts: 6, password: "right", takes: time.Minute})
	f("long polls and a page with one permit", testCase{
		members:  10,
		attempts: 6,
		password: "right",
		takes:    time.Minute,
	})
}

func TestKnownCredentialsSkipTheQueueUntilTheyFail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := oneOf(1)
		b := tenPerHour("ann")
		_, _ = login(t, l, b, "right", 0, Succeeded)
		_, _ = login(t, l, b, "", 0, Succeeded)
		var uploads sync.WaitGroup
		uploads.Go(func() { parallel(t, l, 10, always(""), time.Minute, Succeeded) })
		synctest.Wait()
		for _, password := range []string{"", "other"} {
			if _, err := login(t, l, b, password, 0, Succeeded); !errors.Is(err, limiter.ErrTooLong) {
				t.Errorf("the password %q got %v, want that it waits in vain", password, err)
			}
		}
		if d, err := login(t, l, b, "right", 0, Failed); !d.Allowed {
			t.Errorf("known credentials got %+v, %v", d, err)
		}
		if _, err := login(t, l, b, "right", 0, Failed); !errors.Is(err, limiter.ErrTooLong) {
			t.Errorf("after a failure, they got %v, want that they wait in vain", err)
		}
		uploads.Wait()
	})
}

// A public page accepts every password.
func TestPasswordsAcceptedByPublicPageGainOneLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := oneOf(1)
		parallel(t, l, 200, strconv.Itoa, 0, Succeeded)
		if got := parallel(t, l, 200, strconv.Itoa, time.Second, Failed); got != 20 {
			t.Errorf("%d attempts were checked, want 20", got)
		}
	})
}

func TestOnRedisDown(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]limiter.Source{
		limiter.DownOpen:   limiter.SourceOpen,
		limiter.DownClosed: limiter.SourceClosed,
	} {
		t.Run(mode, func(t *testing.T) {
			l := oneOf(3)
			b := tenPerHour("ann")
			b.Limit.OnRedisDown = mode
			for range 20 {
				d, _ := login(t, l, b, "wrong", 0, Failed)
				if d.Source != want || d.Allowed != (mode == limiter.DownOpen) {
					t.Fatalf("%s: got %+v", mode, d)
				}
			}
		})
	}
}

func TestRefundForgivesFailures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := oneOf(1)
		b := tenPerHour("ann")
		parallel(t, l, 10, strconv.Itoa, 0, Failed)
		got := testutil.Must(l.Refund(b, 3))
		if got != (limiter.BucketState{Capacity: 10, Used: 7, Remaining: 3, ResetAfter: 42 * time.Minute}) {
			t.Errorf("after a refund of 3: got %+v", got)
		}
		if got := testutil.Must(l.Refund(b, 100_000_000_000)); got.Remaining != 10 || got.ResetAfter > 0 {
			t.Errorf("after a refund of everything: got %+v", got)
		}
	})
}

func TestLookupStoresNoCaller(t *testing.T) {
	t.Parallel()
	l := oneOf(1)

	state := testutil.Must(l.State(tenPerHour("unknown")))

	if state.Remaining != 10 || len(l.callers) != 0 {
		t.Errorf("got %+v and %d stored callers, want 10 remaining and none", state, len(l.callers))
	}
}

func TestFloodOfKeysIsBoundedAndEndsNoLockout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := oneOf(1)
		b := tenPerHour(strings.Repeat("long", 1000))
		l.Charge(b, 10)
		for i := range 2 * maxCallers {
			l.Charge(Bucket{Limit: b.Limit, Key: strconv.Itoa(i)}, 1)
		}
		if _, isLockedOut := l.Peek(func() Bucket { return b }); !isLockedOut || len(l.callers) > maxCallers {
			t.Errorf("locked out: %t, with %d callers", isLockedOut, len(l.callers))
		}
		for name := range l.callers {
			if len(name) > 100 {
				t.Errorf("the node keeps a name of %d bytes", len(name))
			}
		}
	})
}

func TestPeekTakesNoLockWhileNobodyIsLockedOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := oneOf(1)
		l.Charge(tenPerHour("ann"), 10)
		time.Sleep(7 * time.Minute)
		l.Charge(tenPerHour("bob"), 9)
		l.Peek(func() Bucket { t.Error("the caller is looked up"); return tenPerHour("bob") })
	})
}

func TestLooserRateLocksNobodyOut(t *testing.T) {
	t.Parallel()
	l := oneOf(1)
	daily := tenPerHour("ann")
	daily.Limit.Period = 24 * time.Hour
	for range 2 {
		_, _ = login(t, l, daily, "typo", 0, Failed)
	}
	if d, _ := login(t, l, tenPerHour("ann"), "right", 0, Succeeded); !d.Allowed {
		t.Errorf("got %+v", d)
	}
}
