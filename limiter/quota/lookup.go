package quota

import (
	"context"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/history"
)

// earlierCallsPause is the time between two checks whether the calls that a read has overtaken are confirmed.
const earlierCallsPause = 2 * time.Millisecond

// Reading is what a caller has used of a quota in the current period.
type Reading struct {
	Used     int       // in tokens
	ResetsAt time.Time // is zero for a lifetime
}

func (c *counter) reading(used int) Reading {
	if c.period.IsLifetime() {
		return Reading{Used: used}
	}
	return Reading{Used: used, ResetsAt: c.period.End}
}

// Read returns the usage of each bucket, or [limiter.ErrUsageUnknown] if Redis is configured but does not reply in
// time. The buckets must belong to different quotas.
//
// It reports what this node has admitted, and returns only what Redis has confirmed. So a later read is not lower,
// on whichever node, unless tokens were refunded.
//
// Unlike [Set.State], it is safe to call for clients, because it shares the batches and the timeout of their checks. It
// cannot be canceled, because its call carries usage.
func (s *Set) Read(buckets []limiter.Bucket) ([]Reading, error) {
	if len(buckets) == 0 {
		return nil, nil
	}

	v := s.view()
	switch {
	case !v.hasRedis:
		return s.readLocally(buckets, v)
	case v.Local || v.isStalled:
		return nil, limiter.ErrUsageUnknown
	}

	read := s.startRead(buckets, v)
	isCurrent := s.awaitRead(read) && s.awaitEarlierCalls(read)
	if !isCurrent {
		return nil, limiter.ErrUsageUnknown
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	readings := make([]Reading, len(buckets))
	for i := range read.items {
		counter := read.items[i].counter
		readings[i] = counter.reading(counter.confirmed())
	}
	return readings, nil
}

// readLocally is [Set.Read] for a node without Redis.
func (s *Set) readLocally(buckets []limiter.Bucket, v view) ([]Reading, error) {
	err := s.lockLoaded(buckets, v)
	defer s.mu.Unlock()
	defer s.trimLocked()
	if err != nil {
		return nil, err
	}

	readings := make([]Reading, len(buckets))
	for i, b := range buckets {
		counter := s.peekLocked(b, v)
		readings[i] = counter.reading(max(counter.known(), 0))
	}
	return readings, nil
}

// startRead returns a call with the counter of each bucket, which the caller must send.
func (s *Set) startRead(buckets []limiter.Bucket, v view) *call {
	s.mu.Lock()
	defer s.mu.Unlock()

	read := newCall()
	for _, b := range buckets {
		counter := s.peekLocked(b, v)
		read.items = append(read.items, item{counter: counter, args: counter.startCall(counter.takeUnreported(), v)})
	}
	return read
}

// awaitRead sends a call with those of requests, and reports whether Redis has replied in time.
func (s *Set) awaitRead(read *call) bool {
	read.state = reading
	s.enqueue(read)

	// Abandon the call as a request does, so that its late reply is no success for the circuit breaker.
	err := s.health.Await(context.Background(), read.replied, read.timer)
	if err != nil && s.giveUp(read) {
		return false
	}
	return !read.hasFailed
}

// awaitEarlierCalls reports whether the calls that began before a read are confirmed in time. A background sync uses
// another connection, so the read can overtake it, and then lacks the usage that it carries.
func (s *Set) awaitEarlierCalls(read *call) bool {
	ctx, cancel := s.redis.WithTimeout(context.Background(), s.redis.Timeout)
	defer cancel()

	for s.hasEarlierCharges(read) {
		if !deadline.Sleep(ctx, earlierCallsPause) {
			return false
		}
	}
	return true
}

// hasEarlierCharges reports whether a call that began before a read may have usage that Redis has not confirmed.
func (s *Set) hasEarlierCharges(read *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i := range read.items {
		it := &read.items[i]
		receipts := &it.counter.receipts

		hasEarlierCall := len(receipts.needed) > 0 && receipts.needed[0] < it.args.Receipt.ID
		if hasEarlierCall && (it.counter.reporting > 0 || receipts.unconfirmed > 0) {
			return true
		}
	}
	return false
}

// State returns what a caller has used, for an operator. With Redis, it stores nothing about an unknown caller, so
// lookups evict no counter.
//
// If Redis is configured, State waits for it, and returns [limiter.ErrUsageUnknown] if it gets no reply.
func (s *Set) State(b limiter.Bucket) (limiter.BucketState, error) {
	v := s.view()
	if !v.hasRedis {
		readings, err := s.readLocally([]limiter.Bucket{b}, v)
		if err != nil {
			return limiter.BucketState{}, err
		}

		resetAfter := readings[0].ResetsAt.Sub(v.date)
		if b.Limit.Window == limiter.Lifetime {
			resetAfter = limiter.Never
		}
		return newBucketState(b.Limit, readings[0].Used, resetAfter), nil
	}
	if v.Local {
		return limiter.BucketState{}, limiter.ErrUsageUnknown
	}

	read := s.startRead([]limiter.Bucket{b}, v)
	if !s.sendNow(read) {
		return limiter.BucketState{}, limiter.ErrUsageUnknown
	}
	return s.stateOf(read.items[0].counter, b.Limit, v), nil
}

// Refund puts up to n tokens back for an operator, and returns the state afterwards.
//
// If Redis is configured, Refund waits for it. It returns [limiter.ErrUsageUnknown] if it could not read the usage, and
// [limiter.ErrRefundUnconfirmed] if Redis has not confirmed the refund. Such a refund is neither repeated nor rolled
// back: by then, the operator may have looked up the usage on another node, and acted on it.
//
// If the counts are on the disk, Refund waits for that instead, and the error wraps [limiter.ErrRefundUnconfirmed].
func (s *Set) Refund(b limiter.Bucket, n int) (limiter.BucketState, error) {
	// Read the current usage first, because it caps the refund.
	before, err := s.State(b)
	if err != nil {
		return limiter.BucketState{}, err
	}

	v := s.view()
	refund, err := s.startRefund(b, min(n, before.Used), v)
	if err != nil {
		return limiter.BucketState{}, err
	}
	if v.hasRedis && !s.sendNow(refund) {
		return limiter.BucketState{}, limiter.ErrRefundUnconfirmed
	}
	if s.disk != nil {
		if err := s.awaitSave(s.ctx); err != nil {
			return limiter.BucketState{}, unsavedRefundError{err}
		}
	}
	return s.stateOf(refund.items[0].counter, b.Limit, v), nil
}

// unsavedRefundError is [limiter.ErrRefundUnconfirmed] for a node without Redis.
type unsavedRefundError struct{ cause error }

func (e unsavedRefundError) Unwrap() error { return limiter.ErrRefundUnconfirmed }

func (e unsavedRefundError) Error() string {
	return fmt.Sprintf("the refund is in effect, but a restart would undo it until the state file can be written: %v",
		e.cause)
}

// startRefund returns the call that refunds n tokens for an operator. If Redis is configured, the caller must send it.
func (s *Set) startRefund(b limiter.Bucket, n int, v view) (*call, error) {
	err := s.lockLoaded([]limiter.Bucket{b}, v)
	defer s.mu.Unlock()
	defer s.trimLocked()
	if err != nil {
		return nil, err
	}

	// Store the counter, so that this node can restore the refund if Redis loses data.
	it := item{counter: s.useLocked(b, v)}
	row := it.counter.rowOf(limiter.Bucket{Limit: b.Limit}, v) // is on no route

	if v.hasRedis {
		// The unreported usage stays for the next call, because this one is not repeated.
		refund := change{report: -n}
		if row != "" && n != 0 {
			refund.reportRows = history.Rows{row: -n}
		}
		it.args = it.counter.startCall(refund, v)
		it.args.isAtMostOnce = true
	} else {
		it.counter.add(row, -min(n, it.counter.known()))
		s.noteDirtyLocked(it.counter)
	}
	return &call{items: []item{it}}, nil
}

// sendNow sends a call, and reports whether Redis has confirmed it. It waits longer than a request does.
func (s *Set) sendNow(c *call) bool {
	s.send([]*call{c})
	return !c.hasFailed
}

// stateOf returns the usage in a counter, and what that leaves of a limit.
func (s *Set) stateOf(c *counter, limit *limiter.Limit, v view) limiter.BucketState {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The last reply may already include what other calls are reporting.
	return newBucketState(limit, max(c.confirmed()+c.unreported, 0), c.resetAfter(v))
}

func newBucketState(limit *limiter.Limit, used int, resetAfter time.Duration) limiter.BucketState {
	return limiter.BucketState{
		Capacity:   limit.Capacity,
		Used:       used,
		Remaining:  max(limit.Capacity-used, 0),
		ResetAfter: resetAfter,
	}
}
