package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests check what one client can do to the others.

// redirect is a response whose header has about the given size.
func redirect(size int) string {
	return "HTTP/1.1 302 X\r\nContent-Length: 0\r\nLocation: /?" + strings.Repeat("a", size) + "\r\n\r\n"
}

// Upstreams repeat what clients send, for example in redirects.
func TestLargeResponseHeaderDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	size := 0
	up := startTestServer(t, func(int, string) string { return redirect(size) })
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url))
	for _, size = range []int{10 << 10, 20 << 10, 200 << 10} {
		ex := newExchange(t, get("/"))
		forward(t, u, ex)
		if got := len(ex.Response.Header.Peek("Location")); got != size+len("/?") {
			t.Errorf("the header has %d bytes, want %d", got, size)
		}
	}
	size = transport.MaxResponseHeader
	for range 10 {
		if _, err := u.Forward(t.Context(), newExchange(t, get("/"))); !errors.Is(err, ErrUpstream) {
			t.Errorf("got %v, want an upstream error", err)
		}
	}
	checkBreaker(t, b, "closed")
}

// slowBody sends one byte and then waits until the upstream has closed the connection.
type slowBody struct {
	sent   bool
	closed func() bool
	t      *testing.T
}

func (s *slowBody) Read(p []byte) (int, error) {
	if !s.sent {
		s.sent = true
		return copy(p, "x"), nil
	}
	testutil.Eventually(s.t, "the upstream has closed the connection", s.closed)
	return copy(p, "x"), io.EOF
}

// Upstreams close connections on which a body arrives too slowly.
func TestSlowUploadsDoNotOpenBreaker(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always("")) // closes the connection when it has the header
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url))
	for i := range 10 {
		ex := newExchange(t, request("POST", "/", "Content-Length: 0"))
		ex.Request.SetBodyStream(&slowBody{t: t, closed: func() bool { return len(up.received()) > i }}, -1)
		if _, err := u.Forward(t.Context(), ex); !errors.Is(err, ErrUpstream) {
			t.Errorf("got %v, want an upstream error", err)
		}
	}
	checkBreaker(t, b, "closed")
}

// A retry that begins just before the deadline proves nothing.
func TestTimeoutOfLateRetryDoesNotCount(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		up := newMemoryBackend(func(n int, _ string) string {
			if n%2 == 1 {
				return "HTTP/1.1 503 X\r\nContent-Length: 0\r\nRetry-After: 1\r\n\r\n"
			}
			time.Sleep(time.Hour)
			return ""
		})
		b := newProxy(pool.Options{Dial: up.dial, Rand: func() float64 { return 0 }})
		defer func() { time.Sleep(2 * time.Hour); end(b) }()
		u := b.Forwarder("", configFor(up.url, attempts(1), func(c *UpstreamConfig) {
			c.TimeoutMS = 1050
			c.Breaker.Failures = 2
		}))
		if _, err := u.Forward(t.Context(), newExchange(t, get("/"))); !errors.Is(err, ErrTimeout) {
			t.Errorf("got %v, want a timeout", err)
		}
		checkBreaker(t, b, "closed")
	})
}

// A gRPC client chooses its own deadline. Requests that exceed it must not open the breaker, even without other
// traffic.
func TestTimeLimitOfTheClientDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		up := newMemoryBackend(func(int, string) string {
			time.Sleep(time.Second)
			return ok
		})
		b := newProxy(pool.Options{Dial: up.dial})
		defer func() { time.Sleep(time.Minute); end(b) }()
		u := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.TimeoutMS, c.Breaker.Failures = 2000, 2 }))
		for range 5 {
			ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
			if _, err := u.Forward(ctx, newExchange(t, get("/"))); !errors.Is(err, ErrTimeout) {
				t.Errorf("got %v, want a timeout", err)
			}
			cancel()
		}
		checkBreaker(t, b, "closed")
	})
}

