package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

const (
	// maxIdle is below the keep-alive timeout of common servers, which is often 5 s. So the gateway
	// closes idle connections first, and no request is sent on a connection that the server is
	// closing.
	maxIdle = 4 * time.Second

	// A success shows that a backend works for twice the time that it has taken, within these bounds.
	minBusyTime = 250 * time.Millisecond
	maxBusyTime = 30 * time.Second
)

// backend is one address of an upstream.
type backend struct {
	pool    *backendPool
	addr    string                       // ip:port
	name    string                       // in logs and metrics: the upstream and addr
	client  *fasthttp.HostClient         // for HTTP/1.1
	http2   atomic.Pointer[[]*http2Conn] // replaced, never modified
	breaker *breaker.Breaker
	// conns limits concurrent connections.
	conns connLimiter
	// clients keeps one client from opening the breaker.
	clients clientResults
	// id is the input for Balance hash.
	id uint64
	// unhealthy is the result of active health checks. checkStreak counts consecutive checks that
	// contradict it, and is guarded by pool.mu.
	unhealthy      atomic.Bool
	checkStreak    int
	healthyAgainAt atomic.Int64 // Unix time in nanoseconds; 0: it was never unhealthy
	busyUntil      atomic.Int64 // Unix time in nanoseconds; see isSheddingLoad
	wasConnected   atomic.Bool  // a connection has been opened
	// lastResolved is when DNS last returned the address. It is guarded by pool.mu.
	lastResolved time.Time
}

func newBackend(p *backendPool, ip netip.Addr) *backend {
	b := &backend{pool: p, addr: netip.AddrPortFrom(ip, p.key.port).String()}
	b.name = p.name
	if _, err := netip.ParseAddr(p.key.host); err != nil {
		b.name += "/" + b.addr
	}
	b.http2.Store(new([]*http2Conn))
	b.id = xxhash.Sum64String(p.key.namePrefix() + b.addr)
	b.conns.clients = budget.New("connections.max_per_client", budget.Limit{}, p.backends.options.Registerer)
	b.conns.resize(p.settings.connections)
	// Only the connection pool of the client is used. dial performs the TLS handshake itself, so
	// that the request deadline applies to it.
	b.client = &fasthttp.HostClient{
		Addr:                b.addr,
		DialTimeout:         b.dial,
		MaxConns:            math.MaxInt32, // limited by conns
		MaxIdleConnDuration: p.backends.options.maxIdle,
		ConnPoolStrategy:    fasthttp.LIFO,
	}
	b.breaker = p.newBreaker(b.name)
	if p.stopChecks != nil {
		b.setHealthy(true) // until a check fails
	}
	return b
}

// newBreaker creates the breaker of a backend. Its transitions are logged and counted.
func (p *backendPool) newBreaker(backend string) *breaker.Breaker {
	state := p.backends.metrics.state.WithLabelValues(backend) // 0 is closed; an existing breaker updates it on the next transition
	var transitions [breaker.Open + 1]prometheus.Counter
	for s := range transitions {
		transitions[s] = p.backends.metrics.transitions.WithLabelValues(backend, breaker.State(s).String())
	}
	return p.backends.breakers.Add(breaker.Backend{
		Name: backend, Upstream: p.name, Config: p.settings.breaker,
		Notify: func(c breaker.Change) {
			state.Set(float64(c.To))
			transitions[c.To].Inc()
			p.backends.options.Log.Warn().Str("backend", backend).Stringer("was", c.From).Stringer("state", c.To).
				Str("cause", string(c.Cause)).Str("by", c.By).Msg("breaker changed")
		},
	})
}

// dial opens a connection. remaining is the time left for the request, or 0 if unknown.
func (b *backend) dial(addr string, remaining time.Duration) (net.Conn, error) {
	if b.pool.tlsErr != nil {
		return nil, b.pool.tlsErr
	}
	timeout := b.pool.backends.options.dialTimeout
	if remaining > 0 {
		timeout = min(timeout, remaining)
	}
	ctx, cancel := context.WithTimeout(b.pool.backends.ctx, timeout)
	defer cancel()
	raw, err := b.pool.backends.options.Dial(ctx, "tcp", addr)
	if err != nil {
		b.pool.checkFamily()
		return nil, fmt.Errorf("cannot connect to %s: %w", addr, err)
	}
	b.wasConnected.Store(true)
	if !b.pool.key.tls {
		return newConn(rawsock.Wrap(raw), raw), nil
	}
	tlsConn := tls.Client(rawsock.Wrap(raw), b.pool.tlsConfig)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, fmt.Errorf("TLS handshake with %s failed: %w", addr, err)
	}
	if b.pool.key.http2 && tlsConn.ConnectionState().NegotiatedProtocol != protocolHTTP2 {
		_ = raw.Close()
		return nil, fmt.Errorf("%s does not support HTTP/2", addr)
	}
	return newConn(tlsConn, raw), nil
}

// isSheddingLoad reports whether a 503 only means that the backend is full: it is working on other requests of this node, and
// has recently completed one. An open breaker would keep it idle.
func (b *backend) isSheddingLoad(r attemptResult, now time.Time) bool {
	others := b.conns.inUse.Load()
	if r.connInUse {
		others--
	}
	return r.status == fasthttp.StatusServiceUnavailable && others > 0 && now.UnixNano() < b.busyUntil.Load()
}

// noteSuccess is called when the backend has completed a request.
func (b *backend) noteSuccess(now time.Time, took time.Duration) {
	b.busyUntil.Store(now.Add(min(max(2*took, minBusyTime), maxBusyTime)).UnixNano())
}

// isInUse reports whether the address is still one of the upstream.
func (b *backend) isInUse() bool { return slices.Contains(*b.pool.current.Load(), b) }

// isLocalError reports whether an error of dial only means that this computer has no free file descriptor or port. One client
// can cause that. If there was never a connection, a missing port can also mean that the address cannot be reached.
func (b *backend) isLocalError(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.EADDRNOTAVAIL) && b.wasConnected.Load()
}

// close closes idle connections and releases the breaker. Attempts in flight still finish.
func (b *backend) close() {
	b.client.CloseIdleConnections()
	b.closeHTTP2()
	if b.breaker.Release() {
		b.pool.backends.metrics.deleteBackend(b.name)
	}
}
