package redisclient

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
)

// These are the states of the circuit breaker. The metric shows these numbers.
const (
	closed int32 = iota
	halfOpen
	open
)

const (
	// FailuresToOpen is the number of failed calls in a row after which Redis counts as down.
	FailuresToOpen = 5
	// probesToClose is the number of successful probes in a row after which Redis counts as available again.
	probesToClose = 3

	// minBackoff and maxBackoff bound the time between two recovery attempts during an outage.
	minBackoff = 250 * time.Millisecond
	maxBackoff = 5 * time.Second

	// probeInterval is the time between two probes while Redis is available.
	probeInterval = time.Second
	// peerInterval is how often a node checks during an outage whether another node has reconnected to Redis.
	peerInterval = 100 * time.Millisecond
	// redialWindow is how long a failed dial is repeated without backoff after another node has reconnected. Redis may
	// be back although a dial fails: after MaxConns failures, go-redis only returns the last error, until it succeeds
	// in the background, where it tries once a second.
	redialWindow = 2 * time.Second
)

// These are the reasons why Redis can be down. The log and its documentation use these words.
const (
	ReasonTimeout    = "timeout"    // Redis replies too late, or not at all
	ReasonConnection = "connection" // connections to Redis are refused, or break
	ReasonError      = "error"      // Redis replies with an error
)

// Event is why [Watcher.Sync] is called.
type Event uint8

// These are the events.
const (
	Tick      Event = iota // a second has passed while Redis is available
	Recovered              // an outage is over
	DataLost               // Redis is empty, or has an older copy of its data; it may still count as down
)

// Watcher is a component that keeps state in Redis. [Health] notifies it of outages and data loss, so that it can
// repair that state. Prepare and Sync are never called concurrently.
type Watcher interface {
	// RedisDown is called when an outage begins. It must not block.
	RedisDown(cause error)
	// Prepare is called at the start, and before the breaker closes after an outage. An error keeps the breaker open.
	Prepare(ctx context.Context) error
	// Sync writes to Redis the state that Redis lacks, for example after an outage. event says why it is called.
	Sync(ctx context.Context, event Event)
}

// HealthOptions configure a [Health].
type HealthOptions struct {
	// Now is a monotonic clock in nanoseconds.
	Now func() int64
	// Rand returns numbers from 0 to 1. If it is nil, math/rand is used.
	Rand func() float64
	// MembersWithoutRedis returns how many other nodes currently consider Redis down. When the number drops, this node
	// probes Redis early. If it is nil, the number is 0.
	MembersWithoutRedis func() int

	Log zerolog.Logger
}

// Health is the circuit breaker that decides whether requests call Redis. All methods are safe for concurrent use.
//
//  1. It opens after [FailuresToOpen] failed calls in a row. A short stall of Redis or of this machine delays all calls
//     in progress, so at most one timeout per redis.timeout_ms counts as a failure. An error about one key does
//     not count, so only that key's callers are decided locally.
//  2. Only probes close it. Requests are never used as probes.
//  3. Probes back off exponentially with jitter, so that many nodes do not reconnect at the same moment. When another
//     node has reconnected, the next probe is sent at once. If that cannot connect, it is repeated for two seconds.
//  4. While it is closed, it sends one probe per second. That detects data loss and an outage without traffic,
//     measures the [RoundTrip], and reads the [Nonces].
//  5. If Redis refuses calls, for example because it is full, each recovery attempt uses new connections. Its address
//     may have passed to another server, which the old connections would never reach. A connection that works has no
//     maximum age: the nodes would move at different times, and count on two servers meanwhile.
//  6. The node's own delay is no failure of Redis. While the node is behind (see [LagFunc]), timeouts are extended by
//     up to 3 s. So if Redis hangs at such a time, the breaker opens that much later.
type Health struct {
	HealthOptions

	client  *Client
	timeout int64 // the timeout of a call, in nanoseconds
	probe   func(ctx context.Context) (lostData bool, err error)

	roundTrips  roundTrips
	nonces      nonceReader
	keyErrorLog zerolog.Logger // writes at most one line a minute
	newConnLog  zerolog.Logger // writes at most one line a minute

	state     atomic.Int32
	openedAt  atomic.Int64  // when the breaker last opened after it was closed
	opened    chan struct{} // receives a value when the breaker opens
	isHurried atomic.Bool   // see [Health.EndBackoff]

	// IsStalled and isSilentSinceTimeout use these fields.
	repliedAt atomic.Int64 // when Redis last replied, in time or not
	lateAt    atomic.Int64 // when a request last waited for the whole timeout
	waiting   atomic.Int64 // how many requests wait for a reply

	mu       sync.Mutex // guards the fields below
	watchers []Watcher
	failures failures
}

