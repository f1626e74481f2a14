package node_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The tests in this file need the hooks of export_test.go. Other tests of a whole node are in tests/node.

func TestPanicReturns500(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, nodetest.BasicRoutes)
	node.Gateway.BreakRoute(2) // from now on, the third route, /dead, follows a nil pointer

	node.Get("/dead").CheckProblem(t, 500, "internal")
	nodetest.WaitForLog(t, node, "panic in request handler", "nil pointer")

	if got := node.Get("/open/x").Status; got != 200 {
		t.Errorf("another route has status %d after a panic, want 200", got)
	}
}

func TestBlockedLogWriterDoesNotBlockRequests(t *testing.T) {
	t.Parallel()
	reader, log := io.Pipe() // every write blocks until the reader is closed
	defer reader.Close()
	gateway, stop := nodetest.Run(t, nodetest.ConfigFile(`
routes:
  - {path: /dead, upstream: "http://127.0.0.1:1", breaker: {failures: 2}}
  - {path: /panic, upstream: "http://127.0.0.1:1"}
`, "drain_timeout_ms: 1000"), log)
	gateway.BreakRoute(1) // /panic

	// Failed upstreams, an opening breaker and panics all write to the log. The number of rounds is arbitrary.
	for range 20 {
		if got := harness.Request(t, "GET", "http://"+gateway.Addr()+"/dead", "").Status; got != 502 && got != 503 {
			t.Errorf("/dead: got status %d, want 502, or 503 from the breaker", got)
		}
		if got := harness.Request(t, "GET", "http://"+gateway.Addr()+"/panic", "").Status; got != 500 {
			t.Errorf("/panic: got status %d, want 500", got)
		}
	}

	// The shutdown gives up on the blocked log within drain_timeout_ms.
	if err := stop(); err != nil {
		t.Errorf("stopped with %v, want no error for lost lines", err)
	}
}

// A node that has stopped must not respond, even if its process still runs.
func TestStopAbortsRequestsAfterTheDrainTimeout(t *testing.T) {
	t.Parallel()
	config := nodetest.ConfigFile("routes: []", "drain_timeout_ms: 400", nodetest.PublicMetrics)
	gateway, stop := nodetest.Run(t, config, io.Discard)

	// A request for the metrics hangs for longer than the drain may take.
	received, release := gateway.BlockMetrics()
	conn, err := net.Dial("tcp", gateway.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")
	<-received

	// Aborting a request is no error of the teardown step "requests". The other steps do not matter here.
	if err := stop(); err != nil && strings.Contains(err.Error(), "cannot stop requests") {
		t.Error(err)
	}
	release() // the handler could respond now

	if got, _ := io.ReadAll(conn); len(got) > 0 {
		t.Errorf("the node responded after it had stopped: %s", got)
	}
}
