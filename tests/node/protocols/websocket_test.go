package protocols

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// upgradeHeaders are the header lines that ask for a WebSocket.
const upgradeHeaders = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n" +
	"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"

// acceptUpgrade is an upstream that accepts a WebSocket and passes the connection to use.
func acceptUpgrade(use func(conn net.Conn, r *bufio.Reader)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Connection") != "Upgrade" || r.Header.Get("Upgrade") != "websocket" {
			http.Error(w, fmt.Sprintf("no upgrade: %v", r.Header), http.StatusBadRequest)
			return
		}

		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()

		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
		use(conn, rw.Reader)
	}
}

// echoBytes sends back all that it receives.
func echoBytes(conn net.Conn, r *bufio.Reader) { _, _ = io.Copy(conn, r) }

// openWebSocket opens a WebSocket on /open/x. The gateway does not look at its frames, so tests send plain text.
func openWebSocket(t *testing.T, node *harness.Node) (net.Conn, *bufio.Reader) {
	t.Helper()
	conn, r := nodetest.Dial(t, node, getStart+upgradeHeaders+"\r\n")
	expectResponse(t, r, http.StatusSwitchingProtocols)
	return conn, r
}

func TestWebSocketIsForwardedCountedAndLogged(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(echoBytes))
	activeSockets := func() float64 { return node.Metrics().Sum("gateway_websockets_active") }

	conn, r := nodetest.Dial(t, node, getStart+upgradeHeaders+"X-Request-ID: websocket-1\r\n\r\n")
	// The client gets the headers of the upstream's 101, and its own request ID.
	expectHeaders(t, expectResponse(t, r, 101).Header, map[string]string{
		"Upgrade":              "websocket",
		"Connection":           "Upgrade",
		"Sec-Websocket-Accept": "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=",
		"X-Request-Id":         "websocket-1",
	})

	// Four messages of 10,000 bytes go there and back.
	for i := range 4 {
		message := strings.Repeat(fmt.Sprint(i), 10_000)
		go func() { _, _ = io.WriteString(conn, message) }()
		expectNext(t, r, message)
	}
	if got := activeSockets(); got != 1 {
		t.Errorf("%g WebSockets are counted, want 1", got)
	}

	_ = conn.Close()
	line := nodetest.WaitForLog(t, node, "websocket-1")
	expectInLine(t, line, `"status":101`, `"bytes_in":40000,"bytes_out":40000`)
	testutil.Eventually(t, "no WebSocket is counted", func() bool { return activeSockets() == 0 })
}

// Either side may send data together with its part of the handshake.
func TestWebSocketForwardsEarlyData(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(func(conn net.Conn, r *bufio.Reader) {
		_, _ = io.WriteString(conn, "from the upstream, ")
		echoBytes(conn, r)
	}))

	_, r := nodetest.Dial(t, node, getStart+upgradeHeaders+"\r\nfrom the client")

	expectResponse(t, r, 101)
	expectNext(t, r, "from the upstream, from the client")
}

// The upstream learns that the client has finished, and can still answer.
func TestWebSocketHalfClose(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(func(conn net.Conn, r *bufio.Reader) {
		all, _ := io.ReadAll(r)
		fmt.Fprintf(conn, "got %s", all)
	}))
	conn, r := openWebSocket(t, node)

	_, _ = io.WriteString(conn, "everything")
	_ = conn.(*net.TCPConn).CloseWrite()

	expectAll(t, r, "got everything")
}

func TestRejectedWebSocketDoesNotReachTheUpstream(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)

	for path, wantStatus := range map[string]int{"/users/x": 401, "/nowhere": 404} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			_, r := nodetest.Dial(t, node, "GET "+path+" HTTP/1.1\r\nHost: a\r\n"+upgradeHeaders+"\r\n")
			expectResponse(t, r, wantStatus)
		})
	}

	expectUpstreamCount(t, upstream, 0)
}

// If the upstream declines, the connection can be used for further requests.
func TestUpstreamDeclinesWebSocket(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "not here", http.StatusUpgradeRequired)
	})

	conn, r := nodetest.Dial(t, node, getStart+upgradeHeaders+"\r\n")
	expectAll(t, expectResponse(t, r, http.StatusUpgradeRequired).Body, "not here\n")

	fmt.Fprint(conn, "GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
	expectResponse(t, r, 200)
}

