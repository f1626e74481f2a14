package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/internal/lag"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// lagOf plays a node that always lags this much.
func lagOf(d time.Duration) lag.Func {
	return func(time.Duration) time.Duration { return d }
}

// neverConnect is an address that does not respond to a connection attempt.
func neverConnect(ctx context.Context, _, _ string) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// neverWrite is a server that accepts a connection, and then only reads.
func neverWrite(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, server) }()
	return client, nil
}

// A node that is short of CPU must not take a healthy backend away from its users, nor from the other nodes. But it
// must still find a dead one.
func TestTimeoutCountsUnlessTheLagExplainsIt(t *testing.T) {
	t.Parallel()
	const (
		connectTimeout = 2 * time.Second
		timeout        = 8 * time.Second
	)
	hanging := newFakeNetwork()
	hanging.setStatus(backendA, neverResponds)

	tests := []struct {
		name   string
		scheme string
		dial   dns.DialFunc
		lag    time.Duration

		wantErr    error
		wantText   string
		wantOpen   bool
		wantHealth pool.Health
	}{
		{
			name:       "connecting times out with a lag of a quarter of the connect timeout",
			scheme:     "http",
			dial:       neverConnect,
			lag:        connectTimeout / 4,
			wantErr:    ErrOverloaded,
			wantText:   "connections.connect_timeout_ms is 2000",
			wantHealth: pool.Unknown,
		},
		{
			name:       "connecting times out with less lag",
			scheme:     "http",
			dial:       neverConnect,
			lag:        connectTimeout / 5,
			wantErr:    ErrUpstream,
			wantOpen:   true,
			wantHealth: pool.Unreachable,
		},
		{
			name:       "the TLS handshake times out",
			scheme:     "https",
			dial:       neverWrite,
			lag:        connectTimeout / 4,
			wantErr:    ErrOverloaded,
			wantHealth: pool.Unknown,
		},
		{
			name:       "the start of HTTP2 times out",
			scheme:     "h2c",
			dial:       neverWrite,
			lag:        connectTimeout / 4,
			wantErr:    ErrOverloaded,
			wantHealth: pool.Unknown,
		},
		{
			name:       "the response times out with a lag of a quarter of timeout_ms",
			scheme:     "http",
			dial:       hanging.dial,
			lag:        timeout / 4,
			wantErr:    ErrTimeout,
			wantText:   "timeout_ms is 8000, but the node is short of CPU",
			wantHealth: pool.Unknown,
		},
		{
			name:       "the response times out with less lag",
			scheme:     "http",
			dial:       hanging.dial,
			lag:        timeout / 5,
			wantErr:    ErrTimeout,
			wantOpen:   true,
			wantHealth: pool.Unknown,
		},
		{
			name:       "a refused connection counts with any lag",
			scheme:     "http",
			dial:       newFakeNetwork().dial,
			lag:        time.Minute,
			wantErr:    ErrUpstream,
			wantOpen:   true,
			wantHealth: pool.Unreachable,
		},
		{
			name:       "a 502 counts with any lag",
			scheme:     "http",
			dial:       newMemoryUpstream(always(statusResponse(502))).dial,
			lag:        time.Minute,
			wantOpen:   true,
			wantHealth: pool.Unknown,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newProxy(pool.Options{
					Dial:    test.dial,
					Lag:     lagOf(test.lag),
					Self:    "a",
					Members: func() []string { return []string{"a", "b"} },
				})
				defer closeAndWait(proxy)
				var hasGossiped atomic.Bool
				proxy.SetBroadcast(func([]byte) { hasGossiped.Store(true) })

				config := configFor(test.scheme+"://"+backendA, withBreakerFailures(1))
				config.TimeoutMS = int(timeout.Milliseconds())
				config.Connections.ConnectTimeoutMS = int(connectTimeout.Milliseconds())
				route := addRoute(proxy, config)

				start := time.Now()
				_, err := tryGet(t, route, "/")
				took := time.Since(start)
				synctest.Wait()

				if !errors.Is(err, test.wantErr) || (err != nil && !strings.Contains(err.Error(), test.wantText)) {
					t.Errorf("got the error %v, want %v with %q", err, test.wantErr, test.wantText)
				}
				if took > timeout {
					t.Errorf("the request took %s, want at most timeout_ms, %s", took, timeout)
				}
				if got := route.IsOpen(); got != test.wantOpen {
					t.Errorf("the breaker is open: got %t, want %t", got, test.wantOpen)
				}
				if got := hasGossiped.Load(); got != test.wantOpen {
					t.Errorf("the other nodes were told: got %t, want %t", got, test.wantOpen)
				}
				if got := proxy.Statuses()[0].Health; got != test.wantHealth {
					t.Errorf("the backend is %s, want %s", got, test.wantHealth)
				}
			})
		})
	}
}

