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
	// retryPause is the time before a rejected request asks once more. A client that sends one request after the other
	// can be faster than the release of its last permit.
	retryPause = 2 * time.Millisecond
	// denyCacheTime is how long a node repeats a rejection without a call.
	denyCacheTime = 15 * time.Millisecond
)

// state is the life cycle of a permit.
type state uint8

const (
	asking state = iota // Redis has not replied yet
	queued
	holding
	released // or rejected
)

// Permit is the right of one request to be in progress, or its position in the queue for that right.
type Permit struct {
	Limit     *limiter.Limit
	Remaining int // permits that were left after this one

	set       *Set
	semaphore *semaphore
	name      string
	giveUpAt  time.Time      // when the request leaves the queue
	source    limiter.Source // source of the decision
	granted   chan struct{}  // is closed when a queued request can start

	state   state
	since   time.Time // when the state began
	inRedis bool      // Redis may know the name
}

// Acquire takes a permit for a request. If the request is admitted, the caller must wait for [limiter.Decision.Waiter]
// if there is one, and call [Permit.Release] in any case. The permit is nil if the request has none: because it is
// rejected, or because a shadow limit would have rejected it.
//
// Acquire waits for Redis no longer than the configured timeout for each of at most two calls. Then this node decides
// locally. The deadline of ctx bounds the time in the queue.
func (s *Set) Acquire(ctx context.Context, b limiter.Bucket) (*Permit, limiter.Decision) {
	start := time.Now()
	limit := b.Limit
	var maxWait time.Duration
	if hasQueue(limit) {
		maxWait = limit.Wait
		if end, ok := ctx.Deadline(); ok {
			maxWait = min(maxWait, end.Sub(start))
		}
		s.listen()
	}
	p, first := s.try(ctx, b, maxWait, hasQueue(limit))
	if first == released && p.source == limiter.SourceRedis && !hasQueue(limit) && deadline.Sleep(ctx, retryPause) {
		p, first = s.try(ctx, b, 0, true)
	}

	d := limiter.Decision{Allowed: true, Source: p.source, Took: time.Since(start)}
	s.limiter.CountCheck(d.Source, d.Took)
	s.limiter.Count(limit, first != released, d.Source)
	switch {
	case first == released && limit.Shadow:
		d.Shadow = limit
		return nil, d
	case first == released:
		d.Allowed = false
		d.Limit = limit
		d.RetryAfter = limiter.DefaultRetry
		return nil, d
	case first == queued:
		d.Waiter = p
	}
	if !limit.Shadow && limit.Scope != limiter.ScopeGlobal { // clients must not learn how much others use
		d.Limit = limit
		d.Remaining = p.Remaining
	}
	return p, d
}

// try makes one attempt, and returns the state in which it has left the permit.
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
	room := sem.queueRoom(maxWait)

	switch {
	case v.Local:
		s.decideLocallyLocked(p, room, v)
	case now.Before(sem.fullUntil) && sem.waiting >= room:
		p.source = limiter.SourceDeny
		s.releaseLocked(p)
	default:
		c := sem.newCall(v)
		c.acquired, c.queueRoom, c.remembersRejection, c.replied = []*Permit{p}, room, isLast, make(chan struct{})
		s.mu.Unlock()
		s.askRedis(ctx, c)
		s.mu.Lock()
		if p.state == asking { // the call has failed, or is late
			s.decideLocallyLocked(p, room, v)
			if p.state != released {
				s.renewLocked(sem)
			}
		}
	}
	return p, p.state
}

// askRedis returns when the call has ended, or has taken too long.
func (s *Set) askRedis(ctx context.Context, c *call) {
	err := redisclient.ErrLate
	if s.batcher.Add(c) {
		timer := time.NewTimer(time.Hour)
		timer.Stop()
		err = s.health.Await(ctx, c.replied, timer)
	}
	if errors.Is(err, redisclient.ErrLate) {
		s.health.Report(err)
	}
}

// decideLocallyLocked grants, queues or rejects a request by the share of this node.
func (s *Set) decideLocallyLocked(p *Permit, queueRoom int, v limiter.ClusterView) {
	sem := p.semaphore
	if v.Local {
		s.grantLocallyLocked(sem, v) // the share may have grown
	}
	v.Local = true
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
	case len(sem.queue)*v.Members < queueRoom:
		p.enqueue()
	default:
		s.releaseLocked(p)
	}
	p.Remaining = max(sem.permits(v)-len(sem.holders), 0)
}

func (p *Permit) enqueue() {
	p.state, p.granted = queued, make(chan struct{})
	p.semaphore.queue = append(p.semaphore.queue, p)
}

// Wait implements [limiter.Waiter].
func (p *Permit) Wait(ctx context.Context) (err error) {
	s := p.set
	defer s.limiter.CountWait()(&err)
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
	v := p.set.limiter.Cluster()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch took := max(time.Since(p.since), 1); {
	case p.state == released:
		return
	case p.state == holding && sem.holdTime == 0:
		sem.holdTime = took
	case p.state == holding:
		sem.holdTime += (took - sem.holdTime) / 8
	}
	sem.fullUntil = time.Time{}
	s.releaseLocked(p)
	if v.Local {
		s.grantLocallyLocked(sem, v)
	}
}

// releaseLocked ends a request, in whichever state it is.
func (s *Set) releaseLocked(p *Permit) {
	delete(p.semaphore.holders, p)
	s.endPendingLocked(p, released)
	s.leaveLocked(p.semaphore)
	if p.inRedis {
		s.sendReleaseLocked(p)
	}
}