func TestStopWaitsForWebSockets(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 600000")
	upstream.Handle(acceptUpgrade(echoBytes))
	conn, r := openWebSocket(t, node)
	_, idle := nodetest.Dial(t, node, "GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
	_, _ = idle.ReadByte() // the response has come

	// Closing idle connections is the last step of a stop before the node waits.
	var stopping sync.WaitGroup
	stopping.Go(node.Stop)
	defer stopping.Wait()
	defer conn.Close()
	_, _ = io.Copy(io.Discard, idle)

	// The WebSocket still works. Many round trips give a stop that wrongly closes it the time to do so.
	for range 100 {
		_, _ = io.WriteString(conn, "x")
		expectNext(t, r, "x")
	}
}

// A response on a connection that has reached its maximum age closes it. A 101 must not.
func TestWebSocketOpensOnAnOldConnection(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "max_connection_age_ms: 1")
	acceptAndGreet := acceptUpgrade(func(conn net.Conn, _ *bufio.Reader) { _, _ = io.WriteString(conn, "hello") })
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(time.Millisecond) // so that the connection is too old
		acceptAndGreet(w, r)
	})

	_, r := openWebSocket(t, node)

	expectAll(t, r, "hello")
}

func TestStopClosesWebSocketsAfterTheDrainTimeout(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 1000")
	upstreamClosed := make(chan struct{})
	upstream.Handle(acceptUpgrade(func(_ net.Conn, r *bufio.Reader) {
		_, _ = io.Copy(io.Discard, r)
		close(upstreamClosed)
	}))
	_, r := openWebSocket(t, node)

	// Neither side closes the WebSocket, so this returns only after drain_timeout_ms.
	node.Stop()

	if rest, _ := io.ReadAll(r); len(rest) != 0 {
		t.Errorf("the client received %q, want only the end of the connection", rest)
	}
	testutil.Receive(t, "the upstream connection is closed", upstreamClosed)
}

// A whole office can share one address. Its open WebSockets and event streams must not use up its connections, neither
// to the gateway nor to the upstream. Ten of each are more than any of the three limits on connections allows.
func TestOpenStreamsDoNotCountAsConnections(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    connections: {max: 4, max_per_client: 2, wait_ms: 0}
`, "max_connections_per_client: 3")

	// The default upstream accepts WebSockets. These stay open.
	for range 10 {
		_, r := nodetest.Dial(t, node, "GET /ws HTTP/1.1\r\nHost: a\r\n"+upgradeHeaders+"\r\n")
		expectResponse(t, r, http.StatusSwitchingProtocols)
	}

	// From now on, the upstream begins endless responses of the type that the client accepts.
	end := make(chan struct{})
	defer close(end)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", r.Header.Get("Accept"))
		_ = http.NewResponseController(w).Flush()
		<-end
	})
	open := func(contentType string, wantStatus int) {
		t.Helper()
		_, r := nodetest.Dial(t, node, "GET /events HTTP/1.1\r\nHost: a\r\nAccept: "+contentType+"\r\n\r\n")
		expectResponse(t, r, wantStatus)
	}
	for range 10 {
		open("text/event-stream", 200)
	}

	// Slow downloads could keep others out, so they do count toward max_per_client.
	open("text/plain", 200)
	open("text/plain", 200)
	open("text/plain", 429)
}

// Open WebSockets hold permits of max_in_flight, of which one address gets a quarter. The lower numbers under
// connections do not apply to them.
func TestOpenWebSocketsOfOneClientAreLimited(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    connections: {max: 8, max_per_client: 2}
`, "max_in_flight: 40")
	const request = "GET /ws HTTP/1.1\r\nHost: a\r\n" + upgradeHeaders + "\r\n"

	for range 40 / 4 {
		_, r := nodetest.Dial(t, node, request)
		expectResponse(t, r, http.StatusSwitchingProtocols)
	}

	_, r := nodetest.Dial(t, node, request)
	expectResponse(t, r, http.StatusTooManyRequests)
	expectInLine(t, nodetest.WaitForLog(t, node, `"status":429`), "server.max_in_flight_per_client is 10")
}