// One client can exhaust the gateway's file descriptors or local ports. That is not an upstream failure.
func TestLackOfDescriptorsOrPortsDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()

	type testCase struct {
		cause         error
		connectsFirst bool
		want          string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.cause, tc.connectsFirst), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"))
			b := newTestProxy(t, pool.Options{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if tc.connectsFirst {
					tc.connectsFirst = false
					return new(net.Dialer).DialContext(ctx, network, addr)
				}
				return nil, &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", tc.cause)}
			}})
			u := b.Forwarder("", configFor(up.url))
			for range 10 {
				_, _ = u.Forward(t.Context(), newExchange(t, get("/")))
			}
			checkBreaker(t, b, tc.want)
		})
	}

	f(testCase{cause: syscall.EMFILE, want: "closed"})
	f(testCase{cause: syscall.EADDRNOTAVAIL, connectsFirst: true, want: "closed"})
	f(testCase{cause: syscall.EADDRNOTAVAIL, want: "open"}) // the upstream cannot be reached from here
}

// Some requests always time out or get a 503, for example a large report. A client can send many of them at once.
func TestOneClientCannotOpenBreaker(t *testing.T) {
	t.Parallel()
	f := func(response string) {
		t.Helper()
		t.Run(testutil.CaseName(response), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				up := newMemoryBackend(func(_ int, head string) string {
					if strings.HasPrefix(head, "GET /report") {
						time.Sleep(2 * time.Second)
						return response
					}
					return ok
				})
				b := newProxy(pool.Options{Dial: up.dial, Rand: func() float64 { return 0 }})
				defer func() { time.Sleep(time.Minute); end(b) }()
				u := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.TimeoutMS = 3000 }))
				send := func(client, path string) error {
					ex := newExchange(t, get(path))
					ex.Client.LimitAddr = netip.MustParseAddr(client)
					_, err := u.Forward(t.Context(), ex)
					return err
				}
				for range 20 {
					go func() { _ = send("192.0.2.1", "/report") }()
					go func() { _ = send("2001:db8::", "/report") }() // the same client
				}
				for range 50 {
					if err := send("192.0.2.2", "/"); err != nil {
						t.Fatalf("the other client: %v", err)
					}
					time.Sleep(100 * time.Millisecond)
				}
				for range 5 { // now the upstream fails for everybody
					_, _ = send("192.0.2.1", "/report"), send("192.0.2.2", "/report")
				}
				checkBreaker(t, b, "open")
			})
		})
	}
	f("HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n")
	f("") // closes the connection
}

// While a client is alone, its failures open the breaker. They do not keep it open when others come.
func TestOneClientCannotKeepBreakerOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		up := newMemoryBackend(func(_ int, head string) string {
			if strings.HasPrefix(head, "GET /report") {
				return "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n"
			}
			return ok
		})
		b := newProxy(pool.Options{Dial: up.dial, Rand: func() float64 { return 0 }})
		defer end(b)
		u := b.Forwarder("", configFor(up.url))
		send := func(client, path string) error {
			ex := newExchange(t, get(path))
			ex.Client.LimitAddr = netip.MustParseAddr(client)
			_, err := u.Forward(t.Context(), ex)
			return err
		}
		succeeded := 0
		for i := range 6000 { // one minute
			_, _ = send("192.0.2.1", "/report"), send("2001:db8::", "/report") // both are one client
			if i > 3000 && i%10 == 0 && send("192.0.2.2", "/") == nil {
				succeeded++
			}
			time.Sleep(10 * time.Millisecond)
		}
		if succeeded < 200 { // of 300; the breaker closes after at most five seconds
			t.Errorf("only %d requests of the other client have succeeded", succeeded)
		}
	})
}