// failures is what the breaker remembers about failed calls. Its times are on the clock of [HealthOptions.Now].
type failures struct {
	inRow    int           // how many calls have failed in a row
	lastLate int64         // when a timeout last counted toward inRow
	backoff  time.Duration // the upper bound of the next backoff
	closedAt int64         // when the breaker last closed

	reason string // why the last outage began
	cause  error  // the latest error of that outage
	advice string // the advice that was last logged for that outage
}

// NewHealth returns a closed breaker. The caller must call [Health.Run]. If client is nil, Redis is never available.
func NewHealth(client *Client, o HealthOptions) *Health {
	if o.Rand == nil {
		o.Rand = rand.Float64
	}
	if o.MembersWithoutRedis == nil {
		o.MembersWithoutRedis = func() int { return 0 }
	}

	h := &Health{
		HealthOptions: o,
		client:        client,
		keyErrorLog:   oncePerMinute(o.Log),
		newConnLog:    oncePerMinute(o.Log),
		opened:        make(chan struct{}, 1),
		failures:      failures{backoff: minBackoff},
	}

	if client != nil {
		p := &prober{
			client:     client,
			node:       strconv.FormatUint(rand.Uint64(), 36),
			counts:     map[string]int64{},
			roundTrips: &h.roundTrips,
			nonces:     &h.nonces,
			nonceLog:   oncePerMinute(o.Log),
		}
		h.timeout = int64(client.Timeout)
		h.probe = p.probe
	}

	return h
}

// oncePerMinute returns a logger that writes at most one line a minute.
func oncePerMinute(log zerolog.Logger) zerolog.Logger {
	return log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute})
}

// Watch adds a watcher. Watchers are called in the reverse order of their addition.
func (h *Health) Watch(w Watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.watchers = append([]Watcher{w}, h.watchers...)
}

func (h *Health) allWatchers() []Watcher {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.watchers
}

// IsAvailable reports whether requests may call Redis.
func (h *Health) IsAvailable() bool { return h.probe != nil && h.state.Load() == closed }

// State returns 0 if the breaker is closed, 1 if it is half open, and 2 if it is open.
func (h *Health) State() int { return int(h.state.Load()) }

// RoundTrip returns how long Redis currently takes to reply.
func (h *Health) RoundTrip() RoundTrip { return h.roundTrips.get() }

// Nonces returns what this node has lately read from its Redis.
func (h *Health) Nonces() Nonces { return h.nonces.get() }

// DownSince returns when the last outage began, on the clock of [HealthOptions.Now].
func (h *Health) DownSince() int64 { return h.openedAt.Load() }

// Reason returns [ReasonTimeout], [ReasonConnection] or [ReasonError] for the last outage, or "" if there was none.
func (h *Health) Reason() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.failures.reason
}

// Failure returns the address of Redis and the latest error of the last outage, or "" if there was none.
func (h *Health) Failure() string {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.failures.cause == nil {
		return ""
	}

	text := h.client.withAdvice(h.failures.cause).Error()
	if strings.Contains(text, h.client.addrs) { // errors from package net already name the address
		return text
	}
	return h.client.addrs + ": " + text
}

