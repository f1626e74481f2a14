package transport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// watchedListener reports the first error with which reading from one of its connections fails.
type watchedListener struct {
	net.Listener
	readErr chan error
}

func (l watchedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return &watchedConn{Conn: c, readErr: l.readErr}, err
}

type watchedConn struct {
	net.Conn
	readErr chan error

	mu       sync.Mutex // held during Write
	writeErr error
}

// Write records its error, because the kernel reports a reset only once. If Write gets it, Read gets io.EOF.
func (c *watchedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, err := c.Conn.Write(p)
	c.writeErr = cmp.Or(c.writeErr, err)
	return n, err
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil && !isTimeout(err) { // net/http interrupts its own read after each HTTP/1.1 request
		c.mu.Lock()
		defer c.mu.Unlock()
		select {
		case c.readErr <- errors.Join(err, c.writeErr):
		default:
		}
	}
	return n, err
}

// startServer returns the options for a server, and the error with which its first connection ends.
func startServer(t *testing.T, handler http.HandlerFunc) (Options, <-chan error) {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	listener := watchedListener{server.Listener, make(chan error, 1)}
	server.Listener = listener
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Config.Protocols.SetHTTP1(true)
	server.Start()
	t.Cleanup(server.Close)
	return optionsFor(listener.Addr()), listener.readErr
}

// Each NTLM request needs a connection of its own. After a normal close, each would keep a local port in TIME_WAIT.
func TestSingleUseHTTP2ConnectionEndsWithReset(t *testing.T) {
	t.Parallel()
	options, ended := startServer(t, func(http.ResponseWriter, *http.Request) {})
	req := get("/")
	req.Header.Set("Authorization", "NTLM abc")

	if result := NewHTTP2(options).RoundTrip(t.Context(), req, new(fasthttp.Response)); result.Status != http.StatusOK {
		t.Fatalf("got %+v", result)
	}
	if err := <-ended; !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection has ended with %v, want a reset", err)
	}
}

// A 503 for a retry ends the lifetime of its connection at once. After a normal close, each such connection would keep
// a local port in TIME_WAIT.
func TestFailedConnectionEndsWithReset(t *testing.T) {
	t.Parallel()
	for name, newTransport := range map[string]func(Options) Transport{"HTTP1": NewHTTP1, "HTTP2": NewHTTP2} {
		t.Run(name, func(t *testing.T) {
			options, ended := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusServiceUnavailable)
			})
			transport := newTransport(options)
			defer transport.Close()

			req := get("/")
			req.IsRetry = true
			for range 2 { // the second request finds that the connection has failed
				transport.RoundTrip(t.Context(), req, new(fasthttp.Response))
			}

			err := <-ended
			if !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection has ended with %v, want a reset", err)
			}
		})
	}
}

// A failed connection usually ends with a reset. But that would discard an upload that the upstream has accepted and
// is still reading.
func TestFailedConnectionIsNotResetAfterAnUpload(t *testing.T) {
	t.Parallel()
	options, ended := startServer(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
	})
	transport := NewHTTP1(options).(*http1)
	defer transport.Close()

	upload := get("/")
	upload.Header.SetMethod(http.MethodPost)
	upload.SetBody(make([]byte, 2*maxSmallBody)) // only a body above maxSmallBody counts as an upload
	transport.RoundTrip(t.Context(), upload, new(fasthttp.Response))

	// End the lifetime, as a failure shortly before the upload would.
	const isRetry = true
	conns := transport.conns.Load()
	pooled := testutil.Must(conns.AcquireConn(testTimeout, false))
	pooled.Conn().(*conn).lifetime.recordFailure(isRetry)
	conns.ReleaseConn(pooled)

	// The next request finds that the connection has failed, and closes it.
	transport.RoundTrip(t.Context(), get("/"), new(fasthttp.Response))
	if err := <-ended; !errors.Is(err, io.EOF) {
		t.Errorf("the connection has ended with %v, want an ordinary close", err)
	}
}

