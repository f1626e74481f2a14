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

// handshake is the request for a WebSocket after its path, without the empty line at its end.
const handshake = " HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n" +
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

func echoBytes(conn net.Conn, r *bufio.Reader) { _, _ = io.Copy(conn, r) }

// openWebSocket requests a WebSocket. The response shows whether the upgrade succeeded. more is sent right after the
// request.
func openWebSocket(t *testing.T, n *harness.Node, path, headers, more string) (net.Conn, *bufio.Reader, *http.Response) {
	t.Helper()
	conn, r := nodetest.Dial(t, n, "GET "+path+handshake+headers+"\r\n"+more)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	return conn, r, resp
}

func TestWebSocket(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(echoBytes))
	conn, r, resp := openWebSocket(t, n, "/open/x", "X-Request-ID: websocket-1\r\n", "")
	if resp.StatusCode != 101 || resp.Header.Get("Upgrade") != "websocket" || resp.Header.Get("Connection") != "Upgrade" ||
		resp.Header.Get("Sec-Websocket-Accept") != "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" || resp.Header.Get("X-Request-Id") != "websocket-1" {
		t.Fatalf("got %d %v", resp.StatusCode, resp.Header)
	}
	for i := range 4 {
		want := strings.Repeat(fmt.Sprint(i), 10_000)
		go func() { _, _ = io.WriteString(conn, want) }()
		got := make([]byte, len(want))
		if _, err := io.ReadFull(r, got); err != nil || string(got) != want {
			t.Fatalf("message %d: got %.20q, %v", i, got, err)
		}
	}
	if got := n.Metrics().Sum("gateway_websockets_active"); got != 1 {
		t.Errorf("%g WebSockets are counted, want 1", got)
	}
	_ = conn.Close()
	line := nodetest.WaitForLog(t, n, "websocket-1")
	if !strings.Contains(line, `"status":101`) || !strings.Contains(line, `"bytes_in":40000,"bytes_out":40000`) {
		t.Errorf("the log line is %s", line)
	}
	testutil.Eventually(t, "no WebSocket is counted", func() bool { return n.Metrics().Sum("gateway_websockets_active") == 0 })
}

// Either side may send data together with its part of the handshake.
func TestWebSocketForwardsEarlyData(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(func(conn net.Conn, r *bufio.Reader) {
		_, _ = io.WriteString(conn, "early ")
		echoBytes(conn, r)
	}))
	_, r, _ := openWebSocket(t, n, "/open/x", "", "first")
	got := make([]byte, len("early first"))
	if _, err := io.ReadFull(r, got); err != nil || string(got) != "early first" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestWebSocketHalfClose(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(acceptUpgrade(func(conn net.Conn, r *bufio.Reader) {
		all, _ := io.ReadAll(r)
		fmt.Fprintf(conn, "got %s", all)
	}))
	conn, r, _ := openWebSocket(t, n, "/open/x", "", "")
	_, _ = io.WriteString(conn, "everything")
	_ = conn.(*net.TCPConn).CloseWrite()
	if got, err := io.ReadAll(r); string(got) != "got everything" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRejectedWebSocketDoesNotReachTheUpstream(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	for path, want := range map[string]int{"/users/x": 401, "/nowhere": 404} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			if _, _, resp := openWebSocket(t, n, path, "", ""); resp.StatusCode != want {
				t.Errorf("%s: status %d, want %d", path, resp.StatusCode, want)
			}
		})
	}
	if upstream.Count() != 0 {
		t.Errorf("%d requests reached the upstream", upstream.Count())
	}
}

// If the upstream declines, the connection can be used for further requests.
func TestUpstreamDeclinesWebSocket(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "not here", http.StatusUpgradeRequired) })
	conn, r, resp := openWebSocket(t, n, "/open/x", "", "")
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != 426 || string(body) != "not here\n" || err != nil {
		t.Errorf("got %d %q, %v", resp.StatusCode, body, err)
	}
	fmt.Fprintf(conn, "GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
	if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != 200 {
		t.Errorf("the next request got %v, %v", resp, err)
	}
}