// Await waits for the reply to a request's call, which is signaled on replied. It returns [ErrLate] if redis.timeout_ms
// passes first, or the error of ctx if that is done first. While this node is behind, it waits up to 3 s longer.
//
// timer must be stopped. Await resets it and stops it again, so that the caller can reuse it.
func (h *Health) Await(ctx context.Context, replied <-chan struct{}, timer *time.Timer) error {
	// Use a timer of its own rather than the deadline of ctx. A client can choose that deadline, and with a very short
	// one could make Redis seem late and open the breaker.
	timer.Reset(time.Duration(h.timeout))
	defer timer.Stop()

	h.waiting.Add(1)
	defer h.waiting.Add(-1)

	p := patience{lag: h.client.lag}
	for {
		select {
		case <-replied:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
		}

		if h.isSilentSinceTimeout() || !p.remains() {
			return ErrLate
		}
		timer.Reset(patienceStep)
	}
}

// isSilentSinceTimeout reports whether a request has lately given up on Redis, and Redis has not replied to any call
// since. Further requests then get no extension. Otherwise, each of the [FailuresToOpen] timeouts could take
// maxPatience.
func (h *Health) isSilentSinceTimeout() bool {
	lateAt := h.lateAt.Load()
	return lateAt > h.repliedAt.Load() && h.Now()-lateAt < int64(maxPatience)
}

// IsStalled reports whether Redis seems to hang, so that requests can skip their calls even before the breaker opens.
// It is true if a request has timed out within the last timeout, Redis has not replied to any call since that request
// began to wait, and another request is waiting now.
//
// Example: the timeout is 50 ms, and Redis hangs from 0 ms on. All requests of the first 50 ms wait. From then on, only
// one request at a time has to wait. The breaker opens after about 300 ms.
func (h *Health) IsStalled(now int64) bool {
	lateAt := h.lateAt.Load()
	hasJustTimedOut := now-lateAt < h.timeout
	return hasJustTimedOut && h.repliedAt.Load() <= lateAt-h.timeout && h.waiting.Load() > 0
}

// Replied notes that Redis has replied to a call, in time or not.
func (h *Health) Replied() { h.repliedAt.Store(h.Now()) }

// Report counts the result of a call. err is nil if Redis has replied in time. If the breaker opens, Report tells the
// watchers.
func (h *Health) Report(err error) {
	if h.isAboutOneKey(err) {
		h.keyErrorLog.Warn().Err(err).Msg("redis: a key is unavailable, using local limits for its callers")
		return
	}
	h.report(err)
}

// isAboutOneKey reports whether Redis has refused a call because of its keys or their hash slot. If the whole cluster
// is down, the probes fail too, and they always count.
func (h *Health) isAboutOneKey(err error) bool {
	if err == nil || !IsReply(err) {
		return false
	}

	// Redis 6 wraps an error inside a script in a text of its own.
	isForeignKey := strings.Contains(err.Error(), "WRONGTYPE")

	// These are the replies for a slot that is half moved, or has no master. In the other modes, they mean that
	// redis.mode is wrong.
	isSlotError := func(prefix string) bool { return redis.HasErrorPrefix(err, prefix) }
	slotErrors := []string{"TRYAGAIN", "ASK ", "MOVED ", "CLUSTERDOWN Hash slot not served"}

	return isForeignKey || (h.client.mode == ModeCluster && slices.ContainsFunc(slotErrors, isSlotError))
}

// report is like Report, but counts every error.
func (h *Health) report(err error) {
	if errors.Is(err, ErrLate) {
		h.lateAt.Store(h.Now())
	}

	hasOpened := h.countResult(err)
	if !hasOpened {
		return
	}

	for _, w := range h.allWatchers() {
		w.RedisDown(h.client.withAdvice(err))
	}

	select {
	case h.opened <- struct{}{}:
	default: // Run has not received the previous value yet
	}
}

