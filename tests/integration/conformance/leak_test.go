package conformance

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The tests in this file measure the whole process, so they do not run in parallel with others.

// `make bench-leaks` sets larger numbers.
var (
	requests    = flag.Int("requests", 2000, "number of requests of TestFaultsLeakNothing")
	connections = flag.Int("connections", 500, "number of connections of TestIdleConnectionsAreCheap")
)

// faultyUpstream responds as the path says.
func faultyUpstream(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/reset":
		panic(http.ErrAbortHandler)
	case "/incomplete":
		w.Header().Set("Content-Length", "100000")
		_, _ = io.WriteString(w, "the beginning")
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	case "/hang":
		<-r.Context().Done()
	case "/early":
		w.WriteHeader(http.StatusForbidden)
	case "/stream":
		for range 5 {
			_, _ = io.WriteString(w, strings.Repeat("x", 3000))
			w.(http.Flusher).Flush()
		}
	case "/large":
		_, _ = io.WriteString(w, strings.Repeat("x", 200_000))
	case "/socket", "/socket/reset":
		serveWebSocket(w, r)
	default:
		_, _ = io.Copy(w, r.Body)
	}
}

// serveWebSocket accepts a WebSocket, and echoes its bytes until the client leaves. For /socket/reset, it resets the
// connection after the first byte instead.
func serveWebSocket(w http.ResponseWriter, r *http.Request) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")

	if r.URL.Path == "/socket/reset" {
		_, _ = buffered.ReadByte()
		_ = conn.(*net.TCPConn).SetLinger(0)
		return
	}
	_, _ = io.Copy(conn, buffered.Reader)
}

// mixedClient sends all kinds of requests. One in twenty fails.
type mixedClient struct {
	addr      string // of the gateway
	transport *http.Transport
}

// send sends the i-th request. It returns an error only if the request should have succeeded.
func (c mixedClient) send(ctx context.Context, i int) error {
	switch i % 20 {
	case 0:
		c.sendFailing(ctx, i/20)
		return nil
	case 1, 2:
		return c.request(ctx, "GET", "/stream", "")
	case 3:
		return c.request(ctx, "GET", "/large", "")
	case 4, 5:
		return c.request(ctx, "POST", "/", strings.Repeat("x", 50_000))
	case 6, 7:
		return c.request(ctx, "PUT", "/", "small")
	}
	return c.request(ctx, "GET", "/", "")
}

// sendFailing sends a request that the upstream or the client aborts. Nothing depends on its result.
func (c mixedClient) sendFailing(ctx context.Context, i int) {
	switch i % 8 {
	case 0:
		_ = c.request(ctx, "GET", "/reset", "")
	case 1:
		_ = c.request(ctx, "GET", "/incomplete", "")
	case 2:
		_ = c.request(ctx, "POST", "/early", strings.Repeat("x", 300_000))
	case 3: // the client gives up
		ctx, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		defer cancel()
		_ = c.request(ctx, "GET", "/hang", "")
	case 4: // the client sends an incomplete body
		c.sendRaw("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 20000\r\n\r\n" + strings.Repeat("x", 15_000))
	case 5: // the client sends a malformed header
		c.sendRaw("GET / HTTP/1.1\r\nHost: a\r\nBad Name: 1\r\n\r\n")
	case 6: // the client resets a WebSocket
		if conn, err := c.openWebSocket("/socket"); err == nil {
			_ = conn.SetLinger(0)
			_ = conn.Close()
		}
	case 7: // the upstream resets a WebSocket
		if conn, err := c.openWebSocket("/socket/reset"); err == nil {
			_, _ = io.WriteString(conn, "x")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	}
}

// openWebSocket returns a connection whose handshake has succeeded.
func (c mixedClient) openWebSocket(path string) (*net.TCPConn, error) {
	conn, err := net.Dial("tcp", c.addr)
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))

	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", path)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("WebSocket %s: %w", path, err)
	}
	_ = resp.Body.Close()

	if resp.StatusCode != http.StatusSwitchingProtocols {
		_ = conn.Close()
		return nil, fmt.Errorf("WebSocket %s: got status %d, want 101", path, resp.StatusCode)
	}
	return conn.(*net.TCPConn), nil
}

// request returns an error unless it gets a complete response with status 200.
func (c mixedClient) request(ctx context.Context, method, path, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+c.addr+path, strings.NewReader(body))
	if err != nil {
		return err
	}

	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: got status %d, %.300q, %w", method, path, resp.StatusCode, got, err)
	}
	return nil
}

// sendRaw sends text on a new connection, and closes it without waiting for a response.
func (c mixedClient) sendRaw(request string) {
	if conn, err := net.Dial("tcp", c.addr); err == nil {
		_, _ = io.WriteString(conn, request)
		_ = conn.Close()
	}
}

// busyFunctions handle a connection of a client or an upstream. Idle workers do not count.
var busyFunctions = []string{
	"server.(*Server).serveConn",
	"server.(*listener).unpark",
	"server.(*listener).reject",
	"transport.(*Tunnel)",
	"proxy.(*forwardCall)",
}

// countGoroutines counts the goroutines that run one of these functions.
func countGoroutines(functions ...string) int {
	stacks := make([]byte, 4<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]

	n := 0
	for stack := range strings.SplitSeq(string(stacks), "\n\n") {
		if slices.ContainsFunc(functions, func(function string) bool { return strings.Contains(stack, function) }) {
			n++
		}
	}
	return n
}