func TestHealthCheckCountsUnlessTheLagExplainsItsTimeout(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		status     int
		lag        time.Duration
		wantHealth pool.Health
	}{
		{name: "a timeout with much lag", status: neverResponds, lag: time.Second, wantHealth: pool.Healthy},
		{name: "a timeout with less lag", status: neverResponds, lag: time.Second / 2, wantHealth: pool.Unhealthy},
		{name: "a refused connection", status: refusesConnections, lag: time.Minute, wantHealth: pool.Unhealthy},
		{name: "a 500", status: 500, lag: time.Minute, wantHealth: pool.Unhealthy},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := newFakeNetwork(backendA)
				proxy := newProxy(pool.Options{Dial: network.dial, Lag: lagOf(test.lag)})
				defer closeAndWait(proxy)
				check := pool.HealthCheckConfig{Path: "/health", IntervalMS: 5000, TimeoutMS: 4000}
				activate(proxy, newRoute(proxy, "http://"+backendA, withHealthCheck(check)))
				synctest.Wait() // for the first check

				network.setStatus(backendA, test.status)
				synctest.Sleep(time.Minute)

				if got := proxy.Statuses()[0].Health; got != test.wantHealth {
					t.Errorf("the backend is %s, want %s", got, test.wantHealth)
				}
			})
		})
	}
}

func TestLookupTimeoutCountsUnlessTheLagExplainsIt(t *testing.T) {
	t.Parallel()
	timedOut := &net.DNSError{Err: "i/o timeout", IsTimeout: true}

	tests := []struct {
		name           string
		err            error
		lag            time.Duration
		wantUnresolved bool
	}{
		{name: "a timeout with much lag", err: timedOut, lag: time.Minute},
		{name: "a timeout with a CPU quota", err: timedOut, lag: 100 * time.Millisecond, wantUnresolved: true},
		{name: "another error", err: &net.DNSError{Err: "server misbehaving"}, lag: time.Minute, wantUnresolved: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				resolver := newFakeDNS("192.0.2.1")
				proxy := newProxy(pool.Options{Resolve: resolver.resolve, Lag: lagOf(test.lag)})
				defer closeAndWait(proxy)
				route := newRoute(proxy, "http://users")
				synctest.Wait() // for DNS

				resolver.failWith(test.err)
				synctest.Sleep(dns.RefreshInterval)

				isUnresolved := func(s pool.BackendStatus) bool { return s.Health == pool.Unresolved }
				if got := slices.ContainsFunc(proxy.Statuses(), isUnresolved); got != test.wantUnresolved {
					t.Errorf("the upstream is unresolved: got %t, want %t", got, test.wantUnresolved)
				}
				checkBackends(t, route, backendA)
			})
		})
	}
}

func TestAddressFamilyChangesUnlessTheLagExplainsTheTimeout(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		dialIPv4    dns.DialFunc
		lag         time.Duration
		wantBackend string
	}{
		{name: "a timeout with much lag", dialIPv4: neverConnect, lag: time.Second, wantBackend: loopback4},
		{name: "a timeout without lag", dialIPv4: neverConnect, wantBackend: loopback6},
		{name: "a refusal with much lag", dialIPv4: newFakeNetwork().dial, lag: time.Second, wantBackend: loopback6},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
					if addr == loopback4 {
						return test.dialIPv4(ctx, network, addr)
					}
					return newFakeNetwork(loopback6).dial(ctx, network, addr)
				}
				resolver := newFakeDNS("127.0.0.1", "::1")
				proxy := newProxy(pool.Options{Dial: dial, Resolve: resolver.resolve, Lag: lagOf(test.lag)})
				defer closeAndWait(proxy)
				route := newRoute(proxy, "http://localhost")

				_, _ = tryGet(t, route, "/") // fails over IPv4, which starts the check of both families

				checkBackends(t, route, test.wantBackend)
			})
		})
	}
}