// countResult counts the result of a call, and opens the breaker if too many calls have failed in a row.
func (h *Health) countResult(err error) (hasOpened bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	f := &h.failures
	if err == nil || h.state.Load() != closed {
		f.inRow = 0
		return false
	}

	// Calls that time out together count as one failure.
	now := h.Now()
	reason := reasonOf(err)
	if reason != ReasonTimeout {
		f.inRow++
	} else if f.lastLate == 0 || now-f.lastLate >= h.timeout {
		f.lastLate = now
		f.inRow++
	}
	if f.inRow < FailuresToOpen {
		return false
	}

	// If Redis was available for some time, this is a new outage, and the backoff starts over.
	if now-f.closedAt > int64(maxBackoff) {
		f.backoff = minBackoff
	}

	f.inRow = 0
	f.reason = reason
	f.cause = err
	f.advice = h.client.Advice(err)

	h.openedAt.Store(now)
	h.state.Store(open)
	return true
}

// reasonOf returns the Reason constant for the error of a call.
func reasonOf(err error) string {
	switch {
	case IsTimeout(err):
		return ReasonTimeout
	case IsReply(err):
		return ReasonError
	default:
		return ReasonConnection
	}
}

// Run probes Redis and calls the watchers until ctx is canceled.
func (h *Health) Run(ctx context.Context) {
	// Ignore errors at the start. If Redis is down, the calls of requests fail too, and those open the breaker.
	_ = h.prepare(ctx)
	_ = h.probeOnce(ctx)

	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return

		case <-ticker.C:
			if h.IsAvailable() {
				h.sync(ctx, Tick)

				err := h.probeOnce(ctx)
				if err != nil && ctx.Err() == nil {
					h.report(err)
				}
			}

		case <-h.opened:
			peers := peerWatch{withoutRedis: h.MembersWithoutRedis}
			for h.backOff(ctx, &peers) {
				hasRecovered := h.Recover(ctx)
				if hasRecovered {
					break
				}
			}
			ticker.Reset(probeInterval)
		}
	}
}

// Recover makes one attempt to close the breaker after an outage, and reports whether it has succeeded. It succeeds if
// probesToClose probes in a row and each [Watcher.Prepare] do. [Health.Run] calls it.
func (h *Health) Recover(ctx context.Context) bool {
	h.state.Store(halfOpen)

	// Retire the connections now, and not when an attempt fails. Otherwise, those that are opened during the backoff
	// could stay with the old server.
	if h.hasRefusedCall() {
		// The cause of the outage is logged only once, and new connections often fail for the same reason.
		err := h.client.replaceConns(ctx)
		if err != nil && ctx.Err() == nil && !strings.Contains(h.Failure(), err.Error()) {
			h.newConnLog.Warn().Err(h.client.withAdvice(err)).Msg("redis: new connections fail, keeping the old ones")
		}
	}

	var err error
	for i := 0; i < probesToClose && err == nil; i++ {
		err = h.probeOnce(ctx)
	}
	if err == nil {
		err = h.prepare(ctx)
	}

	if err != nil {
		shouldLog := h.noteFailedRecovery(ctx, err)
		if shouldLog {
			h.Log.Warn().Err(h.client.withAdvice(err)).Msg("redis: still unavailable")
		}

		h.state.Store(open)
		return false
	}

	h.mu.Lock()
	h.failures.closedAt = h.Now()
	h.mu.Unlock()

	h.state.Store(closed)
	h.sync(ctx, Recovered)
	return true
}

// hasRefusedCall reports whether the latest error of the outage is a reply from Redis.
func (h *Health) hasRefusedCall() bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	return IsReply(h.failures.cause)
}

