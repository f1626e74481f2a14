package proxy

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/pipes"
)

// service is an address that selects a pod for each new connection, as a Kubernetes Service does.
type service struct {
	*testing.T

	proxy *Proxy
	url   string
	route *Forwarder
	delay time.Duration // of the first bytes from a pod

	mu       sync.Mutex
	next     *pod // gets the new connections
	dialedAt []time.Time
}

// pod is a server behind a service.
type pod struct {
	*pipes.Listener

	handler  atomic.Pointer[http.HandlerFunc]
	requests atomic.Int32
	open     atomic.Int32 // connections
}

// withService runs a test in virtual time, with HTTP/1.1 and with HTTP/2. The route has the defaults: a connection gets
// requests for up to a minute, or up to a second once one has failed on it, and is closed if it is idle for 1.5 s.
func withService(t *testing.T, test func(*service)) {
	t.Helper()
	for _, scheme := range []string{"http", "h2c"} {
		t.Run(scheme, func(t *testing.T) { runService(t, scheme, test) })
	}
}

// runService is like withService, for one scheme. At first, the service has no pod.
func runService(t *testing.T, scheme string, test func(*service)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &service{T: t, url: scheme + "://192.0.2.1"}
		s.proxy = newProxy(pool.Options{Dial: s.dial})
		t.Cleanup(func() { closeAndWait(s.proxy) })

		s.configure()
		test(s)
	})
}

// configure loads a configuration that has the defaults, apart from the changes.
func (s *service) configure(changes ...func(*UpstreamConfig)) {
	config := DefaultUpstreamConfig()
	config.URL = s.url
	for _, change := range changes {
		change(&config)
	}

	s.route = s.proxy.Forwarder("", config)
	s.proxy.Retain([]*Forwarder{s.route})
}

// switchToNewPod starts a pod, which gets all new connections from now on.
func (s *service) switchToNewPod(handler http.HandlerFunc) *pod {
	p := &pod{Listener: pipes.Listen()}
	p.setHandler(handler)

	server := &http.Server{
		Protocols: new(http.Protocols),
		HTTP2:     &http.HTTP2Config{SendPingTimeout: 100 * time.Millisecond}, // so a pod that hangs is not silent
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			p.requests.Add(1)
			(*p.handler.Load())(w, r)
		}),
		ConnState: func(_ net.Conn, state http.ConnState) {
			switch state {
			case http.StateNew:
				p.open.Add(1)
			case http.StateClosed, http.StateHijacked:
				p.open.Add(-1)
			}
		},
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() { _ = server.Serve(p) }()
	s.Cleanup(func() { _ = server.Close() })

	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = p
	return p
}

func (p *pod) setHandler(handler http.HandlerFunc) { p.handler.Store(&handler) }

// dial connects to the newest pod.
func (s *service) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	s.mu.Lock()
	target := s.next
	s.dialedAt = append(s.dialedAt, time.Now())
	s.mu.Unlock()

	conn, err := target.Dial(ctx, network, addr)
	return &delayedConn{Conn: conn, delay: s.delay}, err
}

// delayedConn waits before its first read.
type delayedConn struct {
	net.Conn

	delay time.Duration
}

func (c *delayedConn) Read(p []byte) (int, error) {
	time.Sleep(c.delay)
	c.delay = 0
	return c.Conn.Read(p)
}

// handshakes returns how many connections the gateway has opened so far.
func (s *service) handshakes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.dialedAt)
}

// isServed sends a request of the client with this number, and reports whether it gets a complete, successful response.
func (s *service) isServed(ctx context.Context, client int) bool {
	exchange := newExchange(s, get("/"))
	exchange.Client.LimitAddr = netip.AddrFrom4([4]byte{10, 0, byte(client >> 8), byte(client)})

	result, err := s.route.Forward(ctx, exchange)
	if err != nil {
		return false
	}

	err = exchange.Response.BodyWriteTo(io.Discard)
	return err == nil && result.Status == http.StatusOK && len(exchange.Response.Header.Peek("Grpc-Status")) == 0
}

// sendRequests sends n requests one after the other, with a pause before each. It returns how many have failed.
func (s *service) sendRequests(n int, pause time.Duration) (failed int) {
	for client := range n {
		time.Sleep(pause)
		if !s.isServed(s.Context(), client) {
			failed++
		}
	}
	return failed
}

func healthyPod(http.ResponseWriter, *http.Request) {}

func unavailablePod(w http.ResponseWriter, _ *http.Request) {
	w.WriteHeader(http.StatusServiceUnavailable)
}

