package semaphore

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
)

const (
	// retryPause is how long a rejected request waits before it asks Redis a second time. Releases are sent in the
	// background, so a client's next request can reach Redis before the release of its previous one. The retry keeps
	// such a client from being rejected by its own finished request.
	retryPause = 2 * time.Millisecond
	// holdTimeSmoothing damps the moving average of hold times: each request moves it by an eighth of the difference.
	holdTimeSmoothing = 8
)

// state is the life cycle of a permit.
type state uint8

const (
	asking   state = iota // Redis has not replied yet
	queued                // the request waits for a free permit
	holding               // the request may be in progress
	released              // the request has finished, has left the queue, or was rejected
)

// Permit is the right of one request to be in progress, or its position in the queue for that right.
type Permit struct {
	Limit     *limiter.Limit
	Remaining int // how many permits were left after this one

	set       *Set
	semaphore *semaphore
	name      string         // identifies the permit in Redis, as NODE:NUMBER
	giveUpAt  time.Time      // when the request stops waiting in the queue
	source    limiter.Source // what has decided the request
	granted   chan struct{}  // closed when a queued request can start

	state   state
	since   time.Time // when the permit was granted or released
	inRedis bool      // a call has named the permit, so its release must be sent to Redis
}

// Acquire takes a permit for a request. If the request is admitted, the caller must wait for [limiter.Decision.Waiter]
// if there is one, and call [Permit.Release] in any case. The permit is nil if the request is rejected, or if a shadow
// limit would have rejected it.
//
// Acquire calls Redis at most twice, and waits no longer than the configured timeout for each call. After that, this
// node decides locally. The deadline of ctx bounds the time in the queue.
func (s *Set) Acquire(ctx context.Context, b limiter.Bucket) (*Permit, limiter.Decision) {
	start := time.Now()
	limit := b.Limit
	canQueue := hasQueue(limit)

	var maxWait time.Duration
	if canQueue {
		maxWait = limit.Wait
		if expiry, ok := ctx.Deadline(); ok {
			maxWait = min(maxWait, expiry.Sub(start))
		}
		s.listen()
	}

	// A request that can be queued needs only one try. Any other request gets a second try if Redis rejects it, see
	// retryPause.
	isLastTry := canQueue
	p, outcome := s.try(ctx, b, maxWait, isLastTry)
	isRejected := outcome == released // a rejected permit is released at once

	shouldRetry := isRejected && p.source == limiter.SourceRedis && !isLastTry
	if shouldRetry && deadline.Sleep(ctx, retryPause) {
		isLastTry = true
		p, outcome = s.try(ctx, b, maxWait, isLastTry)
		isRejected = outcome == released
	}

	decision := limiter.Decision{Allowed: true, Source: p.source, Took: time.Since(start)}
	s.limiter.CountCheck(decision.Source, decision.Took)
	s.limiter.Count(limit, !isRejected, decision.Source)

	switch {
	case isRejected && limit.Shadow:
		decision.Shadows = []*limiter.Limit{limit}
		return nil, decision
	case isRejected:
		decision.Allowed = false
		decision.Limit = limit
		decision.RetryAfter = limiter.DefaultRetry
		return nil, decision
	case outcome == queued:
		decision.Waiter = p
	}

	// A global limit is not reported, because clients must not learn how much others use.
	if !limit.Shadow && limit.Scope != limiter.ScopeGlobal {
		decision.Limit = limit
		decision.Remaining = p.Remaining
	}
	return p, decision
}

// try makes one attempt to get a permit. If isLast is true and Redis rejects the request, the node caches the
// rejection. try also returns the permit's state, which is released after a rejection. The caller must not read p.state
// itself, because that needs the lock.
func (s *Set) try(ctx context.Context, b limiter.Bucket, maxWait time.Duration, isLast bool) (*Permit, state) {
	key := s.keyOf(b)
	v := s.limiter.Cluster()
	now := time.Now()

	s.mu.Lock()
	defer s.mu.Unlock()

	sem := s.enterLocked(key, b.Limit)
	s.lastName++
	p := &Permit{
		Limit:     b.Limit,
		set:       s,
		semaphore: sem,
		name:      s.node + ":" + strconv.FormatUint(s.lastName, 36),
		giveUpAt:  now.Add(maxWait),
	}
	s.pending[p.name] = p

	queueRoom := sem.queueRoom(maxWait)
	switch {
	case v.Local:
		s.decideLocallyLocked(p, queueRoom, v)

	case sem.isKnownToReject(queueRoom, now):
		p.source = limiter.SourceDeny
		s.releaseLocked(p)

	default:
		c := sem.newCall(v)
		c.acquired = []*Permit{p}
		c.queueRoom = queueRoom
		c.remembersRejection = isLast
		c.replied = make(chan struct{})

		s.mu.Unlock()
		s.askRedis(ctx, c)
		s.mu.Lock()

		// If the call has failed or is late, decide locally, and let the next sync tell Redis.
		if p.state == asking {
			s.decideLocallyLocked(p, queueRoom, v)
			if p.state != released {
				s.renewLocked(sem)
			}
		}
	}

	return p, p.state
}