// checkBusyFunctions makes sure that a count of zero [busyFunctions] means something. It keeps a connection and a
// request open, and fails unless it finds three of them in the stacks, as it would after a renaming.
// [checkOpenWebSocketIsCounted] finds the fourth. The last one handles connections that this test cannot keep open.
func checkBusyFunctions(t *testing.T, client mixedClient) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	if err := client.request(ctx, "GET", "/", ""); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "a goroutine waits for the next request", func() bool {
		return countGoroutines("server.(*listener).unpark") > 0
	})

	var hanging sync.WaitGroup
	defer hanging.Wait()
	defer cancel()
	hanging.Go(func() { _ = client.request(ctx, "GET", "/hang", "") })
	for _, function := range []string{"server.(*Server).serveConn", "proxy.(*forwardCall)"} {
		testutil.Eventually(t, function+" handles a request", func() bool { return countGoroutines(function) > 0 })
	}
}

// checkOpenWebSocketIsCounted makes sure that a count of zero WebSockets means something, both in the metrics and in
// the stacks.
func checkOpenWebSocketIsCounted(t *testing.T, client mixedClient, gateway *harness.Node) {
	t.Helper()
	conn, err := client.openWebSocket("/socket")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	testutil.Eventually(t, "the metrics count one WebSocket", func() bool {
		return gateway.Metrics().Sum("gateway_websockets_active") == 1
	})
	testutil.Eventually(t, "a goroutine handles the WebSocket", func() bool {
		return countGoroutines("transport.(*Tunnel)") > 0
	})
}

// After any kind of failed request, no goroutine, connection, WebSocket or in-flight request remains.
func TestFaultsLeakNothing(t *testing.T) {
	testutil.RequireDisconnectDetection(t)

	// The upstream counts its open connections.
	var upstreamConns atomic.Int64
	upstream := httptest.NewTestServer(t, http.HandlerFunc(faultyUpstream))
	upstream.Config.ConnState = func(_ net.Conn, s http.ConnState) {
		switch s {
		case http.StateNew:
			upstreamConns.Add(1)
		case http.StateClosed, http.StateHijacked:
			upstreamConns.Add(-1)
		}
	}
	upstream.Start()
	gateway := startGateway(t, upstream.URL)

	// The client may keep more idle connections than it has workers, so it reuses them.
	client := mixedClient{addr: gateway.Addr, transport: &http.Transport{MaxIdleConnsPerHost: 32}}
	checkBusyFunctions(t, client)
	checkOpenWebSocketIsCounted(t, client, gateway)

	// Sixteen clients share the requests, 2000 by default. One in twenty fails, in one of eight ways.
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 16 {
		workers.Go(func() {
			for i := int(next.Add(1)); i <= *requests; i = int(next.Add(1)) {
				if err := client.send(t.Context(), i); err != nil {
					t.Error(err)
				}
			}
		})
	}
	workers.Wait()
	client.transport.CloseIdleConnections()

	testutil.Eventually(t, "all connections to the upstream are closed, the idle ones after some seconds", func() bool {
		return upstreamConns.Load() == 0
	})
	testutil.Eventually(t, "no goroutine handles a connection", func() bool {
		return countGoroutines(busyFunctions...) == 0
	})
	testutil.Eventually(t, "the metrics count no request and no connection", func() bool {
		m := gateway.Metrics()
		return m.Sum("http_requests_in_flight") == 0 &&
			m.Sum("gateway_connections_open") == 0
	})
	testutil.Eventually(t, "the metrics count no WebSocket", func() bool {
		return gateway.Metrics().Sum("gateway_websockets_active") == 0
	})
}

// An idle connection needs at most 12 KiB, which is a budget and not a derived number. That includes the client, which
// is in the same process.
func TestIdleConnectionsAreCheap(t *testing.T) {
	const limit = 12 << 10
	upstream := httptest.NewServer(http.HandlerFunc(faultyUpstream))
	defer upstream.Close()
	// The gateway must keep all connections open, although they are idle and come from one address.
	gateway := startGateway(t, upstream.URL, "idle_timeout_ms: 3600000", "max_connections_per_client: unlimited")

	memory := func() int {
		for range 3 { // each collection halves the unused part of a stack
			runtime.GC()
		}
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapInuse + m.StackInuse)
	}

	r := bufio.NewReader(nil) // shared, so that the client needs no buffer for each connection
	get := func(conn net.Conn) {
		t.Helper()
		fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		r.Reset(conn)
		resp, err := http.ReadResponse(r, nil)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("got %v, %v; want status 200", resp, err)
		}
		_ = resp.Body.Close()
	}

	// Each connection serves one request, and then stays idle.
	before := memory()
	conns := make([]net.Conn, *connections)
	for i := range conns {
		conn, err := net.Dial("tcp", gateway.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		get(conn)
		conns[i] = conn
	}

	var each int
	testutil.Eventually(t, fmt.Sprintf("each idle connection needs at most %d bytes", limit), func() bool {
		each = (memory() - before) / len(conns)
		return each <= limit
	})
	t.Logf("%d idle connections need %d bytes each", len(conns), each)

	// A sample shows that they still work. The step is arbitrary.
	for i := 0; i < len(conns); i += 97 {
		get(conns[i])
	}
}
