package quota

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func expectRead(t *testing.T, l *Set, b limiter.Bucket, want int) {
	t.Helper()
	usage, err := l.Read([]limiter.Bucket{b})
	if err != nil || usage[0].Used != want {
		t.Fatalf("got %v and %v, want %d used", usage, err, want)
	}
}

func TestReadNeverGoesBackOnAnotherNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		nodes := threeNodes(t, s)
		b := largeQuota()

		for i := 1; i <= 30; i++ {
			admitted(t, nodes[i%3], 5, b)
			expectRead(t, nodes[i%3], b, 5*i)
			expectRead(t, nodes[(i+1)%3], b, 5*i)
			wait(100 * time.Millisecond)
		}

		if got := billed(t, s, b.Limit, CurrentPeriod); got != 150 {
			t.Errorf("billed %d, want 150", got)
		}
	})
}

func TestReadWaitsForTheSyncThatItOvertakes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		b := largeQuota()
		admitted(t, l, 10, b)

		s.Requests(func(request []byte) ([]byte, bool) {
			if bytes.Contains(request, []byte("Report")) {
				time.Sleep(l.redis.Timeout / 2)
			}
			return request, true
		})
		go l.syncer.Sync(t.Context())
		synctest.Wait()

		expectRead(t, l, b, 10)
	})
}

func TestReadLeavesNoTrace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		b := largeQuota()
		admitted(t, l, 10, b)
		keys := len(s.Keys())

		expectRead(t, l, limiter.Bucket{Limit: b.Limit, Key: "idle"}, 0)
		if len(s.Keys()) != keys || l.counters.Len() != 1 {
			t.Errorf("got %d buckets and the keys %q, want none for the idle caller", l.counters.Len(), s.Keys())
		}

		expectRead(t, l, limiter.Bucket{Limit: b.Limit.WithNumber(3), Key: b.Key}, 10)
		before := s.Scripts()
		if got := admitted(t, l, 10, b); got != 10 || s.Scripts() != before {
			t.Errorf("admitted %d with %d calls after a read with another number, want 10 with 0",
				got, s.Scripts()-before)
		}
	})
}

func TestReadFailsPromptlyWhileRedisIsFrozen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		l := newWithoutProber(t, s, 1)
		b := largeQuota()
		admitted(t, l, 10, b)

		release := s.HoldReplies()
		defer release()
		for range 20 {
			start := time.Now()
			_, err := l.Read([]limiter.Bucket{b})
			if took := time.Since(start); !errors.Is(err, limiter.ErrUsageUnknown) || took > 2*l.redis.Timeout {
				t.Fatalf("got %v after %v, want an error after %v", err, took, l.redis.Timeout)
			}
		}
		wait(2 * l.redis.SetupTimeout)
		release()

		// The first read has carried the usage, and its reply was lost.
		expectRead(t, l, b, 10)
	})
}

// A busy caller sends further requests while an operator's lookup waits for Redis.
func TestLookupCountsUnreportedUsageOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := threeNodes(t, fakeredis.New(t))[0]
		b := largeQuota()
		admitted(t, l, 10, b)

		lookup := l.startRead([]limiter.Bucket{b}, l.view())
		admitted(t, l, 5, b)
		l.sendNow(lookup)

		if got := l.stateOf(lookup.items[0].counter, b.Limit, l.view()).Used; got != 15 {
			t.Errorf("got %d used, want 15", got)
		}
	})
}

// Tokens that an operator refunds are available on all nodes, even on one that has cached the old state.
func TestRefund(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		a := newTest(t, s, 1)
		b := newTest(t, s, 1)
		bucket := strictQuota()
		admitted(t, a, 60, bucket)
		admitted(t, b, 40, bucket)

		if state := testutil.Must(a.Refund(bucket, 30)); state.Used != 70 || state.Remaining != 30 {
			t.Errorf("got %+v after 30 of 100 were returned", state)
		}
		wait(time.Second) // the cached denial has expired
		if got := admitted(t, b, 50, bucket); got != 30 {
			t.Errorf("the other node admits %d, want 30", got)
		}
		if got := admitted(t, a, 50, bucket); got != 0 {
			t.Errorf("then the first node admits %d, want 0", got)
		}
		if state := testutil.Must(a.Refund(bucket, 1000)); state.Used != 0 {
			t.Errorf("got %+v after all were returned", state)
		}
	})
}

func TestRefundWithoutRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTest(t, nil, 1)
		b := strictQuota()
		admitted(t, l, 10, b)

		testutil.Must(l.Refund(b, 1000))

		if got := admitted(t, l, 200, b); got != 100 {
			t.Errorf("admitted %d after the refund, want the quota of 100", got)
		}
	})
}

// The operator is told to look up the usage and repeat the refund, so the node must neither repeat nor undo it.
func TestUnconfirmedRefundRunsAtMostOnce(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		f := func(lost string, setFault func(*fakeredis.Server, fakeredis.Fault), wantUsed int) {
			s := fakeredis.New(t)
			node := newTest(t, s, 1)
			b := strictQuota()
			admitted(t, node, 50, b)

			var messages atomic.Int64
			setFault(s, func(data []byte) ([]byte, bool) {
				if messages.Add(1) == 1 { // the lookup
					return data, true
				}
				return nil, true
			})
			_, err := node.Refund(b, 20)
			if !errors.Is(err, limiter.ErrRefundUnconfirmed) {
				t.Errorf("lost %s: got the error %v, want ErrRefundUnconfirmed", lost, err)
			}

			setFault(s, nil)
			wait(settleWait)
			admitted(t, node, 1, b)

			if used := 100 - leftInRedis(t, s, b); used != wantUsed {
				t.Errorf("lost %s: %d tokens are used, want %d", lost, used, wantUsed)
			}
		}
		f("call", (*fakeredis.Server).Requests, 51)
		f("reply", (*fakeredis.Server).Replies, 31)
	})
}

// An operator refunds tokens on a node that has no Redis, and has never seen the caller.
func TestRefundDuringOutageFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := fakeredis.New(t)
		served := newWithoutProber(t, s, 1)
		operated := newWithoutProber(t, s, 1)
		b := limiter.Bucket{Limit: quota("q", 1000, limiter.Month), Key: "ann", Cost: 900}
		admitted(t, served, 1, b)
		end := outage(operated)
		_, err := operated.Refund(b, 500)
		if !errors.Is(err, limiter.ErrUsageUnknown) {
			t.Errorf("got %v, want %v", err, limiter.ErrUsageUnknown)
		}
		end()
		operated.syncer.Sync(t.Context()) // a second later
		if got := testutil.Must(served.State(b)).Used; got != 900 {
			t.Errorf("%d tokens are used, want 900", got)
		}
	})
}
