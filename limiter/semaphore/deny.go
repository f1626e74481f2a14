package semaphore

import (
	"cmp"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// This file keeps a flood at a full limit from calling Redis. Each request that is not rejected here can cost several
// calls: two for its permit, and two each to charge and to refund its rates and its quotas.
//
// The deny cache alone is not enough. Whenever it lapses or a permit is released, all connections of a flood would ask
// before the first reply arrives. So a node also bounds the contenders: the requests that are asking at the same time.

const (
	// denyCacheTime is how long after a rejection by Redis a node rejects further requests without a call.
	denyCacheTime = 15 * time.Millisecond

	// contendersPerPlace is how many requests may ask for each permit or place in the queue. A request asks for up to
	// three round trips: for its rates, its quotas and the permit. It then holds the permit for at least one. So the
	// permits could not serve more requests than that.
	contendersPerPlace = 3

	// floodTime is how long after any rejection only the places count that are known to be free. It outlasts the deny
	// cache, and a flood keeps extending it.
	floodTime = 2 * denyCacheTime
	// contendedTime is how long after any rejection all places count. That bounds the start of the next flood.
	contendedTime = time.Minute
)

// Contender is a request on its way to [Set.Acquire].
type Contender struct {
	// ExpectsWait means that the request will probably be queued, because no permit is known to be free.
	ExpectsWait bool

	set       *Set // nil if the request is not counted, because its limit has not lately been full
	semaphore *semaphore
}

// Contend rejects a request if its limit is known to be full, or if enough other requests are about to find out. It
// takes no permit, and does not call Redis. Call it before the request is charged to other limits.
//
// mayWaitFirst means that an earlier limit has a queue. That queue can spread a burst of any size over time, so the
// request is rejected only if this limit is full right now.
//
// Unless the request is rejected, the caller must call [Contender.Done] as soon as Acquire has returned, the request
// waits in any queue, or something else has rejected it.
func (s *Set) Contend(b limiter.Bucket, mayWaitFirst bool) (_ Contender, _ limiter.Decision, isRejected bool) {
	limit := b.Limit
	if limit.Shadow {
		return Contender{}, limiter.Decision{}, false
	}

	contender, isRejected := s.contend(s.keyOf(b), limit, mayWaitFirst)
	if !isRejected {
		return contender, limiter.Decision{}, false
	}

	decision := limiter.Decision{Source: limiter.SourceDeny, Limit: limit, RetryAfter: limiter.DefaultRetry}
	s.limiter.CountCheck(decision.Source, decision.Took)
	s.limiter.Count(limit, decision.Allowed, decision.Source)
	return Contender{}, decision, true
}

// contend makes the decision of [Set.Contend].
func (s *Set) contend(key string, limit *limiter.Limit, mayWaitFirst bool) (_ Contender, isRejected bool) {
	isLocal := s.limiter.Cluster().Local
	now := time.Now()

	s.mu.Lock()
	defer s.mu.Unlock()

	// Without Redis, there is no call to save. And old replies say nothing about a limit that a reload or an override
	// has changed since.
	sem := cmp.Or(s.active[key], s.idle[key])
	if isLocal || sem == nil || sem.limit.Capacity != limit.Capacity {
		return Contender{}, false
	}

	contender := Contender{ExpectsWait: hasQueue(limit) && sem.freePermits == 0}
	queueRoom := sem.queueRoom(limit.Wait)
	sinceRejection := now.Sub(sem.rejectedAt)

	var places int
	switch {
	case sinceRejection < floodTime:
		places = sem.freePermits + max(queueRoom-sem.waiting, 0)
	case sinceRejection < contendedTime && !mayWaitFirst:
		places = limit.Capacity + queueRoom
	default:
		return contender, false
	}

	// One request may ask even if nothing is known to be free. Its reply tells the others.
	maxContenders := max(contendersPerPlace*places, 1)
	if sem.contenders >= maxContenders {
		sem.rejectedAt = now
		return Contender{}, true
	}
	if sem.isKnownToReject(queueRoom, now) {
		return Contender{}, true
	}

	sem.contenders++
	contender.set = s
	contender.semaphore = sem
	return contender, false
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