// askRedis sends a call, and waits until it has returned or has taken too long.
func (s *Set) askRedis(ctx context.Context, c *call) {
	// A call that the batcher does not accept counts as late.
	err := redisclient.ErrLate
	isAccepted := s.batcher.Add(c)
	if isAccepted {
		timer := time.NewTimer(time.Hour)
		timer.Stop() // Await needs a stopped timer
		err = s.health.Await(ctx, c.replied, timer)
	}

	if errors.Is(err, redisclient.ErrLate) {
		s.health.Report(err)
	}
}

// decideLocallyLocked grants, queues or rejects a request according to this node's share.
func (s *Set) decideLocallyLocked(p *Permit, queueRoom int, v limiter.ClusterView) {
	sem := p.semaphore
	if v.Local {
		s.grantLocallyLocked(sem, v) // serve the queue first, because this node's share may have grown
	}

	v.Local = true // count only this node's share, even if just this one call has failed
	p.source = limiter.SourceLocal

	switch {
	case sem.limit.OnRedisDown == limiter.DownClosed:
		p.source = limiter.SourceClosed
		s.releaseLocked(p)
	case sem.limit.OnRedisDown == limiter.DownOpen:
		p.source = limiter.SourceOpen
		s.grantLocked(p)
	case len(sem.queue) == 0 && sem.hasLocalPermit(v):
		s.grantLocked(p)
	case len(sem.queue)*v.Members < queueRoom: // each node has its share of the queue
		p.enqueue()
	default:
		s.releaseLocked(p)
	}

	p.Remaining = max(sem.permits(v)-len(sem.holders), 0)
}

// enqueue appends the request to this node's queue. The Set must be locked.
func (p *Permit) enqueue() {
	p.state = queued
	p.granted = make(chan struct{})
	p.semaphore.queue = append(p.semaphore.queue, p)
}

// Wait implements [limiter.Waiter].
func (p *Permit) Wait(ctx context.Context) (err error) {
	s := p.set

	finishWait := s.limiter.CountWait()
	defer finishWait(&err)

	timer := time.NewTimer(time.Until(p.giveUpAt))
	defer timer.Stop()

	select {
	case <-p.granted:
		return nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.waitsEnd:
		err = limiter.ErrStops
	case <-timer.C:
		err = limiter.ErrTooLong
		s.limiter.Count(p.Limit, false, p.source)
	}

	p.Release()
	return err
}

// Leave implements [limiter.Waiter].
func (p *Permit) Leave() { p.Release() }

// Release returns the permit, or takes its request out of the queue. Only the first call counts.
func (p *Permit) Release() {
	s := p.set
	sem := p.semaphore
	v := s.limiter.Cluster()

	s.mu.Lock()
	defer s.mu.Unlock()

	if p.state == released {
		return
	}

	if p.state == holding {
		sem.freePermits = min(sem.freePermits+1, sem.limit.Capacity)

		held := max(time.Since(p.since), 1)
		if sem.holdTime == 0 {
			sem.holdTime = held
		} else {
			sem.holdTime += (held - sem.holdTime) / holdTimeSmoothing
		}
	}

	sem.fullUntil = time.Time{} // the cached rejection no longer applies
	s.releaseLocked(p)
	if v.Local {
		s.grantLocallyLocked(sem, v)
	}
}

// releaseLocked removes a request from its semaphore, whether it is asking, queued or holding a permit.
func (s *Set) releaseLocked(p *Permit) {
	delete(p.semaphore.holders, p)
	s.transitionLocked(p, released)
	s.leaveLocked(p.semaphore)

	if p.inRedis {
		s.sendReleaseLocked(p)
	}
}
