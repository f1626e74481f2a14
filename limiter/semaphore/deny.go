package semaphore

import (
	"cmp"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// This file keeps a flood at a full limit from calling Redis. Each request that is not rejected here can cost several
// calls: two for its permit, and two each to charge and to refund its rates and its quotas.

const (
	// denyCacheTime is how long after a rejection by Redis a node rejects further requests without a call.
	denyCacheTime = 15 * time.Millisecond
	// contendedTime is how long after a rejection by Redis a node bounds the number of requests that ask at once.
	contendedTime = time.Second
)

// Contender is a request on its way to [Set.Acquire] for a limit that has lately been full. The zero value is a
// request that is not counted.
type Contender struct {
	set       *Set
	semaphore *semaphore
}

// Contend rejects a request if its limit is known to be full, or if enough other requests are about to find out. It
// takes no permit, and does not call Redis. Call it before the request is charged to other limits.
//
// Unless the request is rejected, the caller must call [Contender.Done] as soon as Acquire has returned, or the request
// has been rejected by something else.
func (s *Set) Contend(b limiter.Bucket) (_ Contender, _ limiter.Decision, isRejected bool) {
	limit := b.Limit
	if limit.Shadow {
		return Contender{}, limiter.Decision{}, false
	}

	contender, isRejected := s.contend(s.keyOf(b), limit)
	if !isRejected {
		return contender, limiter.Decision{}, false
	}

	decision := limiter.Decision{Source: limiter.SourceDeny, Limit: limit, RetryAfter: limiter.DefaultRetry}
	s.limiter.CountCheck(decision.Source, decision.Took)
	s.limiter.Count(limit, decision.Allowed, decision.Source)
	return Contender{}, decision, true
}

// contend makes the decision of [Set.Contend].
func (s *Set) contend(key string, limit *limiter.Limit) (_ Contender, isRejected bool) {
	now := time.Now()

	s.mu.Lock()
	defer s.mu.Unlock()

	// A rejection says nothing about a limit that a reload or an override has changed since.
	sem := cmp.Or(s.active[key], s.idle[key])
	if sem == nil || sem.limit.Capacity != limit.Capacity {
		return Contender{}, false
	}

	queueRoom := sem.queueRoom(limit.Wait)
	isContended := now.Sub(sem.rejectedAt) < contendedTime && sem.waiting >= queueRoom
	if !isContended {
		return Contender{}, false
	}

	// When the deny cache has just lapsed, the limit is probably still full, so only one request asks. At other times,
	// all permits may be free, but no more requests than that can get one.
	maxContenders := limit.Capacity
	if now.Sub(sem.fullUntil) < denyCacheTime {
		maxContenders = 1
	}
	if sem.isKnownToReject(queueRoom, now) || sem.contenders >= maxContenders {
		return Contender{}, true
	}

	sem.contenders++
	return Contender{set: s, semaphore: sem}, false
}

// Done stops counting the request. Call it only once.
func (c Contender) Done() {
	if c.set == nil {
		return
	}

	c.set.mu.Lock()
	defer c.set.mu.Unlock()
	c.semaphore.contenders--
}

// isKnownToReject implements the deny cache: Redis has just rejected a request, and the queue has no room for another.
func (sem *semaphore) isKnownToReject(queueRoom int, now time.Time) bool {
	return now.Before(sem.fullUntil) && sem.waiting >= queueRoom
}
