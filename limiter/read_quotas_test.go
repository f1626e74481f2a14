package limiter

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func expectRead(t *testing.T, l *Limiter, b Bucket, want int) {
	t.Helper()
	usage, err := l.ReadQuotas([]Bucket{b})
	if err != nil || usage[0].Used != want {
		t.Fatalf("got %v and %v, want %d used", usage, err, want)
	}
}

func TestReadNeverGoesBackOnAnotherNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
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
		s := NewFakeRedis(t)
		l := newWithoutProber(t, s, nil)
		b := largeQuota()
		admitted(t, l, 10, b)

		s.Requests(func(request []byte) ([]byte, bool) {
			if bytes.Contains(request, []byte("Unsynced")) {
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
		s := NewFakeRedis(t)
		l := newWithoutProber(t, s, nil)
		b := largeQuota()
		admitted(t, l, 10, b)
		keys := len(s.Keys())

		expectRead(t, l, Bucket{Limit: b.Limit, Key: "idle"}, 0)
		if len(s.Keys()) != keys || l.store.buckets.Len() != 1 {
			t.Errorf("got %d buckets and the keys %q, want none for the idle caller", l.store.buckets.Len(), s.Keys())
		}

		expectRead(t, l, Bucket{Limit: b.Limit.WithNumber(3), Key: b.Key}, 10)
		before := s.Scripts()
		if got := admitted(t, l, 10, b); got != 10 || s.Scripts() != before {
			t.Errorf("admitted %d with %d calls after a read with another number, want 10 with 0", got, s.Scripts()-before)
		}
	})
}

func TestReadFailsPromptlyWhileRedisIsFrozen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := NewFakeRedis(t)
		l := newWithoutProber(t, s, nil)
		b := largeQuota()
		admitted(t, l, 10, b)

		release := s.HoldReplies()
		defer release()
		for range 20 {
			start := time.Now()
			_, err := l.ReadQuotas([]Bucket{b})
			if took := time.Since(start); !errors.Is(err, ErrUsageUnknown) || took > 2*l.redis.Timeout {
				t.Fatalf("got %v after %v, want an error after %v", err, took, l.redis.Timeout)
			}
		}
		wait(2 * l.redis.SetupTimeout)
		release()

		// The first read has carried the usage, and its reply was lost.
		expectRead(t, l, b, 10)
	})
}