func hangingPod(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

// sheddingPod returns a handler that refuses half of the requests at random. They must not overlap.
func sheddingPod(shed *atomic.Int32) http.HandlerFunc {
	random := rand.New(rand.NewPCG(1, 2))
	return func(w http.ResponseWriter, r *http.Request) {
		if random.IntN(2) == 0 {
			shed.Add(1)
			unavailablePod(w, r)
		}
	}
}

// A pooled connection would stay with a broken pod for a minute. A failure shortens its lifetime to one second.
func TestBrokenPodIsLeft(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		broken := s.switchToNewPod(healthyPod) // it works for the first 5 s
		s.sendRequests(50, 100*time.Millisecond)

		// The pod fails for 5 s, until the service replaces it.
		broken.setHandler(unavailablePod)
		s.sendRequests(50, 100*time.Millisecond)
		s.switchToNewPod(healthyPod)
		time.Sleep(time.Second)

		// 150 s of requests. Their pauses are too short for the idle timeout to close a connection to the old pod.
		if failed := s.sendRequests(1500, 100*time.Millisecond); failed > 0 {
			s.Errorf("%d requests have failed after the pod has left", failed)
		}
	})
}

// If each failure ended its connection at once, the handshakes would add to the load of an overloaded pod.
func TestOverloadedPodGetsFewHandshakes(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		retries       int
		maxHandshakes int
	}{
		// The test takes one second, which is how long a connection lives after a failure. So one may be replaced.
		{name: "without retries", maxHandshakes: 2},
		// A failed retry does end its connection. The retry budget allows about 30 retries (10, and a fifth of the 100
		// requests), and half of them are shed. That makes about 15, and the rest is slack.
		{name: "with retries", retries: 3, maxHandshakes: 20},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withService(t, func(s *service) {
				s.configure(withRetries(test.retries), func(c *UpstreamConfig) { c.Retry.BackoffMS = 1 })
				var shed atomic.Int32
				s.switchToNewPod(sheddingPod(&shed))

				s.sendRequests(100, 10*time.Millisecond)

				if got := shed.Load(); got < 40 { // 50 of 100 at random, less some slack
					s.Errorf("%d requests were shed, want about half of them", got)
				}
				if got := s.handshakes(); got > test.maxHandshakes {
					s.Errorf("got %d handshakes, want at most %d", got, test.maxHandshakes)
				}
			})
		})
	}
}

// The first try and the first retry share a connection to the broken pod. The second retry must get a new one.
func TestFailedRetryEndsEvenANewConnection(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		s.configure(withRetries(2))
		s.switchToNewPod(func(w http.ResponseWriter, r *http.Request) {
			s.switchToNewPod(healthyPod) // for all further connections
			unavailablePod(w, r)
		})

		if !s.isServed(s.Context(), 0) {
			s.Error("all tries went to the broken pod")
		}
	})
}

// The status of such a response is 200, but its connection must still be replaced.
func TestPodThatFailsAfterTheResponseHeaderIsLeft(t *testing.T) {
	t.Parallel()
	f := func(name, scheme string, fail http.HandlerFunc) {
		t.Run(name+", "+scheme, func(t *testing.T) {
			runService(t, scheme, func(s *service) {
				s.configure(withBodyIdleTimeout(500 * time.Millisecond))
				s.switchToNewPod(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Content-Type", "application/grpc") // so that a gRPC status counts
					_ = http.NewResponseController(w).Flush()
					time.Sleep(time.Millisecond) // so that the gateway has the header first
					fail(w, r)
				})
				if s.isServed(s.Context(), 0) {
					s.Fatal("the broken pod has served a request")
				}

				s.switchToNewPod(healthyPod)

				// A pause of 1 s ends the lifetime of a failed connection, but is less than the idle timeout of 1.5 s.
				if failed := s.sendRequests(3, time.Second); failed > 0 {
					s.Errorf("%d requests have failed after the pod has left", failed)
				}
			})
		})
	}

	for _, scheme := range []string{"http", "h2c"} {
		f("a stall", scheme, hangingPod)
		f("an abort", scheme, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	}
	f("the gRPC status UNAVAILABLE", "h2c", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "14")
	})
}

