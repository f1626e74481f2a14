package limiter

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// slotTime is how long Redis counts a request after the last renewal. So the slots of a killed node become free.
	slotTime = 15 * time.Second
	// slotRenewal is the time between two renewals.
	slotRenewal = 5 * time.Second
	// lineSlotTime is slotTime for limits with a line, which would stand still for so long. Their slots are renewed after lineRenewal. It
	// is node_seconds in limit.lua.
	lineSlotTime = 3 * time.Second
	// slotRetry is the pause before a request without a slot asks once more. A client that sends one request after the other
	// can be faster than the message that its last one has ended.
	slotRetry = 2 * time.Millisecond

	// slotPause is the pause after a report to Redis has failed. Others may wait for the slots in it, until it succeeds or the breaker opens.
	slotPause = 20 * time.Millisecond

	slotsPerCall = 128
	maxEnded     = 64 << 10 // that are remembered while Redis is not available
)

// slots are the requests of this node that count for concurrency limits.
type slots struct {
	held    map[string]heldSlot // those in progress, by name
	ended   []heldSlot          // of which Redis must learn that they have ended
	started []heldSlot          // in slots of limits with a line, which the next report renews
	early   map[string]bool     // names of those that Redis has started before this node knew that they wait
	changed chan struct{}       // has a value if ended or started is not empty
}

type heldSlot struct {
	bucket  *bucket
	hasLine bool // others can wait for the slot
	name    string
	since   int64 // when the request has started
}

func newSlots() slots {
	return slots{held: map[string]heldSlot{}, early: map[string]bool{}, changed: make(chan struct{}, 1)}
}

func (s *slots) notify() {
	select {
	case s.changed <- struct{}{}:
	default: // there is one already
	}
}

// endSlot releases the permit of a request that has ended, or has left the queue.
func (s *store) endSlot(r *Reservation, c conditions) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if held, hasStarted := s.held[r.slot]; hasStarted {
		delete(s.held, r.slot)
		b := held.bucket
		b.inProgress--
		b.redis.fullAt, b.fullAt = max(b.redis.fullAt-tokenTime, 0), max(b.fullAt-tokenTime, 0)
		if took := max(c.now-held.since, 1); b.averageTime == 0 {
			b.averageTime = took
		} else {
			b.averageTime += (took - b.averageTime) / 8
		}
	}
	s.endSlotLocked(r.Limit, r.bucket, r.slot)
	if c.alone {
		s.startNextLocked(r.bucket, c)
	}
}

// endSlotLocked lets Redis know that a request has ended, or has left the line. Others can still wait after a reload that ends the line.
func (s *store) endSlotLocked(limit *Limit, b *bucket, slot string) {
	if len(s.ended) < maxEnded {
		s.ended = append(s.ended, heldSlot{bucket: b, hasLine: limit.hasLineForSlots() || s.lines[b.key] != nil, name: slot})
	}
	s.notify()
}

// holdSlotsLocked notes the slots of a query that was admitted.
func (s *store) holdSlotsLocked(q *query, now int64) {
	for i := range q.items {
		if it := &q.items[i]; it.slot != "" && q.allowed && it.result.Allowed > 0 && !it.turn.needsSlot {
			s.holdLocked(it, now)
		}
	}
}

func (s *store) holdLocked(it *item, now int64) {
	s.held[it.slot] = heldSlot{bucket: it.bucket, hasLine: it.limit.hasLineForSlots(), name: it.slot, since: now}
	it.bucket.inProgress++
}

// compareSlotsLocked compares the slots that Redis has given with those that requests need. A request may have been rejected or have ended
// meanwhile, or wait although it has its slot.
func (s *store) compareSlotsLocked(q *query, now int64) {
	for it := range q.called() {
		if it.slot == "" || it.need == 0 {
			continue
		}
		_, isHeld := s.held[it.slot]
		isWaiting := s.findWaitingLocked(it.bucket.key, it.slot)
		switch {
		case isWaiting != nil && it.hasSlot:
			s.startLocked(isWaiting, now)
		case isWaiting == nil && !isHeld && (it.taken > 0 || it.isUncertain):
			s.endSlotLocked(it.limit, it.bucket, it.slot)
		}
	}
}

