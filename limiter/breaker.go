package limiter

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// States of the breaker. The metric shows these numbers.
const (
	breakerClosed int32 = iota
	breakerHalfOpen
	breakerOpen
)

const (
	breakerFailures = 5 // in a row
	openMin         = 250 * time.Millisecond
	openMax         = 5 * time.Second
	probesToClose   = 3 // successful ones in a row
)

// breaker decides whether Redis is called. It opens after failures, and the prober closes it. Requests are never used as
// probes. Times are nanoseconds.
//
// A short stall of Redis or of this machine delays all calls in progress. So timeouts within the time of one timeout count
// as a single failure in a row.
type breaker struct {
	timeout int64 // of a call
	random  func() float64
	opened  chan struct{} // receives a value when the breaker opens
	onOpen  func(cause error)

	silence  silence
	state    atomic.Int32
	openedAt atomic.Int64 // when the last outage began

	mu       sync.Mutex
	inRow    int           // failures
	lastLate int64         // when a timeout last counted for inRow
	maxPause time.Duration // of the next pause
	closedAt int64
}

func newBreaker(timeout time.Duration, random func() float64, onOpen func(cause error)) *breaker {
	return &breaker{timeout: int64(timeout), random: random, onOpen: onOpen, opened: make(chan struct{}, 1), maxPause: openMin}
}

func (b *breaker) closed() bool { return b.state.Load() == breakerClosed }

// succeed notes that Redis has replied in time.
func (b *breaker) succeed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inRow = 0
}

// fail counts n calls that failed with this error.
func (b *breaker) fail(n int, err error, now int64) {
	if n == 0 || !b.closed() || !b.opensAfter(n, isTimeout(err), now) {
		return
	}
	b.onOpen(err)
	select {
	case b.opened <- struct{}{}:
	default: // the prober has not received the last one yet
	}
}

// opensAfter counts failures and opens the breaker if there are too many.
func (b *breaker) opensAfter(n int, isTimeout bool, now int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed() {
		return false
	}
	if !isTimeout {
		b.inRow += n
	} else if b.lastLate == 0 || now-b.lastLate >= b.timeout {
		b.lastLate = now
		b.inRow++
	}
	if b.inRow < breakerFailures {
		return false
	}
	if now-b.closedAt > int64(openMax) {
		b.maxPause = openMin // Redis was available for some time
	}
	b.openedAt.Store(now)
	b.state.Store(breakerOpen)
	return true
}

// pause returns the time until the next probe. It is random, so that many nodes do not return at the same moment, and its
// range doubles each time.
func (b *breaker) pause() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := openMin + time.Duration(b.random()*float64(b.maxPause-openMin))
	b.maxPause = min(2*b.maxPause, openMax)
	return d
}

// halfOpen is called before a probe, and reopen after it has failed.
func (b *breaker) halfOpen() { b.state.Store(breakerHalfOpen) }
func (b *breaker) reopen()   { b.state.Store(breakerOpen) }

func (b *breaker) close(now int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inRow = 0
	b.closedAt = now
	b.state.Store(breakerClosed)
}

// silence notices a hanging Redis before the breaker opens. Until then, every request would wait for the whole timeout.
//
// Example: the timeout is 50 ms, and Redis hangs from 0 ms on. All requests of the first 50 ms wait. From then on, one at a time waits, and
// the node decides the others at once. The breaker opens after about 300 ms.
type silence struct {
	repliedAt atomic.Int64 // when Redis last replied, in time or not
	lateAt    atomic.Int64 // when a request last waited for the whole timeout
	waiting   atomic.Int64 // requests that wait for a reply
}

// lasts reports whether a request has just timed out without a reply to any call, and another request is still waiting for Redis.
func (s *silence) lasts(now, timeout int64) bool {
	lateAt := s.lateAt.Load()
	return now-lateAt < timeout && s.repliedAt.Load() <= lateAt-timeout && s.waiting.Load() > 0
}

const (
	probeInterval = time.Second            // between two probes while Redis is available
	peerInterval  = 100 * time.Millisecond // between two looks at the other nodes
)

// prober closes the breaker when Redis is available again.
type prober struct {
	breaker             *breaker
	probe               func(ctx context.Context) error
	membersWithoutRedis func() int
	prepare             func(ctx context.Context) // opens connections
	everySecond         func(ctx context.Context)
	onRecovery          func(ctx context.Context)
	now                 func() int64
}

// run works until ctx ends.
func (p *prober) run(ctx context.Context) {
	p.prepare(ctx)
	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			p.check(ctx)
			continue
		case <-p.breaker.opened:
		}
		if !p.waitForRedis(ctx) {
			return
		}
		p.prepare(ctx)
		ticker.Reset(probeInterval)
		p.breaker.close(p.now())
		p.onRecovery(ctx)
	}
}

// check notices an outage on an idle node, and that Redis has lost data.
func (p *prober) check(ctx context.Context) {
	if !p.breaker.closed() {
		return
	}
	p.everySecond(ctx)
	if err := p.probe(ctx); err != nil && ctx.Err() == nil {
		p.breaker.fail(1, err, p.now())
	}
}

// waitForRedis returns when some probes in a row have succeeded. It returns false when ctx ends.
func (p *prober) waitForRedis(ctx context.Context) bool {
	for {
		if !p.sleepUntilPeerRecovers(ctx, p.breaker.pause()) {
			return false
		}
		p.breaker.halfOpen()
		if p.responds(ctx) {
			return true
		}
		p.breaker.reopen()
	}
}

func (p *prober) responds(ctx context.Context) bool {
	for range probesToClose {
		if p.probe(ctx) != nil {
			return false
		}
	}
	return true
}

// sleepUntilPeerRecovers returns earlier when another node uses Redis again, because it is then probably available for all.
// It sleeps at least openMin, and returns false when ctx ends.
func (p *prober) sleepUntilPeerRecovers(ctx context.Context, d time.Duration) bool {
	if !sleep(ctx, min(d, openMin)) {
		return false
	}
	before := p.membersWithoutRedis()
	for rest := d - openMin; rest > 0; rest -= peerInterval {
		if !sleep(ctx, min(rest, peerInterval)) {
			return false
		}
		now := p.membersWithoutRedis()
		if now < before {
			return true
		}
		before = now
	}
	return true
}

func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}