// A request with Negotiate gets a connection of its own. If its client leaves, that connection must not stay open.
func TestCancellationEndsSingleUseHTTP2Connection(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	wasReset := make(chan struct{})
	options, ended := startServer(t, func(_ http.ResponseWriter, r *http.Request) {
		cancel()
		<-r.Context().Done()
		close(wasReset)
	})
	req := get("/")
	req.Header.Set("Authorization", "Negotiate abc")

	if result := NewHTTP2(options).RoundTrip(ctx, req, new(fasthttp.Response)); result.Outcome != FailedBeforeResponse {
		t.Fatalf("got %+v, want a failure without a timeout", result)
	}

	testutil.Receive(t, "the handler has been canceled", wasReset)
	_ = testutil.Receive(t, "the connection has ended", ended)
}

func TestHTTP2RequestIsNotSentIfClientLeavesWhileConnecting(t *testing.T) {
	t.Parallel()
	options, _ := startServer(t, func(http.ResponseWriter, *http.Request) {})
	ctx, cancel := context.WithCancel(t.Context())
	dial := options.Dial
	options.Dial = func(timeout time.Duration) (net.Conn, net.Conn, error) {
		cancel()
		return dial(timeout)
	}
	transport := NewHTTP2(options)
	defer transport.Close()

	result := transport.RoundTrip(ctx, get("/"), new(fasthttp.Response))

	if result.WasSent() || !errors.Is(result.Err, context.Canceled) {
		t.Errorf("got %+v, want a cancellation before anything is sent", result)
	}
}

// A client that has reset a stream may have left a request on the server, so it still counts as a user of the
// connection.
func TestResetStreamKeepsClientOnConnection(t *testing.T) {
	t.Parallel()
	options, _ := startServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	})
	transport := NewHTTP2(options).(*http2)
	defer transport.Close()
	countClients := func() int { return len((*transport.conns.Load())[0].requests) }

	if body := transport.RoundTrip(t.Context(), get("/"), new(fasthttp.Response)).Body; body != nil {
		_, _ = io.Copy(io.Discard, body)
		body.Close()
	}
	if got := countClients(); got != 0 {
		t.Errorf("after a complete response, %d clients count, want none", got)
	}

	// Closing a body before its end resets the stream.
	stream := transport.RoundTrip(t.Context(), get("/stream"), new(fasthttp.Response))
	if stream.Body == nil {
		t.Fatalf("got %+v, want a streamed body", stream)
	}
	stream.Body.Close()
	if got := countClients(); got != 1 {
		t.Errorf("after a reset, %d clients count, want 1", got)
	}
}

// Uploads or many streams of one client could harm the others, so they need a connection that is not shared.
func TestClientsShareHTTP2Connection(t *testing.T) {
	t.Parallel()
	alice := netip.MustParseAddr("192.0.2.1")
	bob := netip.MustParseAddr("192.0.2.2")
	conn := &http2Conn{requests: map[netip.Addr]int{}}

	type step struct {
		client   netip.Addr
		isUpload bool
		want     bool // the request may use this connection
	}
	checkJoin := func(step step) {
		t.Helper()
		if got := conn.join(step.client, step.isUpload); got != step.want {
			t.Errorf("%v with %v: got %v, want %v", step.client, conn.requests, got, step.want)
		}
	}

	// While Alice is there, Bob gets no upload, and at most maxStreamsPerClient streams, which is 25.
	checkJoin(step{client: alice, want: true})
	checkJoin(step{client: bob, want: true})
	checkJoin(step{client: bob, isUpload: true, want: false})
	for range maxStreamsPerClient - 1 { // he has one already
		checkJoin(step{client: bob, want: true})
	}
	checkJoin(step{client: bob, want: false})

	// Alone, he may upload, which reserves the connection for him.
	conn.leave(alice)
	checkJoin(step{client: bob, isUpload: true, want: true})
	checkJoin(step{client: alice, want: false})

	// When his streams and his upload have ended, it is shared again.
	for range maxStreamsPerClient + 1 {
		conn.leave(bob)
	}
	checkJoin(step{client: alice, want: true})
	checkJoin(step{client: bob, isUpload: true, want: false})
}
