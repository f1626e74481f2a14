package limiter

import (
	"slices"
	"sync"
)

// store contains the buckets that this node has seen, up to a maximum. If it is full, it forgets buckets of the limit that
// has the most. So clients that invent keys for one limit do not affect the others.
type store struct {
	max     int
	metrics *metrics

	mu      sync.Mutex // guards the fields below, all buckets, and the results of queries
	buckets map[string]*bucket
	groups  map[string]*group // by the ID of the limit
	largest *group
	// hasDebts is true if debtors must search the buckets for debts and uncertain calls.
	hasDebts bool
	// leasesEndAt is when debtors must search them for tokens of quotas that were leased, but not used; 0: there are none.
	leasesEndAt int64
	forgotten   []*bucket // quotas that were forgotten before Redis has learned of all changes

	slots

	lines      map[string][]place // requests of this node that wait for their turn, by the key of the bucket
	waitsEndAt int64              // when the node stops

	closest []*bucket // those that are closest to their limits
}

// group is the state of a limit: its buckets, and how it is used.
type group struct {
	buckets  []*bucket
	next     int     // where evict continues
	emptiest *bucket // nil: no bucket was used
	denied   uint64
}

func newStore(size int, m *metrics) *store {
	return &store{
		max: size, metrics: m, buckets: map[string]*bucket{}, groups: map[string]*group{},
		lines: map[string][]place{}, waitsEndAt: maxTime, slots: newSlots(),
	}
}

// findLocked returns the bucket with this key. A new one is full.
func (s *store) findLocked(key []byte, limit *Limit, now int64) *bucket {
	if b := s.buckets[string(key)]; b != nil {
		b.used, b.limit = true, limit
		return b
	}
	if len(s.buckets) >= s.max {
		s.evictLocked(now)
	}
	g := s.groups[limit.ID]
	if g == nil {
		g = &group{}
		s.groups[limit.ID] = g
	}
	b := &bucket{key: string(key), limit: limit, group: g, used: true}
	s.buckets[b.key] = b
	g.buckets = append(g.buckets, b)
	if s.largest == nil || len(g.buckets) > len(s.largest.buckets) {
		s.largest = g
	}
	return b
}

// find returns the bucket of a query with one item. A known bucket keeps its limit, which can depend on the plan of a user.
func (s *store) find(q *query, now int64) *bucket {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b := s.buckets[string(q.key(0))]; b != nil {
		return b
	}
	b := s.findLocked(q.key(0), q.items[0].limit, now)
	b.windowEnd = q.items[0].windowEnd
	return b
}

func (s *store) returnTokens(b *bucket, n int, c conditions) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b.owe(-times(b.limit.interval(), n), c)
	s.hasDebts = true
}

// block empties a bucket. Redis learns of it like of everything that this node knows: the highest number is right.
func (s *store) block(b *bucket, limit *Limit, now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fullAt := now + int64(limit.Block) + limit.fillTime() - limit.interval()
	b.redis.fullAt, b.fullAt = max(b.redis.fullAt, fullAt), max(b.fullAt, fullAt)
	b.redis.uncertainSince, s.hasDebts = now, true // a reply to an earlier call does not undo it
}

// returnLeases returns all leased tokens with the next report of debts.
func (s *store) returnLeases(c conditions) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.buckets {
		b.expireLease(c)
		b.returnLease(c)
	}
	s.hasDebts = true
}

func (s *store) state(b *bucket, now int64) BucketState {
	s.mu.Lock()
	defer s.mu.Unlock()
	refillTime, interval := b.usedTime(now), b.limit.interval()
	used := int((refillTime + interval - 1 - rounding) / interval)
	return BucketState{Capacity: b.limit.Capacity, Used: used, Remaining: max(b.limit.Capacity-used, 0), ResetAfter: b.resetAfter(refillTime, now)}
}

// evictLocked forgets a full bucket or, if it finds none, one that was not used lately.
func (s *store) evictLocked(now int64) {
	g := s.largest
	for range evictScan {
		g.next = (g.next + 1) % len(g.buckets)
		b := g.buckets[g.next]
		if b.inProgress == 0 && s.lines[b.key] == nil && (!b.used || b.refillTime(now) == 0 && b.pending == 0 && b.lease.tokens == 0) {
			break
		}
		b.used = false
	}
	b := g.buckets[g.next]
	if b.limit.Kind == Quota && (b.lease.tokens > 0 || b.debt != 0) && len(s.forgotten) < maxForgotten {
		b.lease.expiresAt = 0 // debtors returns the tokens, or they would be missing for the rest of the day
		s.forgotten, s.hasDebts = append(s.forgotten, b), true
	}
	delete(s.buckets, b.key)
	last := len(g.buckets) - 1
	g.buckets[g.next], g.buckets[last] = g.buckets[last], nil
	g.buckets = g.buckets[:last]
}

// retain forgets the limits that are not in ids, except the buckets of requests in progress or in line. The next reload can bring them back.
func (s *store) retain(ids map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest = nil
	s.closest = slices.DeleteFunc(s.closest, func(b *bucket) bool { return !ids[b.limit.ID] })
	for id, g := range s.groups {
		if !ids[id] {
			g.buckets = slices.DeleteFunc(g.buckets, func(b *bucket) bool {
				if b.inProgress > 0 || s.lines[b.key] != nil {
					return false
				}
				delete(s.buckets, b.key)
				return true
			})
		}
		if !ids[id] && len(g.buckets) == 0 {
			delete(s.groups, id)
		} else if s.largest == nil || len(g.buckets) > len(s.largest.buckets) {
			s.largest = g
		}
	}
}