// A pod hangs and is replaced, but the gateway still has a connection to it. Whatever ends the first request that hangs
// there, later requests must get a new connection. Such a failure shortens the lifetime of the connection to a second,
// which has long passed, so the next request after it is served. Over HTTP/2, a cancellation counts as a failure if the
// client has waited for a second, or for half of its deadline.
func TestHangingPodIsLeft(t *testing.T) {
	t.Parallel()
	const never = time.Hour
	tests := []struct {
		name         string
		timeoutMS    int
		deadline     time.Duration // of each client, as in grpc-timeout
		disconnectAt time.Duration // how long each client waits

		wantServedFrom time.Duration // requests that begin this long after the switch must succeed
	}{
		{
			name:           "timeout_ms expires",
			timeoutMS:      500,
			deadline:       never,
			disconnectAt:   never,
			wantServedFrom: time.Second,
		},
		{
			name:           "the deadline of the client expires",
			timeoutMS:      120_000,
			deadline:       200 * time.Millisecond,
			disconnectAt:   never,
			wantServedFrom: time.Second,
		},
		{
			name:           "clients cancel just before their deadline",
			timeoutMS:      120_000,
			deadline:       200 * time.Millisecond,
			disconnectAt:   200*time.Millisecond - time.Nanosecond,
			wantServedFrom: time.Second,
		},
		{
			name:           "clients give up",
			timeoutMS:      120_000,
			deadline:       never,
			disconnectAt:   2 * time.Second,
			wantServedFrom: 3 * time.Second, // the first client gives up after 2 s, and this is the next one
		},
		{
			name:           "clients wait, so only the age of the connection helps",
			timeoutMS:      120_000,
			deadline:       never,
			disconnectAt:   never,
			wantServedFrom: transport.MaxConnAge,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withService(t, func(s *service) {
				s.configure(withTimeoutMS(test.timeoutMS))
				old := s.switchToNewPod(healthyPod)
				s.sendRequests(50, 100*time.Millisecond)

				old.setHandler(hangingPod)
				s.switchToNewPod(healthyPod)

				// Each second, another client sends a request. 100 s are well beyond the minute of MaxConnAge.
				var clients sync.WaitGroup
				for client := range 100 {
					at := time.Duration(client) * time.Second
					clients.Go(func() {
						time.Sleep(at)
						ctx, cancel := context.WithTimeout(s.Context(), test.deadline)
						disconnect := time.AfterFunc(test.disconnectAt, cancel)
						defer disconnect.Stop()

						isServed := s.isServed(ctx, client)
						if at >= test.wantServedFrom && !isServed {
							s.Errorf("a request after %v has failed", at)
						}
					})
				}
				clients.Wait()
			})
		})
	}
}

// Type-ahead clients cancel most of their requests, and the readers of event streams all of them.
func TestCanceledRequestsKeepTheHTTP2Connection(t *testing.T) {
	t.Parallel()
	for name, handler := range map[string]http.HandlerFunc{
		"before the header": hangingPod,
		"after the header": func(w http.ResponseWriter, r *http.Request) {
			_ = http.NewResponseController(w).Flush()
			hangingPod(w, r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, "h2c", func(s *service) {
				s.switchToNewPod(handler)

				// One client after the other sends a request, and cancels it after 300 ms. From minAbandonedWait, which
				// is 1 s, that would count as a failure, and shorten the lifetime of the connection to a second.
				for client := range 20 {
					ctx, cancel := context.WithCancel(s.Context())
					time.AfterFunc(300*time.Millisecond, cancel)
					_ = s.isServed(ctx, client)
				}

				if got := s.handshakes(); got != 1 {
					s.Errorf("got %d handshakes, want 1", got)
				}
			})
		})
	}
}

// A connection gets requests for at most a minute, even if its pod works. A longer stream on it is not cut off.
func TestRequestsMoveWithinAMinute(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		const streamSeconds = 100 // it has one byte a second
		old := s.switchToNewPod(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/stream" {
				return
			}
			for range streamSeconds {
				_, _ = io.WriteString(w, ".")
				_ = http.NewResponseController(w).Flush()
				time.Sleep(time.Second)
			}
		})

		// The old pod gets a stream and an ordinary request.
		stream := newExchange(s, get("/stream"))
		forward(s.T, s.route, stream)
		var received strings.Builder
		var reader sync.WaitGroup
		reader.Go(func() { _ = stream.Response.BodyWriteTo(&received) })
		failed := s.sendRequests(1, 0)

		// Two minutes of requests follow the switch. Their pauses are shorter than the idle timeout of 1.5 s.
		s.switchToNewPod(healthyPod)
		failed += s.sendRequests(60, time.Second)
		afterAMinute := old.requests.Load()
		failed += s.sendRequests(60, time.Second)
		reader.Wait()

		if failed > 0 {
			s.Errorf("%d requests have failed", failed)
		}
		if late := old.requests.Load() - afterAMinute; late > 0 {
			s.Errorf("%d requests have reached the old pod after a minute", late)
		}
		if received.Len() != streamSeconds {
			s.Errorf("the stream has %d bytes, want %d", received.Len(), streamSeconds)
		}
		if n := old.open.Load(); n != 0 {
			s.Errorf("the old pod still has %d connections", n)
		}
	})
}

