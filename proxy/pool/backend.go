package pool

import (
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// After a successful request, a backend is assumed to keep working for twice as long as that request took, within these
// bounds. See Backend.busyUntil.
const (
	minBusyTime = 250 * time.Millisecond
	maxBusyTime = 30 * time.Second
)

// Backend is one IP address of a pool. It is safe for concurrent use.
type Backend struct {
	// Addr is the ip:port, or the host:port if the backend is reached through a proxy.
	Addr string
	// Name is the label "backend" in logs and metrics. It is the pool's name, followed by Addr if that comes from DNS.
	Name string
	// ID is a hash of the address that is the same on all nodes.
	ID      uint64
	Breaker *breaker.Breaker
	Conns   *ConnLimiter

	now          func() time.Time
	evidence     evidence
	trials       budget.Budget // limits the trials in progress, see AdmitTrial
	successes    atomic.Uint64 // the number of attempts that have succeeded
	busyUntil    atomic.Int64  // Unix time in nanoseconds until which the last success shows that the backend works
	wasConnected atomic.Bool   // a connection has been opened at least once
	lastFailure  atomic.Pointer[failure]
	requests     atomic.Uint64 // the number of attempts that were sent
	micros       atomic.Uint64 // the total duration of these attempts, in microseconds

	hasPassed      atomic.Bool  // a health check has succeeded
	unhealthy      atomic.Bool  // the result of health checks
	healthyAgainAt atomic.Int64 // Unix time in nanoseconds of the last recovery, or 0 if there was none
	checkStreak    int          // consecutive checks that contradict the current health; guarded by Pool.mu
	lastResolved   time.Time    // when DNS last returned the address; guarded by Pool.mu
}

// newBackendLocked creates the backend for an IP address. The address is invalid if a proxy resolves the pool's host.
func (p *Pool) newBackendLocked(ip netip.Addr) *Backend {
	env := p.env

	host := p.Address.Host
	if ip.IsValid() {
		host = ip.String()
	}

	b := &Backend{
		Addr:  p.Address.hostPort(host),
		Name:  p.Name,
		ID:    xxhash.Sum64String(p.Address.name(host)),
		Conns: NewConnLimiter(p.settings.connections, env.Registerer),
		now:   env.Now,
	}
	if !p.dns.isStatic {
		b.Name += "/" + b.Addr
	}

	state := env.metrics.state.WithLabelValues(b.Name) // starts at 0, which is closed
	var transitions [breaker.Open + 1]prometheus.Counter
	for to := range transitions {
		transitions[to] = env.metrics.transitions.WithLabelValues(b.Name, breaker.State(to).String())
	}

	b.Breaker = env.breakers.Add(breaker.Backend{
		Name:     b.Name,
		Upstream: p.Name,
		Config:   p.settings.breaker,
		Notify: func(c breaker.Change) {
			state.Set(float64(c.To))
			transitions[c.To].Inc()
			env.Log.Warn().Str("backend", b.Name).Stringer("was", c.From).Stringer("state", c.To).
				Str("cause", string(c.Cause)).Str("by", c.By).Msg("breaker changed")
		},
	})
	b.evidence.openFor = b.Breaker.OpenFor
	b.trials.SetLimit(budget.Quarter(maxTrials))

	if p.hasChecksLocked() {
		p.setHealthyLocked(b, true) // until a check fails
	}
	return b
}

// Ticket allows one attempt. It must be passed to [Backend.Done].
type Ticket struct {
	// IgnoreFailure keeps a failure from counting, unless no connection could be opened.
	IgnoreFailure bool
	// IsOutlier means that other backends get the same kind of requests and serve all of them. A failure is then
	// this backend's fault, and counts at once.
	IsOutlier bool

	breaker   breaker.Ticket
	request   Request
	successes uint64 // the backend's success count before the attempt
}

// Admit asks the circuit breaker whether a request may be sent. If so, the caller must pass the ticket to
// [Backend.Done].
func (b *Backend) Admit(r Request) (t Ticket, ok bool) {
	if b.Breaker.IsOpen() && b.evidence.mustYieldProbe(r, b.now()) {
		return Ticket{}, false
	}

	t = Ticket{request: r, successes: b.successes.Load()}
	if r.IsUpload {
		t.breaker, ok = b.Breaker.AdmitUpload()
	} else {
		t.breaker, ok = b.Breaker.Admit()
	}
	if !ok {
		b.evidence.addRejection(r, b.now())
	}
	return t, ok
}

// AdmitTrial is the last resort for a request that no backend has admitted. It admits the request if the backend
// accepts connections and has only failed other requests, which may have provoked their own failures.
func (b *Backend) AdmitTrial(r Request) (t Ticket, ok bool) {
	if !b.IsUp() || b.evidence.hasFailed(r, b.now()) {
		return Ticket{}, false
	}

	t = Ticket{request: r, successes: b.successes.Load()}
	t.breaker, ok = b.Breaker.AdmitTrial()
	if !ok {
		return Ticket{}, false
	}
	if t.breaker.IsTrial() {
		err := b.trials.Acquire(r.Client, 1)
		return t, err == nil
	}

	// The breaker is in its slow start. A backend needs that after a restart, but not after provoked failures.
	last := b.lastFailure.Load()
	hasRestarted := last != nil && last.isDial
	return t, !hasRestarted
}

// Done reports the outcome of an attempt to the circuit breaker, and returns how the attempt was counted. took is the
// duration of the whole request so far.
func (b *Backend) Done(t Ticket, r *transport.Result, took time.Duration) breaker.Result {
	now := b.now()

	result := b.classify(t, r, now)
	switch result {
	case breaker.Success:
		b.onSuccess(t, took, now)
	case breaker.Failure:
		result = b.onFailure(t, r, now)
	}

	b.Breaker.Done(t.breaker, result)
	if t.breaker.IsTrial() {
		b.trials.Release(t.request.Client, 1)
	}
	return result
}

func (b *Backend) onSuccess(t Ticket, took time.Duration, now time.Time) {
	busyTime := min(max(2*took, minBusyTime), maxBusyTime)
	b.busyUntil.Store(now.Add(busyTime).UnixNano())
	b.successes.Add(1)

	b.evidence.addSuccess(t.request, now)
}

// onFailure records a failure, and returns how it counts for the breaker.
func (b *Backend) onFailure(t Ticket, r *transport.Result, now time.Time) breaker.Result {
	err := r.Err
	if err == nil {
		err = fmt.Errorf("responded with status %d", r.Status)
	}
	isDial := r.Outcome == transport.DialFailed
	b.recordFailure(err, isDial)

	if isDial {
		return breaker.Failure
	}
	if t.IgnoreFailure {
		return breaker.Neutral
	}

	result := b.evidence.addFailure(t.request, now)
	if t.IsOutlier {
		return breaker.Failure
	}
	return result
}

// IsUp reports whether the backend passes its health checks, and accepted the connection for this node's latest
// attempt. Clients can influence neither. It returns false before the first attempt.
func (b *Backend) IsUp() bool {
	if !b.IsHealthy() {
		return false
	}

	last := b.lastFailure.Load()
	if last == nil {
		return b.successes.Load() > 0
	}
	return !last.isDial || b.successes.Load() > last.successes
}

// ServesAll reports whether the backend has recently served a request, and has failed none in that time.
func (b *Backend) ServesAll() bool {
	now := b.now()
	if last := b.lastFailure.Load(); last != nil && now.Sub(last.at) < successTTL {
		return false
	}
	return b.evidence.isServing(now)
}

// classify decides what an attempt says about the backend.
func (b *Backend) classify(t Ticket, r *transport.Result, now time.Time) breaker.Result {
	if r.Inconclusive {
		return breaker.Neutral
	}

	switch r.Outcome {
	case transport.Answered:
		return b.classifyResponse(r, now)

	case transport.DialFailed:
		// One client can use up this machine's file descriptors or ports, which is not the backend's fault. But if
		// there has never been a connection, EADDRNOTAVAIL can also mean that the address is unreachable.
		isOutOfFiles := errors.Is(r.Err, syscall.EMFILE) || errors.Is(r.Err, syscall.ENFILE)
		isOutOfPorts := errors.Is(r.Err, syscall.EADDRNOTAVAIL) && b.wasConnected.Load()
		return failureUnless(isOutOfFiles || isOutOfPorts)

	case transport.TimedOut:
		// If other requests have succeeded in the meantime, only this one is slow.
		othersSucceeded := b.successes.Load() > t.successes
		return failureUnless(othersSucceeded)

	case transport.FailedBeforeWrite, transport.FailedBeforeResponse:
		return failureUnless(r.StaleConn)

	case transport.Malformed:
		return breaker.Failure
	}
	return breaker.Neutral
}

// classifyResponse decides what the status of a response says about the backend.
func (b *Backend) classifyResponse(r *transport.Result, now time.Time) breaker.Result {
	switch r.Status {
	case fasthttp.StatusBadGateway, fasthttp.StatusGatewayTimeout:
		return breaker.Failure

	case fasthttp.StatusServiceUnavailable:
		others := b.Conns.InUse()
		if r.Body != nil {
			others-- // a streamed response still holds its own connection
		}

		// A backend that is working on other requests, and has recently completed one, is only shedding load. An open
		// breaker would keep it idle.
		isSheddingLoad := others > 0 && now.UnixNano() < b.busyUntil.Load()
		return failureUnless(isSheddingLoad)
	}
	return breaker.Success
}

func failureUnless(isExcused bool) breaker.Result {
	if isExcused {
		return breaker.Neutral
	}
	return breaker.Failure
}