// Some upstreams send a body with a 204, and later than the header.
func TestLateBodyIsNotTheNextResponse(t *testing.T) {
	t.Parallel()
	f := func(header string) {
		t.Helper()
		t.Run(testutil.CaseName(header), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, func(n int, _ string) string {
				if n == 1 {
					return header
				}
				return ok
			})
			u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
			forward(t, u, newExchange(t, get("/")))
			forward(t, u, newExchange(t, get("/")))
			if up.connections() != 2 {
				t.Errorf("the next request uses the connection of the response %q", header)
			}
		})
	}
	f("HTTP/1.1 204 No Content\r\nContent-Length: 40\r\n\r\n")
	f("HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n")
}

// After a normal close, the port of the gateway stays in use for a minute. Then a client that sends many requests and
// does not wait for the responses could use up all ports.
func TestUnfinishedRequestResetsConnection(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name     string
		response string
		abort    bool
		timeOut  bool
		wantErr  error
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(tc.name, func(t *testing.T) {
			t.Helper()
			port := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
			defer port.Close()
			socket := testutil.Must(net.Dial("tcp", port.Addr().String()))
			defer socket.Close()
			upstream := testutil.Must(port.Accept())
			defer upstream.Close()
			_ = upstream.SetDeadline(time.Now().Add(testTimeout))

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			serve := func() error {
				reader := bufio.NewReader(upstream)
				if _, err := readHead(reader); err != nil {
					return err
				}
				if _, err := io.WriteString(upstream, tc.response); err != nil {
					return err
				}
				if tc.abort {
					cancel()
				}
				if tc.timeOut {
					// Expire the deadline now. A short timeout_ms could expire before the request is sent.
					_ = socket.SetDeadline(time.Unix(1, 0))
				}
				_, err := reader.ReadByte()
				return err
			}
			closedWith := make(chan error, 1)
			go func() { closedWith <- serve() }()

			dial := func(context.Context, string, string) (net.Conn, error) { return socket, nil }
			config := configFor("http://"+port.Addr().String(), attempts(0))
			u := newTestProxy(t, pool.Options{Dial: dial}).Forwarder("", config)
			ex := newExchange(t, get("/"))
			if _, err := u.Forward(ctx, ex); !errors.Is(err, tc.wantErr) {
				t.Errorf("got %v, want %v", err, tc.wantErr)
			}
			_ = ex.Response.CloseBodyStream()

			if err := <-closedWith; !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the upstream got %v, want a reset", err)
			}
		})
	}

	f(testCase{name: "the client disconnects before the response", abort: true, wantErr: context.Canceled})
	f(testCase{
		name:     "the client disconnects during the response",
		response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
	})
	f(testCase{name: "the request times out", timeOut: true, wantErr: ErrTimeout})
}

// One client can use a quarter of the connections of an upstream.
func TestOneClientCannotUseAllConnections(t *testing.T) {
	t.Parallel()
	up, release := hold(t)
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{Max: 8, IdleTimeoutMS: 30_000} }))
	b.Retain([]*Forwarder{u})
	send := func(client string) chan error {
		ex := newExchange(t, get("/"))
		done := make(chan error, 1)
		ex.Client.LimitAddr = netip.MustParseAddr(client)
		go func() {
			_, err := u.Forward(t.Context(), ex)
			done <- err
		}()
		return done
	}
	slow := []chan error{send("192.0.2.1"), send("192.0.2.1")}
	testutil.Eventually(t, "the first client has two connections", func() bool { return up.connections() == 2 })
	if err := <-send("192.0.2.1"); !errors.Is(err, ErrClientLimit) {
		t.Errorf("the third request of the client: got %v, want %v", err, ErrClientLimit)
	}
	slow = append(slow, send("192.0.2.2"))
	testutil.Eventually(t, "the other client has a connection", func() bool { return up.connections() == 3 })
	release()
	for _, done := range slow {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	if err := <-send("192.0.2.1"); err != nil {
		t.Errorf("after its requests have ended: %v", err)
	}
	checkBreaker(t, b, "closed")
}

