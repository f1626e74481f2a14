package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// To meter its cost, a response can be read to its end after the client has left. Some responses never end, so the
// gateway must give up. It does so once it has read for as long as idle_timeout_ms, even if the upstream is never idle.
func TestReadToEndIsLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The upstream sends an event every millisecond, until the gateway closes the connection.
		gatewayEnd, upstreamEnd := net.Pipe()
		closed := make(chan struct{})
		go func() {
			defer close(closed)
			_, _ = readRequest(bufio.NewReader(upstreamEnd))
			_, err := io.WriteString(upstreamEnd, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
			for err == nil {
				time.Sleep(time.Millisecond)
				_, err = io.WriteString(upstreamEnd, "5\r\nevent\r\n")
			}
		}()
		dial := func(context.Context, string, string) (net.Conn, error) { return gatewayEnd, nil }
		proxy := newProxy(pool.Options{Dial: dial})
		defer closeAndWait(proxy)
		route := newRoute(proxy, "http://192.0.2.1", withBodyIdleTimeout(100*time.Millisecond))

		metered := 0
		exchange := newExchange(t, get("/"))
		exchange.OnBody = func(part []byte) { metered += len(part) } // as a rate limit with a cost does
		forward(t, route, exchange)

		// The client leaves without reading anything.
		exchange.ReadToEnd()
		if err := exchange.Response.CloseBodyStream(); err != nil {
			t.Error(err)
		}

		<-closed // the test hangs here if the gateway reads forever
		if metered == 0 {
			t.Error("nothing was read without the client")
		}
	})
}

// An ordinary event stream costs the upstream nothing while it is open. A language model's stream does, and the gateway
// knows it because a rate limit meters its body.
func TestEventStreamsWithCostCountAsConnections(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	defer upstream.Close()

	tests := []struct {
		name    string
		meter   func([]byte) // of the open stream
		wantErr error        // for the next request
	}{
		{name: "an ordinary stream leaves the only connection free"},
		{name: "a metered stream holds it", meter: func([]byte) {}, wantErr: ErrNoBackend},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			proxy := newTestProxy(t, pool.Options{})
			route := newRoute(proxy, upstream.URL, withConnections(oneConnection))
			activate(proxy, route)
			stream := newExchange(t, get("/"))
			stream.OnBody = test.meter
			forward(t, route, stream)
			defer stream.Response.CloseBodyStream()

			next := newExchange(t, get("/"))
			_, err := route.Forward(t.Context(), next)
			defer next.Response.CloseBodyStream()

			if !errors.Is(err, test.wantErr) {
				t.Errorf("the next request got %v, want %v", err, test.wantErr)
			}
		})
	}
}

// oneConnection allows one request at a time, and lets no other request wait.
var oneConnection = pool.ConnectionsConfig{Max: 1, IdleTimeoutMS: 30_000}

// If the connection were returned to the pool twice, two clients could share it.
func TestClosingAResponseTwicePoolsItsConnectionOnce(t *testing.T) {
	t.Parallel()
	// The first line of a body is the gateway's address and port, which identify the connection. /open does not end.
	released := make(chan struct{})
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.RemoteAddr+"\n")
		_ = http.NewResponseController(w).Flush()
		if r.URL.Path == "/open" {
			<-released
		}
		_, _ = w.Write(make([]byte, 2*transport.MaxBufferedBody)) // so that the response is streamed
	}))
	defer upstream.Close()
	defer close(released)
	route := newTestRoute(t, upstream.URL)
	startResponse := func(path string) (connection string, body io.ReadCloser) {
		t.Helper()
		exchange := newExchange(t, get(path))
		forward(t, route, exchange)
		body = exchange.Response.BodyStream().(io.ReadCloser)
		return testutil.Must(bufio.NewReader(body).ReadString('\n')), body
	}

	first, body := startResponse("/")
	testutil.Must(io.Copy(io.Discard, body))
	for range 2 {
		if err := body.Close(); err != nil {
			t.Error(err)
		}
	}

	// Of two responses that are open at the same time, only one may get that connection.
	second, secondBody := startResponse("/open")
	defer secondBody.Close()
	third, thirdBody := startResponse("/open")
	defer thirdBody.Close()
	if second != first || third == first {
		t.Errorf("the next two requests used the connections %q and %q, want %q and another one", second, third, first)
	}
}

// If an HTTP/2 stream were released twice, the second call would block, or allow more requests than connections.max.
func TestClosingAnHTTP2ResponseTwiceReleasesOnePermit(t *testing.T) {
	t.Parallel()
	url, _ := startH2CUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write(make([]byte, 2*transport.MaxBufferedBody)) // so that the response is streamed
		if r.URL.Path == "/open" {
			<-r.Context().Done()
		}
	})
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, url, withConnections(oneConnection))
	activate(proxy, route)

	first := newExchange(t, get("/"))
	forward(t, route, first)
	body := first.Response.BodyStream().(io.ReadCloser)
	for range 2 {
		if err := body.Close(); err != nil {
			t.Error(err)
		}
	}

	// There is room for one request again, but not for two.
	open := newExchange(t, get("/open"))
	forward(t, route, open)
	defer open.Response.CloseBodyStream()
	if _, err := tryGet(t, route, "/"); !errors.Is(err, ErrNoBackend) {
		t.Errorf("got %v for a second request at the same time, want %v", err, ErrNoBackend)
	}
}

// bufferingClient is a client connection as fasthttp passes it for a body of known length. ReadFrom sends at once.
// Write only buffers, and the server would flush that after the stream has ended.
type bufferingClient struct{ sent, buffered bytes.Buffer }

func (c *bufferingClient) Write(p []byte) (int, error)         { return c.buffered.Write(p) }
func (c *bufferingClient) ReadFrom(r io.Reader) (int64, error) { return c.sent.ReadFrom(r) }

// Over HTTP/2, the stream can end long after its last byte. Until then, the request still has its permit. So the last
// byte is held back, or the client could send its next request while it still counts. All other bytes go out at once.
func TestOnlyLastByteWaitsForEndOfHTTP2Stream(t *testing.T) {
	t.Parallel()
	const size = 2 * transport.MaxBufferedBody // so that the response is streamed
	url, _ := startH2CUpstream(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(make([]byte, size))
	})
	exchange := newExchange(t, get("/"))
	forward(t, newTestRoute(t, url), exchange)
	defer exchange.Response.CloseBodyStream()

	var client bufferingClient
	n, err := exchange.Response.BodyStream().(io.WriterTo).WriteTo(&client)

	if n != size || err != nil {
		t.Errorf("got %d bytes and %v, want %d", n, err, size)
	}
	if sent, buffered := client.sent.Len(), client.buffered.Len(); sent != size-1 || buffered != 1 {
		t.Errorf("%d bytes were sent at once and %d waited, want %d and 1", sent, buffered, size-1)
	}
}
