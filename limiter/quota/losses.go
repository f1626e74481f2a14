package quota

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/fairmap"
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

// lossTracking connects a [Set] to package losses.
type lossTracking struct {
	tracker *losses.Tracker
	isOn    atomic.Bool // see [Set.TrackLosses]

	// isInOutage is set from the start of an outage until its usage is sent to Redis.
	isInOutage atomic.Bool

	mu     sync.Mutex      // held while unsent is computed and recorded, so that the last record is the current one
	unsent map[string]bool // the periods for which this node has usage or refunds that Redis lacks
}

// Losses returns the record of lost usage, which the caller must share with the other nodes.
func (s *Set) Losses() *losses.Tracker { return s.losses.tracker }

// TrackLosses starts to watch for lost usage, and to keep unsent usage in the state file. Call it if a quota is
// configured; further calls do nothing.
func (s *Set) TrackLosses() {
	if s.redis == nil || s.losses.isOn.Swap(true) {
		return
	}

	s.running.Go(s.watchLosses)
	if s.unsent != nil {
		go s.saveUnsentUntilClosed() // not in s.running, because it saves last, and the disk can hang
	}
}

// watchLosses keeps the record of losses current until the Set is closed.
func (s *Set) watchLosses() {
	for {
		s.recordUnsent()

		if s.health.IsAvailable() {
			s.replayUnsent(false)
			if err := s.losses.tracker.Sync(s.ctx); err != nil {
				// The next round tries again. The breaker reports an outage, and a listing fails with this error.
				s.log.Debug().Err(err).Msg("limiter: cannot store the record of lost usage")
			}
		}

		if !deadline.Sleep(s.ctx, lossInterval) {
			return
		}
	}
}

// syncLossesPatiently repeats a sync for which there is no next round. Its calls have the short timeout of a request,
// and one late reply must neither waste a whole scan nor lose what a stopping node knows.
func (s *Set) syncLossesPatiently(ctx context.Context) error {
	start := time.Now()
	for {
		err := s.losses.tracker.Sync(ctx)
		if advice := s.redis.Advice(err); advice != "" {
			err = fmt.Errorf("%w; %s", err, advice)
		}

		if err == nil || time.Since(start) > patientTime || !deadline.Sleep(ctx, retryPause) {
			return err
		}
	}
}

// isInOutage reports whether Redis is unavailable, or still lacks what this node has admitted without it.
func (s *Set) isInOutage() bool { return !s.health.IsAvailable() || s.losses.isInOutage.Load() }

// awaitRedisForUnsentUsage gives a stopping node a last chance to reach Redis, which can have returned during the
// breaker's backoff.
func (s *Set) awaitRedisForUnsentUsage() {
	if s.health.IsAvailable() || len(s.unsentPeriods()) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), patientTime)
	defer cancel()

	s.health.EndBackoff()
	for deadline.Sleep(ctx, retryPause) {
		if s.health.IsAvailable() {
			return
		}
	}
}

// recordDataLoss records that a probe has found Redis with older data than before.
func (s *Set) recordDataLoss() {
	if s.losses.isOn.Load() {
		s.losses.tracker.NoteDataLoss(s.redisTime(s.now()))
	}
}

// recordUnsent records the periods whose usage is held up by an outage or by failed calls, and would be lost if this
// node crashed. If there are none any more, it records that.
func (s *Set) recordUnsent() {
	s.losses.mu.Lock()
	defer s.losses.mu.Unlock()

	periods := s.droppedPeriods()
	maps.Copy(periods, s.failingPeriods())
	if s.isInOutage() {
		maps.Copy(periods, s.unsentPeriods())
		maps.Copy(periods, s.losses.unsent) // the store does not see the usage in a call that may still fail
	}
	s.setUnsentLocked(periods)
}

// recordLastLosses records what a stopping node could not send.
func (s *Set) recordLastLosses() {
	if !s.losses.isOn.Load() {
		return
	}

	s.losses.mu.Lock()
	defer s.losses.mu.Unlock()

	periods := s.droppedPeriods()
	maps.Copy(periods, s.unsentPeriods())
	s.setUnsentLocked(periods)

	ctx, cancel := context.WithTimeout(context.Background(), patientTime)
	defer cancel()

	if err := s.syncLossesPatiently(ctx); err != nil {
		s.log.Warn().Err(err).Msg("limiter: cannot store the record of lost usage")
	}
}

func (s *Set) setUnsentLocked(periods map[string]bool) {
	s.losses.unsent = periods
	s.losses.tracker.SetUnsent(slices.Sorted(maps.Keys(periods)), s.redisTime(s.now()))
}

// droppedPeriods returns a copy of s.dropped.
func (s *Set) droppedPeriods() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return maps.Clone(s.dropped)
}

// failingPeriods returns the periods of the quotas whose usage has not reached Redis because a call has failed. That
// needs no outage: Redis can refuse only the script of quotas, or only the keys of one hash slot.
func (s *Set) failingPeriods() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	periods := map[string]bool{}
	for c := range fairmap.Yielding(&s.mu, maps.Keys(s.failing)) {
		// While the next call is trying again, the usage is in that call.
		if c.isMisstatedInRedis() || c.receipts.hasCallInProgress() {
			periods[c.period.Name] = true
		} else {
			delete(s.failing, c) // the call was for a lookup or a rejected request, so no other call may follow
		}
	}
	return periods
}

// unsentPeriods returns the periods of the quotas whose usage or refunds wait for a sync.
func (s *Set) unsentPeriods() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	periods := map[string]bool{}
	for c := range fairmap.Yielding(&s.mu, maps.Keys(s.dirty)) {
		if c.isMisstatedInRedis() {
			periods[c.period.Name] = true
		}
	}
	return periods
}