// noteFailedRecovery records why a recovery attempt has failed, and reports whether that is worth logging. It is if
// timeouts have given way to another error, or if there is new advice. For example, Redis may come back with another
// password or certificate, which an operator must fix.
func (h *Health) noteFailedRecovery(ctx context.Context, err error) (shouldLog bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	f := &h.failures
	f.cause = err
	if ctx.Err() != nil {
		return false
	}

	advice := h.client.Advice(err)
	isNoLongerTimeout := f.reason == ReasonTimeout && !IsTimeout(err)
	hasNewAdvice := advice != "" && advice != f.advice
	if !isNoLongerTimeout && !hasNewAdvice {
		return false
	}

	f.reason = reasonOf(err)
	f.advice = advice
	return true
}

// EndBackoff makes [Health.Run] try to recover as often as at the start of an outage, from now on. It is for a node
// that is about to stop, and still has something to send.
func (h *Health) EndBackoff() { h.isHurried.Store(true) }

// Close opens the breaker for good. [Health.Run] must have returned.
func (h *Health) Close() { h.state.Store(open) }

// probeOnce sends one probe. If that shows that Redis has lost data, it lets the watchers restore it.
func (h *Health) probeOnce(ctx context.Context) error {
	lostData, err := h.probe(ctx)
	if lostData {
		h.Log.Warn().Msg("redis: data was lost, restoring what this node knows")
		h.sync(ctx, DataLost)
	}
	return err
}

// prepare calls [Watcher.Prepare] on all watchers, and stops at the first error that is not about one key.
func (h *Health) prepare(ctx context.Context) error {
	for _, w := range h.allWatchers() {
		if err := w.Prepare(ctx); err != nil && !h.isAboutOneKey(err) {
			return err
		}
	}
	return nil
}

// sync calls [Watcher.Sync] on all watchers.
func (h *Health) sync(ctx context.Context, event Event) {
	for _, w := range h.allWatchers() {
		w.Sync(ctx, event)
	}
}

// nextBackoff returns a random time until the next attempt. Its range doubles each time.
func (h *Health) nextBackoff() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()

	jitter := time.Duration(h.Rand() * float64(h.failures.backoff-minBackoff))
	h.failures.backoff = min(2*h.failures.backoff, maxBackoff)
	return minBackoff + jitter
}

// backOff sleeps until the next recovery attempt. It returns early if another node reconnects to Redis, which suggests
// that Redis is back, but it always sleeps for minBackoff. It returns false if ctx is canceled.
func (h *Health) backOff(ctx context.Context, peers *peerWatch) bool {
	if !deadline.Sleep(ctx, minBackoff) {
		return false
	}

	// Repeat only failed dials. With a slow Redis, more attempts would close more breakers by luck, and the nodes would
	// make each other flap.
	hasReconnected := peers.poll()
	shouldRedial := time.Since(peers.reconnectedAt) < redialWindow && h.hasDialFailed()
	if hasReconnected || shouldRedial {
		return true
	}

	for rest := h.nextBackoff() - minBackoff; rest > 0 && !h.isHurried.Load(); rest -= peerInterval {
		if !deadline.Sleep(ctx, min(rest, peerInterval)) {
			return false
		}

		hasReconnected = peers.poll()
		if hasReconnected {
			return true
		}
	}

	return true
}

// hasDialFailed reports whether the latest error of the outage is that of a dial.
func (h *Health) hasDialFailed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	opErr, isOpError := errors.AsType[*net.OpError](h.failures.cause)
	return isOpError && opErr.Op == "dial"
}

// peerWatch notices during one outage when other nodes reconnect to Redis. A node that leaves the cluster while it has
// no Redis looks the same, and causes a few needless probes.
type peerWatch struct {
	withoutRedis  func() int // see [HealthOptions.MembersWithoutRedis]
	previous      int        // its last result
	reconnectedAt time.Time  // when its result last dropped
}

// poll reports whether another node has reconnected since the last call.
func (w *peerWatch) poll() (hasReconnected bool) {
	current := w.withoutRedis()
	hasReconnected = current < w.previous
	if hasReconnected {
		w.reconnectedAt = time.Now()
	}
	w.previous = current

	return hasReconnected
}
