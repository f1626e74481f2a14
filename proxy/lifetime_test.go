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

// withService runs a test in virtual time, with HTTP/1.1 and with HTTP/2.
func withService(t *testing.T, test func(*service)) {
	t.Helper()
	for _, scheme := range []string{"http", "h2c"} {
		t.Run(scheme, func(t *testing.T) { runService(t, scheme, test) })
	}
}

func runService(t *testing.T, scheme string, test func(*service)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &service{T: t, url: scheme + "://192.0.2.1"}
		s.proxy = newProxy(pool.Options{Dial: s.dial})
		t.Cleanup(func() { end(s.proxy) })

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

func (s *service) handshakes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.dialedAt)
}

// isServed sends a request of one of many clients, and reads the response.
func (s *service) isServed(ctx context.Context, client int) bool {
	ex := newExchange(s, get("/"))
	ex.Client.LimitAddr = netip.AddrFrom4([4]byte{10, 0, byte(client >> 8), byte(client)})

	result, err := s.route.Forward(ctx, ex)
	if err != nil {
		return false
	}

	err = ex.Response.BodyWriteTo(io.Discard)
	return err == nil && result.Status == http.StatusOK && len(ex.Response.Header.Peek("Grpc-Status")) == 0
}

// countFailures sends n requests one after the other, with a pause before each.
func (s *service) countFailures(n int, pause time.Duration) (failed int) {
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

// A failure must end a connection soon enough to leave a broken pod, but not so soon that it harms an overloaded one.
func TestFailuresShortenTheLifetime(t *testing.T) {
	t.Parallel()

	t.Run("a broken pod is left", func(t *testing.T) {
		withService(t, func(s *service) {
			broken := s.switchToNewPod(healthyPod)
			s.countFailures(50, 100*time.Millisecond)
			broken.setHandler(unavailablePod)
			s.countFailures(50, 100*time.Millisecond) // until its readiness check fails

			s.switchToNewPod(healthyPod)
			time.Sleep(time.Second)
			if failed := s.countFailures(1500, 100*time.Millisecond); failed > 0 {
				s.Errorf("%d requests have failed after the pod has left", failed)
			}
		})
	})

	overloaded := func(name string, retries, maxHandshakes int) {
		t.Run(name, func(t *testing.T) {
			withService(t, func(s *service) {
				s.configure(attempts(retries), func(c *UpstreamConfig) { c.Retry.BackoffMS = 1 })
				var shed atomic.Int32
				s.switchToNewPod(sheddingPod(&shed))

				s.countFailures(100, 10*time.Millisecond)
				if shed.Load() < 40 || s.handshakes() > maxHandshakes {
					s.Errorf("%d requests were shed, with %d handshakes; want about half, with at most %d",
						shed.Load(), s.handshakes(), maxHandshakes)
				}
			})
		})
	}
	overloaded("an overloaded pod keeps its connection", 0, 2)
	// The retry budget allows about 30 retries, and half of them are shed.
	overloaded("an overloaded pod gets few handshakes from retries", 3, 20)

	t.Run("a retry that fails ends even a new connection", func(t *testing.T) {
		withService(t, func(s *service) {
			s.configure(attempts(2))
			s.switchToNewPod(healthyPod).setHandler(func(w http.ResponseWriter, r *http.Request) {
				s.switchToNewPod(healthyPod)
				unavailablePod(w, r)
			})
			if !s.isServed(s.Context(), 0) {
				s.Error("all tries went to the broken pod")
			}
		})
	})

	afterHeader := func(name, scheme string, fail http.HandlerFunc) {
		t.Run(name+" after the header, "+scheme, func(t *testing.T) {
			runService(t, scheme, func(s *service) {
				s.configure(func(c *UpstreamConfig) { c.IdleTimeoutMS = 500 })
				s.switchToNewPod(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Content-Type", "application/grpc")
					_ = http.NewResponseController(w).Flush()
					time.Sleep(time.Millisecond)
					fail(w, r)
				})
				if s.isServed(s.Context(), 0) {
					s.Fatal("the broken pod has served a request")
				}

				s.switchToNewPod(healthyPod)
				if failed := s.countFailures(3, time.Second); failed > 0 {
					s.Errorf("%d requests have failed after the pod has left", failed)
				}
			})
		})
	}
	for _, scheme := range []string{"http", "h2c"} {
		afterHeader("a stall", scheme, hangingPod)
		afterHeader("an abort", scheme, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	}
	afterHeader("a gRPC status", "h2c", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "14")
	})
}