// Each connection lives for a random time from 45 to 60 s, so that an upstream does not get all handshakes at once.
func TestConnectionsDoNotEndTogether(t *testing.T) {
	t.Parallel()
	runService(t, "http", func(s *service) {
		s.switchToNewPod(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) })

		// 100 clients begin together, and each keeps a connection busy for 70 s, which is more than one lifetime and
		// less than two.
		const conns = 100
		var clients sync.WaitGroup
		for client := range conns {
			clients.Go(func() {
				for range 70 {
					_ = s.isServed(s.Context(), client)
				}
			})
		}
		clients.Wait()

		if got := s.handshakes(); got != 2*conns {
			s.Fatalf("got %d handshakes, want each of %d connections to be replaced once", got, conns)
		}
		reconnects := map[int64]int{} // by second
		for _, at := range s.dialedAt[conns:] {
			reconnects[at.Unix()]++
		}
		if len(reconnects) < 10 { // of about 15; the rest is slack for chance
			s.Errorf("got the reconnects %v, want them in at least ten different seconds", reconnects)
		}
	})
}

// withConnIdleTimeout sets connections.idle_timeout_ms, which is how long an unused connection stays in the pool.
func withConnIdleTimeout(ms int) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) {
		c.Connections = &pool.ConnectionsConfig{}
		c.Connections.SetDefaults()
		c.Connections.IdleTimeoutMS = ms
	}
}

func TestConnectionIsReusedOnlyWithinItsIdleTimeout(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		pod := s.switchToNewPod(healthyPod)

		// checkReuse sends three requests with pauses between them. The last two either reuse a connection, or both
		// need a handshake.
		const reused, notReused = 0, 2
		checkReuse := func(pause time.Duration, wantHandshakes int) {
			s.Helper()
			failed := s.sendRequests(1, 0)
			before := s.handshakes()
			failed += s.sendRequests(2, pause)
			if got := s.handshakes() - before; got != wantHandshakes || failed > 0 {
				s.Errorf("with pauses of %v, got %d handshakes and %d failures, want %d and none",
					pause, got, failed, wantHandshakes)
			}
		}

		// The default is 1.5 s, which is well before gunicorn closes a connection, after 2 s.
		checkReuse(1400*time.Millisecond, reused)
		checkReuse(1600*time.Millisecond, notReused)

		// Each reload applies at once, although there is an idle connection.
		s.configure(withConnIdleTimeout(30_000))
		checkReuse(20*time.Second, reused)

		// With 0, no connection is kept at all.
		s.configure(withConnIdleTimeout(0))
		checkReuse(0, notReused)
		synctest.Wait()
		if n := pod.open.Load(); n != 0 {
			s.Errorf("%d connections are still open", n)
		}
	})
}

// A new connection that still waits for the first bytes of its server must not be closed as idle.
func TestIdleTimeoutCanBeShorterThanARoundTrip(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		s.switchToNewPod(healthyPod)
		s.delay = 100 * time.Millisecond

		for _, ms := range []int{0, 10} {
			s.configure(withConnIdleTimeout(ms))
			if failed := s.sendRequests(3, time.Second); failed > 0 {
				s.Errorf("%d requests have failed with an idle timeout of %d ms", failed, ms)
			}
		}
	})
}

func TestIdleTimeoutOfZeroSendsConnectionClose(t *testing.T) {
	t.Parallel()
	closing := startUpstream(t, always("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"))
	pooling := startUpstream(t, always(okResponse))

	// The first route sets the idle timeout of its upstream. The second route inherits it for that upstream only.
	proxy := newTestProxy(t, pool.Options{})
	direct := proxy.Forwarder("direct", configFor(closing.url, withConnIdleTimeout(0)))
	failover := proxy.Forwarder("failover", configFor("",
		withUpstreams(WeightedURL{URL: closing.url}, WeightedURL{URL: pooling.url, Backup: true}),
		withRetries(1),
		func(c *UpstreamConfig) { c.Connections = nil }, // omits the section
	))
	activate(proxy, direct, failover)

	// The header of the first try must not remain in the retry at the other upstream.
	mustGet(t, failover, "/")
	if got := closing.lastRequest(t); !strings.Contains(got, "Connection: close") {
		t.Errorf("the first try was %q, want Connection: close", got)
	}
	if got := pooling.lastRequest(t); strings.Contains(got, "Connection") {
		t.Errorf("the retry was %q, want no Connection header", got)
	}

	// A WebSocket needs the header for its upgrade. The upstream refuses it, and leaves the connection open.
	for range 2 {
		webSocket := newExchange(t, get("/"))
		webSocket.Upgrade = true
		forward(t, direct, webSocket)
	}
	if got := closing.lastRequest(t); !strings.Contains(got, "Connection: Upgrade") || strings.Contains(got, "close") {
		t.Errorf("a WebSocket has sent %q, want only Connection: Upgrade", got)
	}
	// The gateway has still pooled none: one connection for the first try, and one for each WebSocket.
	if got := closing.connections(); got != 3 {
		t.Errorf("three requests have used %d connections, want one each", got)
	}
}
