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

// The upstream may still be reading an upload that it has accepted.
func TestFailedConnectionIsNotResetAfterAnUpload(t *testing.T) {
	t.Parallel()
	options, ended := startServer(t, func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	transport := NewHTTP1(options).(*http1)
	defer transport.Close()

	upload := get("/")
	upload.Header.SetMethod(http.MethodPost)
	upload.SetBody(make([]byte, 2*maxSmallBody))
	transport.RoundTrip(t.Context(), upload, new(fasthttp.Response))

	// End the lifetime, as a failure shortly before the upload would.
	const isRetry = true
	conns := transport.conns.Load()
	pooled := testutil.Must(conns.AcquireConn(testTimeout, false))
	pooled.Conn().(*conn).lifetime.recordFailure(isRetry)
	conns.ReleaseConn(pooled)

	transport.RoundTrip(t.Context(), get("/"), new(fasthttp.Response))
	if err := <-ended; !errors.Is(err, io.EOF) {
		t.Errorf("the connection has ended with %v, want an ordinary close", err)
	}
}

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
	<-wasReset
	<-ended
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
	for i, path := range []string{"/", "/stream"} {
		if result := transport.RoundTrip(t.Context(), get(path), new(fasthttp.Response)); result.Body != nil {
			if path == "/" {
				_, _ = io.Copy(io.Discard, result.Body)
			}
			result.Body.Close()
		}
		if got := len((*transport.conns.Load())[0].requests); got != i {
			t.Errorf("after %s, %d clients count, want %d", path, got, i)
		}
	}
}

// A client gets a limited share of a shared connection, and more if it is the only user.
func TestClientsShareHTTP2Connection(t *testing.T) {
	t.Parallel()
	a := netip.MustParseAddr("192.0.2.1")
	b := netip.MustParseAddr("192.0.2.2")
	c := &http2Conn{requests: map[netip.Addr]int{}}

	type step struct {
		client   netip.Addr
		isUpload bool
		want     bool
	}
	join := func(tc step) {
		t.Helper()
		if got := c.join(tc.client, tc.isUpload); got != tc.want {
			t.Errorf("%v with %v: got %v, want %v", tc.client, c.requests, got, tc.want)
		}
	}

	join(step{client: a, want: true})
	join(step{client: b, want: true})
	join(step{client: b, isUpload: true, want: false}) // a body
	for range maxStreamsPerClient - 1 {
		join(step{client: b, want: true})
	}
	join(step{client: b, want: false})
	c.leave(a)
	join(step{client: b, isUpload: true, want: true}) // it is alone now
	join(step{client: a, want: false})
	for range maxStreamsPerClient + 1 {
		c.leave(b)
	}
	join(step{client: a, want: true}) // nobody uses it
	join(step{client: b, isUpload: true, want: false})
}