func TestHangingPodIsLeft(t *testing.T) {
	t.Parallel()

	type testCase struct {
		timeoutMS int
		deadline  time.Duration // of the client, as in grpc-timeout
		patience  time.Duration // until the client disconnects
		wantAfter time.Duration // from when on all requests are served
	}
	f := func(name string, tc testCase) {
		t.Run(name, func(t *testing.T) {
			withService(t, func(s *service) {
				s.configure(func(c *UpstreamConfig) { c.TimeoutMS = tc.timeoutMS })
				old := s.switchToNewPod(healthyPod)
				s.countFailures(50, 100*time.Millisecond)
				old.setHandler(hangingPod)
				s.switchToNewPod(healthyPod)

				var clients sync.WaitGroup
				defer clients.Wait()
				for client := range 100 {
					at := time.Duration(client) * time.Second
					clients.Go(func() {
						time.Sleep(at)
						ctx, cancel := context.WithTimeout(s.Context(), tc.deadline)
						defer time.AfterFunc(tc.patience, cancel).Stop()
						if !s.isServed(ctx, client) && at >= tc.wantAfter {
							s.Errorf("a request after %v has failed", at)
						}
					})
				}
			})
		})
	}

	const never = time.Hour
	f("timeout_ms", testCase{timeoutMS: 500, deadline: never, patience: never, wantAfter: time.Second})
	f("deadline", testCase{timeoutMS: 120_000, deadline: time.Second / 5, patience: never, wantAfter: time.Second})
	f("clients cancel just before their deadline",
		testCase{timeoutMS: 120_000, deadline: time.Second / 5, patience: time.Second/5 - 1, wantAfter: time.Second})
	f("clients give up", testCase{timeoutMS: 120_000, deadline: never, patience: 2 * time.Second, wantAfter: 3 * time.Second})
	f("clients wait", testCase{timeoutMS: 120_000, deadline: never, patience: never, wantAfter: time.Minute})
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
				for client := range 20 {
					ctx, cancel := context.WithCancel(s.Context())
					time.AfterFunc(300*time.Millisecond, cancel)
					s.isServed(ctx, client)
				}
				if s.handshakes() != 1 {
					s.Errorf("got %d handshakes, want 1", s.handshakes())
				}
			})
		})
	}
}

func TestRequestsMoveWithinAMinute(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		const streamSeconds = 100
		old := s.switchToNewPod(func(w http.ResponseWriter, r *http.Request) {
			for i := 0; r.URL.Path == "/stream" && i < streamSeconds; i++ {
				_, _ = io.WriteString(w, ".")
				_ = http.NewResponseController(w).Flush()
				time.Sleep(time.Second)
			}
		})

		stream := newExchange(s, get("/stream"))
		forward(s.T, s.route, stream)
		var received strings.Builder
		var reader sync.WaitGroup
		reader.Go(func() { _ = stream.Response.BodyWriteTo(&received) })

		failed := s.countFailures(1, 0)
		s.switchToNewPod(healthyPod)
		failed += s.countFailures(60, time.Second)
		before := old.requests.Load()
		failed += s.countFailures(60, time.Second)
		reader.Wait()

		if late := old.requests.Load() - before; failed > 0 || late > 0 {
			s.Errorf("%d requests have failed, and %d have reached the old pod after a minute", failed, late)
		}
		if received.Len() != streamSeconds {
			s.Errorf("the stream has %d bytes, want %d", received.Len(), streamSeconds)
		}
		if n := old.open.Load(); n != 0 {
			s.Errorf("the old pod still has %d connections", n)
		}
	})
}

