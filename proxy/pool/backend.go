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

// A success shows that a backend works for twice the time that it has taken, within these bounds.
const (
	minBusyTime = 250 * time.Millisecond
	maxBusyTime = 30 * time.Second
)

// Backend is one IP address of a pool. It is safe for concurrent use.
type Backend struct {
	// Addr is the ip:port, or behind a proxy the host:port. Name is the label "backend" in logs and metrics: the name
	// of the pool, and Addr.
	Addr, Name string
	// ID is a hash of the address that is the same on all nodes.
	ID      uint64
	Breaker *breaker.Breaker
	Conns   *ConnLimiter

	now          func() time.Time
	evidence     evidence
	trials       budget.Budget // in progress
	successes    atomic.Uint64 // attempts that have succeeded
	busyUntil    atomic.Int64  // Unix time in nanoseconds until which the last success shows that the backend works
	wasConnected atomic.Bool   // a connection has been opened
	lastFailure  atomic.Pointer[failure]
	requests     atomic.Uint64 // attempts that were sent
	micros       atomic.Uint64 // the sum of their durations

	hasPassed      atomic.Bool  // a health check has succeeded
	unhealthy      atomic.Bool  // the result of health checks
	healthyAgainAt atomic.Int64 // Unix time in nanoseconds; 0: it was never unhealthy
	checkStreak    int          // consecutive checks that contradict unhealthy; guarded by Pool.mu
	lastResolved   time.Time    // when DNS last returned the address; guarded by Pool.mu
}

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
	for s := range transitions {
		transitions[s] = env.metrics.transitions.WithLabelValues(b.Name, breaker.State(s).String())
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
	if p.stopChecks != nil {
		p.setHealthyLocked(b, true) // until a check fails
	}
	return b
}

// Ticket allows one attempt. It must be passed to [Backend.Done].
type Ticket struct {
	// IgnoreFailure keeps a failure from counting, unless no connection could be opened.
	IgnoreFailure bool
	// IsOutlier means that other backends get the same kind of requests and serve all of them. Then a failure is the
	// fault of this backend, and counts at once.
	IsOutlier bool

	breaker   breaker.Ticket
	request   Request
	successes uint64 // the backend's success count before the attempt
}

// Admit asks the circuit breaker whether a request may be sent.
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

// AdmitTrial is the last resort for a request that no backend has admitted. It admits the request if the backend accepts
// connections and has only failed other requests, which may have provoked their failures.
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
		return t, b.trials.Acquire(r.Client, 1) == nil
	}

	// The breaker is in its slow start. A backend needs that after a restart, but not after provoked failures.
	last := b.lastFailure.Load()
	hasRestarted := last != nil && last.isDial
	return t, !hasRestarted
}

// Done tells the circuit breaker how an attempt has ended, and returns how the attempt was counted. took is the duration
// of the whole request so far.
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

// IsUp reports whether the backend passes its health checks, and has accepted a connection for the latest attempt of this
// node. Clients can influence neither. It is false before the first attempt.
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
	failureUnless := func(isExcused bool) breaker.Result {
		if isExcused {
			return breaker.Neutral
		}
		return breaker.Failure
	}
	if r.Inconclusive {
		return breaker.Neutral
	}
	switch r.Outcome {
	case transport.Answered:
		switch r.Status {
		case fasthttp.StatusBadGateway, fasthttp.StatusGatewayTimeout:
			return breaker.Failure
		case fasthttp.StatusServiceUnavailable:
			// A backend that works on other requests, and has recently completed one, is only shedding load. An open
			// breaker would keep it idle.
			others := b.Conns.InUse()
			if r.Body != nil {
				others--
			}
			return failureUnless(others > 0 && now.UnixNano() < b.busyUntil.Load())
		}
		return breaker.Success
	case transport.DialFailed:
		// One client can use up the file descriptors or ports of this computer. But if there was never a connection, a
		// missing port can also mean that the address cannot be reached.
		return failureUnless(errors.Is(r.Err, syscall.EMFILE) || errors.Is(r.Err, syscall.ENFILE) ||
			(errors.Is(r.Err, syscall.EADDRNOTAVAIL) && b.wasConnected.Load()))
	case transport.TimedOut:
		return failureUnless(b.successes.Load() > t.successes) // only this request takes long
	case transport.FailedBeforeWrite, transport.FailedBeforeResponse:
		return failureUnless(r.StaleConn)
	case transport.Malformed:
		return breaker.Failure
	}
	return breaker.Neutral
}