// A browser's GET subscription costs a backend almost nothing, whereas a language model's streamed answer is expensive.
func TestEventStreamsThatAreWorkCountAsConnections(t *testing.T) {
	t.Parallel()
	const response = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" +
		"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
	up := startTestServer(t, always(response))
	b := newTestProxy(t, pool.Options{})
	u := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.Connections = &pool.ConnectionsConfig{Max: 8, IdleTimeoutMS: 30_000} }))
	b.Retain([]*Forwarder{u})
	send := func(method string, want error) {
		t.Helper()
		ex := newExchange(t, request(method, "/"))
		ex.Client.LimitAddr = netip.MustParseAddr("192.0.2.1")
		if _, err := u.Forward(t.Context(), ex); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", method, err, want)
		}
		t.Cleanup(func() { _ = ex.Response.CloseBodyStream() })
	}
	for range 4 {
		send("GET", nil)
	}
	send("POST", nil)
	send("POST", nil)
	send("POST", ErrClientLimit)
}

// Several people can wait for a long report. While the backend responds to others, their timeouts say nothing about it.
func TestSlowResponsesDoNotOpenBreaker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		up := newMemoryBackend(func(_ int, head string) string {
			if strings.HasPrefix(head, "GET /report") {
				time.Sleep(time.Second)
			}
			return ok
		})
		b := newProxy(pool.Options{Dial: up.dial})
		defer end(b)
		u := b.Forwarder("", configFor(up.url))
		reports := b.Forwarder("", configFor(up.url, func(c *UpstreamConfig) { c.TimeoutMS = 200 }))
		waitForReport := func(client byte, meanwhile func()) {
			ex := newExchange(t, get("/report"))
			ex.Client.LimitAddr = netip.AddrFrom4([4]byte{192, 0, 2, client})
			done := make(chan error)
			go func() {
				_, err := reports.Forward(context.Background(), ex)
				done <- err
			}()
			time.Sleep(time.Millisecond) // until the upstream has the request
			meanwhile()
			if err := <-done; !errors.Is(err, ErrTimeout) || !strings.Contains(err.Error(), "timeout_ms is 200") {
				t.Errorf("got %v, want a timeout that names its key", err)
			}
		}
		for client := range byte(10) {
			waitForReport(client, func() { forward(t, u, newExchange(t, get("/"))) })
		}
		checkBreaker(t, b, "closed")
		time.Sleep(5 * time.Second) // the last success expires
		for client := range byte(5) {
			waitForReport(client, func() {})
		}
		checkBreaker(t, b, "open")
	})
}

// Django on gunicorn sends a body after the header of a response to HEAD. The reset frees the local port at once, so a
// flood of such requests cannot use up the ports.
func TestConnectionIsResetIfABodyMayFollow(t *testing.T) {
	t.Parallel()
	f := func(method, response string) {
		t.Run(testutil.CaseName(method, response), func(t *testing.T) {
			port, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer port.Close()

			serve := func() error {
				conn, err := port.Accept()
				if err != nil {
					return err
				}
				defer conn.Close()

				reader := bufio.NewReader(conn)
				if _, err := readHead(reader); err != nil {
					return err
				}
				if _, err := io.WriteString(conn, response); err != nil {
					return err
				}
				_, err = reader.ReadByte()
				return err
			}
			closedWith := make(chan error, 1)
			go func() { closedWith <- serve() }()

			p := newProxy(pool.Options{})
			forward(t, p.Forwarder("", configFor("http://"+port.Addr().String())), newExchange(t, request(method, "/")))
			p.Close() // closes a pooled connection without a reset

			if err := <-closedWith; !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the upstream got %v, want a reset", err)
			}
		})
	}
	f("HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\n")
	f("HEAD", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
	f("HEAD", "HTTP/1.1 200 OK\r\n\r\n")
	f("GET", "HTTP/1.1 204 No Content\r\nContent-Length: 40\r\n\r\n")
	f("GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 40\r\n\r\n")
}