func TestConnectionsDoNotEndTogether(t *testing.T) {
	t.Parallel()
	runService(t, "http", func(s *service) {
		const conns = 100
		s.switchToNewPod(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) })

		var clients sync.WaitGroup
		for client := range conns {
			clients.Go(func() {
				for range 70 {
					s.isServed(s.Context(), client)
				}
			})
		}
		clients.Wait()

		perSecond := map[int64]int{}
		for _, at := range s.dialedAt[conns:] {
			perSecond[at.Unix()]++
		}
		if s.handshakes() != 2*conns || len(perSecond) < 10 {
			s.Errorf("got these reconnects per second: %v, want %d in at least ten seconds", perSecond, conns)
		}
	})
}

func idleTimeout(ms int) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) {
		c.Connections = &pool.ConnectionsConfig{}
		c.Connections.SetDefaults()
		c.Connections.IdleTimeoutMS = ms
	}
}

func TestIdleTimeout(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		p := s.switchToNewPod(healthyPod)

		// expect sends three requests, of which the last two can reuse a connection.
		expect := func(pause time.Duration, wantHandshakes int) {
			s.Helper()
			failed := s.countFailures(1, 0)
			before := s.handshakes()
			failed += s.countFailures(2, pause)
			if got := s.handshakes() - before; got != wantHandshakes || failed > 0 {
				s.Errorf("with pauses of %v, got %d handshakes and %d failures, want %d and none",
					pause, got, failed, wantHandshakes)
			}
		}

		expect(1400*time.Millisecond, 0)
		expect(1600*time.Millisecond, 2) // well before gunicorn closes the connection, after 2 s

		// Each reload applies at once, although there is an idle connection.
		s.configure(idleTimeout(30_000))
		expect(20*time.Second, 0)

		s.configure(idleTimeout(0))
		expect(0, 2)
		synctest.Wait()
		if n := p.open.Load(); n != 0 {
			s.Errorf("%d connections are still open", n)
		}
	})
}

func TestIdleTimeoutCanBeShorterThanARoundTrip(t *testing.T) {
	t.Parallel()
	withService(t, func(s *service) {
		s.switchToNewPod(healthyPod)
		s.delay = 100 * time.Millisecond

		for _, ms := range []int{0, 10} {
			s.configure(idleTimeout(ms))
			if failed := s.countFailures(3, time.Second); failed > 0 {
				s.Errorf("%d requests have failed with an idle timeout of %d ms", failed, ms)
			}
		}
	})
}

func TestIdleTimeoutOfZeroSendsConnectionClose(t *testing.T) {
	t.Parallel()
	primary := startTestServer(t, always("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"))
	backup := startTestServer(t, always(ok))

	p := newTestProxy(t, pool.Options{})
	closing := p.Forwarder("closing", configFor(primary.url, idleTimeout(0)))
	both := p.Forwarder("both", configFor("", attempts(1), func(c *UpstreamConfig) {
		c.Upstreams = []WeightedURL{{URL: primary.url}, {URL: backup.url, Backup: true}}
		c.Connections = nil
	}))
	p.Retain([]*Forwarder{closing, both})

	forward(t, both, newExchange(t, get("/")))
	if !strings.Contains(primary.last(t), "Connection: close") || strings.Contains(backup.last(t), "Connection") {
		t.Errorf("got %q and %q, want Connection: close only for the primary", primary.last(t), backup.last(t))
	}

	// The upstream refuses the WebSocket, and leaves the connection open.
	for range 2 {
		webSocket := newExchange(t, get("/"))
		webSocket.Upgrade = true
		forward(t, closing, webSocket)
	}
	if got := primary.last(t); !strings.Contains(got, "Connection: Upgrade") || strings.Contains(got, "close") {
		t.Errorf("a WebSocket has sent %q", got)
	}
	if n := primary.connections(); n != 3 {
		t.Errorf("three requests have used %d connections", n)
	}
}
