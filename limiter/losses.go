package limiter

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/losses"
)

const (
	// lossInterval is how often a node looks for losses, or tells the others of its unsent usage during an outage.
	lossInterval = time.Second
	// patientTime is how long a listing or a stopping node keeps trying to reach Redis. go-redis repeats the error of
	// a failed dial for a second.
	patientTime = 1500 * time.Millisecond
	// retryPause is the time between two such attempts.
	retryPause = 50 * time.Millisecond
)

// lossTracking connects the limiter to package losses.
type lossTracking struct {
	tracker *losses.Tracker
	isOn    atomic.Bool // see [Limiter.TrackLosses]

	mu     sync.Mutex      // held while unsent is computed and recorded, so that the last record is the current one
	unsent map[string]bool // the periods for which this node has usage that Redis lacks
}

// Losses returns the record of lost usage, which the caller must share with the other nodes.
func (l *Limiter) Losses() *losses.Tracker { return l.losses.tracker }

// TrackLosses starts to watch for lost usage. Call it if a quota is configured; further calls do nothing.
func (l *Limiter) TrackLosses() {
	if l.redis != nil && l.losses.isOn.CompareAndSwap(false, true) {
		l.running.Go(l.watchLosses)
	}
}

// watchLosses keeps the record of losses current until the limiter is closed.
func (l *Limiter) watchLosses() {
	for {
		l.recordUnsent()

		if l.health.IsAvailable() {
			if err := l.losses.tracker.Sync(l.ctx); err != nil {
				// The next round tries again. The breaker reports an outage, and a listing fails with this error.
				l.log.Debug().Err(err).Msg("limiter: cannot store the record of lost usage")
			}
		}

		if !deadline.Sleep(l.ctx, lossInterval) {
			return
		}
	}
}

// syncLossesPatiently repeats a sync for which there is no next round. Its calls have the short timeout of a request,
// and one late reply must neither waste a whole scan nor lose what a stopping node knows.
func (l *Limiter) syncLossesPatiently(ctx context.Context) error {
	start := time.Now()
	for {
		err := l.losses.tracker.Sync(ctx)
		if advice := l.redis.Advice(err); advice != "" {
			err = fmt.Errorf("%w; %s", err, advice)
		}

		if err == nil || time.Since(start) > patientTime || !deadline.Sleep(ctx, retryPause) {
			return err
		}
	}
}

// resendQuotas makes the next sync send what this node knows of each quota.
func (l *Limiter) resendQuotas() {
	now := l.now()
	l.store.updateAll(func(b *bucket) {
		if b.limit.Kind == Quota {
			b.noteDataLoss(now)
		}
	})
}

// reconnectForUnsentUsage gives a stopping node a last chance to reach Redis, which can have returned during the
// breaker's backoff.
func (l *Limiter) reconnectForUnsentUsage() {
	if !l.losses.isOn.Load() || l.health.IsAvailable() || len(l.store.unsentPeriods()) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), patientTime)
	defer cancel()

	for {
		hasRecovered := l.health.Recover(ctx)
		if hasRecovered || !deadline.Sleep(ctx, retryPause) {
			return
		}
	}
}

// recordDataLoss records that a probe has found Redis with older data than before.
func (l *Limiter) recordDataLoss() {
	if l.losses.isOn.Load() {
		l.losses.tracker.NoteDataLoss(l.wallTime(l.now()))
	}
}

// recordUnsent records the periods whose usage would be lost if this node crashed during the current outage, or that
// there are none any more.
func (l *Limiter) recordUnsent() {
	l.losses.mu.Lock()
	defer l.losses.mu.Unlock()

	periods := l.store.droppedPeriods()
	if l.Mode() == ModeLocal {
		maps.Copy(periods, l.store.unsentPeriods())
		maps.Copy(periods, l.losses.unsent) // the store does not see the usage in a call that may still fail
	}
	l.setUnsentLocked(periods)
}

// recordLastLosses records what a stopping node could not send.
func (l *Limiter) recordLastLosses() {
	if !l.losses.isOn.Load() {
		return
	}

	l.losses.mu.Lock()
	defer l.losses.mu.Unlock()

	periods := l.store.droppedPeriods()
	maps.Copy(periods, l.store.unsentPeriods())
	l.setUnsentLocked(periods)

	ctx, cancel := context.WithTimeout(context.Background(), patientTime)
	defer cancel()

	if err := l.syncLossesPatiently(ctx); err != nil {
		l.log.Warn().Err(err).Msg("limiter: cannot store the record of lost usage")
	}
}

func (l *Limiter) setUnsentLocked(periods map[string]bool) {
	l.losses.unsent = periods
	l.losses.tracker.SetUnsent(slices.Sorted(maps.Keys(periods)), l.wallTime(l.now()))
}

// droppedPeriods returns a copy of s.dropped.
func (s *store) droppedPeriods() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return maps.Clone(s.dropped)
}

// unsentPeriods returns the periods of the quotas whose usage waits for a sync.
func (s *store) unsentPeriods() map[string]bool {
	periods := map[string]bool{}
	s.eachDirty(func(b *bucket) {
		if b.hasUnsentUsage() {
			periods[b.periodName()] = true
		}
	})
	return periods
}

// hasUnsentUsage reports whether the bucket is a quota that Redis must still charge.
func (b *bucket) hasUnsentUsage() bool { return b.limit.Kind == Quota && b.local.unsynced > 0 }

// periodName returns the [Period.Name] of a quota's bucket, whose key is PREFIX{LIMIT_ID:CALLER:PERIOD}.
func (b *bucket) periodName() string {
	key := b.key()
	return key[strings.LastIndexByte(key, ':')+1 : len(key)-1]
}