func TestStopWaitsForWebSockets(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 600000")
	upstream.Handle(acceptUpgrade(func(conn net.Conn, r *bufio.Reader) { _, _ = io.Copy(conn, r) }))
	conn, r, _ := openWebSocket(t, n, "/open/x", "", "")

	_, idle := nodetest.Dial(t, n, "GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
	_, _ = idle.ReadByte()

	var stopping sync.WaitGroup
	stopping.Go(func() { n.Stop() })
	defer stopping.Wait()
	defer conn.Close()

	// Closing idle connections is the last step before the node waits.
	_, _ = io.Copy(io.Discard, idle)

	for range 100 {
		_, _ = io.WriteString(conn, "x")
		_, err := r.ReadByte()
		if err != nil {
			t.Fatalf("the WebSocket has ended during the drain: %v", err)
		}
	}
}

func TestWebSocketOpensOnAnOldConnection(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes, "max_connection_age_ms: 1")
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(time.Millisecond) // so that the connection is too old
		acceptUpgrade(func(conn net.Conn, _ *bufio.Reader) { _, _ = io.WriteString(conn, "hello") })(w, r)
	})

	_, r, _ := openWebSocket(t, n, "/open/x", "", "")
	if got, err := io.ReadAll(r); string(got) != "hello" {
		t.Errorf("got %q and %v, want the upstream's message", got, err)
	}
}

func TestStopClosesWebSocketsAfterTheDrainTimeout(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, nodetest.StreamRoutes, "drain_timeout_ms: 1000")
	upstreamClosed := make(chan struct{})
	upstream.Handle(acceptUpgrade(func(_ net.Conn, r *bufio.Reader) {
		_, _ = io.Copy(io.Discard, r)
		close(upstreamClosed)
	}))
	_, r, _ := openWebSocket(t, n, "/open/x", "", "")
	n.Stop()
	if rest, _ := io.ReadAll(r); len(rest) != 0 {
		t.Errorf("the client received %q", rest)
	}
	testutil.Receive(t, "the upstream connection is closed", upstreamClosed)
}

// A whole office can share one address. Its open WebSockets and event streams must not use up its connection limit.
func TestOpenStreamsDoNotCountAsConnections(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", auth_required: false, connections: {max: 4, max_per_client: 2, wait_ms: 0}}]
`, "max_connections_per_client: 3")
	for range 10 {
		_, r := nodetest.Dial(t, n, "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
			t.Fatalf("got %v and %v, want a WebSocket", resp, err)
		}
	}
	end := make(chan struct{})
	defer close(end)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", r.Header.Get("Accept"))
		_ = http.NewResponseController(w).Flush()
		<-end
	})
	open := func(accept string, want int) {
		t.Helper()
		_, r := nodetest.Dial(t, n, "GET /events HTTP/1.1\r\nHost: a\r\nAccept: "+accept+"\r\n\r\n")
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != want {
			t.Errorf("got %v and %v, want %d", resp, err, want)
		}
	}
	for range 10 {
		open("text/event-stream", 200)
	}
	open("text/plain", 200) // slow downloads could keep others out
	open("text/plain", 200)
	open("text/plain", 429)
}

// Open WebSockets hold permits of max_in_flight, of which one address gets a quarter.
func TestOpenWebSocketsOfOneClientAreLimited(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", auth_required: false, connections: {max: 8, max_per_client: 2}}]
`, "max_in_flight: 40")
	for i := range 11 {
		want := http.StatusSwitchingProtocols
		if i == 10 {
			want = http.StatusTooManyRequests
		}
		_, r := nodetest.Dial(t, n, "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
		if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != want {
			t.Errorf("WebSocket %d: got %v and %v, want %d", i+1, resp, err, want)
		}
	}
}