// needsOnlySlot reports whether Redis has rejected the request, and only because too many others are in progress.
func (q *query) needsOnlySlot() bool {
	if q.allowed || q.source != SourceRedis || q.state.Load() != decided {
		return false
	}
	for i := range q.items {
		it := &q.items[i]
		isSlot := it.limit.Kind == Concurrency && it.limit.Wait == 0 // otherwise, its line is full
		if !isSlot && !it.limit.Shadow && q.rejects(it) {
			return false
		}
	}
	return true
}

// newSlot returns a name for a request in a concurrency limit. No other node uses it.
func (l *Limiter) newSlot() string {
	return l.slotPrefix + strconv.FormatUint(l.slots.Add(1), 36)
}

// runSlots lets Redis know which requests are in progress, until ctx ends. While the breaker is closed, no other goroutine does so, because a
// renewal must not overtake the message that the request has ended.
func (l *Limiter) runSlots(ctx context.Context) {
	renewal, line := time.NewTicker(slotRenewal), time.NewTicker(lineRenewal)
	defer renewal.Stop()
	defer line.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.store.changed:
			l.reportSlots(ctx, false)
		case <-l.renewSlots: // Redis may have forgotten them
			l.reportSlots(ctx, true)
			l.renewLines(true)
		case <-renewal.C:
			l.reportSlots(ctx, true)
		case <-line.C:
			l.store.markLineSlots()
			l.reportSlots(ctx, false)
			l.renewLines(false)
		}
	}
}

// reportSlots deletes the slots of ended requests in Redis, and lets those behind them start. If renew is true, it also renews the others.
func (l *Limiter) reportSlots(ctx context.Context, renew bool) {
	if !l.breaker.closed() {
		return
	}
	ended, held := l.store.takeSlots(renew)
	for len(ended)+len(held) > 0 {
		some, others := ended[:min(len(ended), slotsPerCall)], held[:min(len(held), slotsPerCall)]
		if err := l.redis.reportSlots(ctx, some, others, l.wallTime(l.now())); err != nil {
			l.breaker.fail(1, err, l.now())
			l.store.returnSlots(ended)
			l.renewAllSlots()
			sleep(ctx, slotPause)
			return
		}
		if lines := bucketsWithLine(some); len(lines) > 0 {
			l.redis.send([]*query{l.store.debtQuery(lines, l.conditions())})
		}
		ended, held = ended[len(some):], held[len(others):]
	}
}

func (s *store) takeSlots(renew bool) (ended, held []heldSlot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ended, s.ended = s.ended, nil
	for _, slot := range s.started {
		if _, isHeld := s.held[slot.name]; isHeld && !renew {
			held = append(held, slot)
		}
	}
	s.started = nil
	if renew {
		held = slices.Collect(maps.Values(s.held))
	}
	return ended, held
}

// returnSlots keeps ended slots for the next report.
func (s *store) returnSlots(ended []heldSlot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = append(s.ended, ended[:min(len(ended), maxEnded-min(len(s.ended), maxEnded))]...)
}

func (r *remote) reportSlots(ctx context.Context, ended, held []heldSlot, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	_, err := r.client.Pipelined(ctx, func(p redis.Pipeliner) error {
		for _, s := range ended {
			p.ZRem(ctx, s.bucket.key, s.name)
			if s.hasLine {
				p.ZRem(ctx, s.bucket.key+returnedSuffix, s.name)
			}
		}
		for _, s := range held {
			until := now.Add(slotTime)
			if s.hasLine {
				until = now.Add(lineSlotTime)
			}
			p.ZAdd(ctx, s.bucket.key, redis.Z{Score: until.Sub(redisRateEpoch()).Seconds(), Member: s.name})
			p.Expire(ctx, s.bucket.key, slotTime)
		}
		return nil
	})
	return err
}

// redisRateEpoch is the time from which redis_rate counts.
func redisRateEpoch() time.Time { return time.Date(2017, time.January, 1, 0, 0, 0, 0, time.UTC) }
