package limiter

import (
	"context"
	"slices"
	"time"
)

// lineRenewal is the time between two calls of a node whose requests wait for slots. It is much shorter than node_seconds in limit.lua.
const lineRenewal = time.Second

// hasLineForSlots reports whether requests wait until others end.
func (l *Limit) hasLineForSlots() bool { return l.Kind == Concurrency && l.Wait > 0 && !l.Shadow }

// longestLine returns how many requests can wait for the slots of a bucket: as many as will probably get one within this time. Those that wait
// for the next ones to end can always hope.
func (b *bucket) longestLine(wait int64) int {
	if wait <= 0 {
		return 0
	}
	places := int64(maxLine)
	if b.averageTime > 0 {
		places = max(wait/b.averageTime, 1) * int64(b.limit.Capacity)
	}
	return int(min(places, maxLine))
}

// slotTurn is the turn of a request that has a slot, or needs one.
func (it *item) slotTurn(needsSlot bool) turn {
	if needsSlot {
		return turn{startsAt: it.giveUpAt, needsSlot: true}
	}
	return turn{}
}

// startLocked lets a request start that has waited for its slot.
func (s *store) startLocked(p *place, now int64) {
	p.item.turn = turn{}
	s.holdLocked(p.item, now)
	p.query.timer.Reset(0)
	s.started = append(s.started, s.held[p.item.slot])
	s.notify()
}

// startNextLocked lets requests of this node start while it decides alone.
func (s *store) startNextLocked(b *bucket, c conditions) {
	interval, fillTime := b.limit.part(1, b.nodes(c), 1) // a reload may have changed the limit of those that wait
	for i := range s.lines[b.key] {
		p := &s.lines[b.key][i]
		switch {
		case !p.item.turn.needsSlot:
		case times(interval, b.inProgress+1) <= fillTime || b.limit.OnRedisDown == DownOpen:
			s.startLocked(p, c.now)
		default:
			return
		}
	}
}

func (s *store) findWaitingLocked(key, slot string) *place {
	for i := range s.lines[key] {
		if p := &s.lines[key][i]; p.item.slot == slot && p.item.turn.needsSlot {
			return p
		}
	}
	return nil
}

// slotGiven handles the message that Redis has given a slot to a request of this node.
func (s *store) slotGiven(key, slot string, now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.findWaitingLocked(key, slot); p != nil {
		s.startLocked(p, now)
	} else if _, isHeld := s.held[slot]; !isHeld && len(s.early) < maxLine {
		s.early[slot] = true
	}
}

// startEarlyLocked lets a request start if the message about its slot was faster than the reply that there is none yet.
func (s *store) startEarlyLocked(q *query, now int64) {
	for i := range q.items {
		it := &q.items[i]
		if p := s.findWaitingLocked(it.bucket.key, it.slot); p != nil && s.early[it.slot] {
			s.startLocked(p, now)
		}
		delete(s.early, it.slot)
	}
}

// markLineSlots lets the next report renew the slots of all limits with a line.
func (s *store) markLineSlots() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.started = s.lineSlotsLocked() // it has all of the earlier ones that are still held
}

func (s *store) lineSlots() []heldSlot {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lineSlotsLocked()
}

func (s *store) lineSlotsLocked() (held []heldSlot) {
	for _, slot := range s.held {
		if slot.hasLine {
			held = append(held, slot)
		}
	}
	return held
}

// restoreLineSlots renews the slots of limits with a line before the breaker closes. Even after a short outage, Redis would give them to
// others. It cannot overtake the message that a request has ended, because runSlots sends none while the breaker is open.
func (l *Limiter) restoreLineSlots(ctx context.Context) {
	for some := range slices.Chunk(l.store.lineSlots(), slotsPerCall) {
		if l.breaker.closed() || l.redis.reportSlots(ctx, nil, some, l.wallTime(l.now())) != nil {
			return // runSlots renews them
		}
	}
}

// renewLines tells Redis that requests of this node still wait for slots. If a message was lost, it lets them start. It asks for the first
// request of each line, and for the next one if that starts. If all is true, it asks for all, because Redis may have lost the lines.
//
// No slots are renewed meanwhile, so it does not ask for requests that arrive later. See TestChangingLineDoesNotStopRenewals.
func (l *Limiter) renewLines(all bool) {
	c := l.conditions()
	waiting := l.store.placesToRenew(all, c)
	for len(waiting) > 0 && l.breaker.closed() {
		some := waiting[:min(len(waiting), slotsPerCall)]
		l.redis.send(l.store.lineQueries(some, c))
		waiting = waiting[len(some):]
		if !all && l.now()-c.now < int64(lineRenewal) {
			waiting = append(waiting, l.store.placesAfterStarted(some)...)
		}
	}
}

// placesToRenew returns the first request of each line for slots, or all of them. It returns none if this node decides alone.
func (s *store) placesToRenew(all bool, c conditions) (waiting []place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.early) // their requests have left before they were in line
	for _, line := range s.lines {
		if c.alone {
			s.startNextLocked(line[0].item.bucket, c)
			continue
		}
		for _, p := range line {
			if p.needsSlot() {
				if waiting = append(waiting, p); !all {
					break
				}
			}
		}
	}
	return waiting
}

// placesAfterStarted returns the next request in the line of each one that has started.
func (s *store) placesAfterStarted(asked []place) (next []place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range asked {
		line := s.lines[p.item.bucket.key]
		if i := slices.IndexFunc(line, place.needsSlot); i >= 0 && !p.needsSlot() {
			next = append(next, line[i])
		}
	}
	return next
}

func (p place) needsSlot() bool { return p.item.turn.needsSlot }

// lineQueries returns a call for each request. If one has left meanwhile, compareSlotsLocked removes it from Redis again.
func (s *store) lineQueries(waiting []place, c conditions) (calls []*query) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range waiting {
		calls = append(calls, p.ask(c))
	}
	return calls
}

// ask returns a call that repeats the place of a request in its line. It changes nothing in Redis if the request has one already.
func (p place) ask(c conditions) *query {
	q := newQuery()
	q.state.Store(inBackground)
	it := q.appendItem(item{limit: p.item.bucket.limit, bucket: p.item.bucket, decidedBy: byRedis}) // a reload may have changed the limit
	it.interval, it.fillTime = it.limit.part(c.usable(it.limit), c.members, 1)
	it.slot, it.need, it.want, it.wait = p.item.slot, 1, 1, times(tokenTime, maxLine)
	it.startCall(c)
	return q
}

// bucketsWithLine returns the buckets of these requests for whose slots others can wait.
func bucketsWithLine(requests []heldSlot) (all []*bucket) {
	seen := map[*bucket]bool{}
	for _, r := range requests {
		if r.hasLine && !seen[r.bucket] {
			seen[r.bucket] = true
			all = append(all, r.bucket)
		}
	}
	return all
}
