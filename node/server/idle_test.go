package server

import (
	"bufio"
	"io"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The server parks an idle connection, so that it needs no buffers until its next request. The client must notice
// nothing.
func TestIdleConnectionsAreParked(t *testing.T) {
	t.Parallel()
	server := startServer(t, defaultOptions)
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)

	// The connection is parked twice, and then gets two requests without a pause.
	for range 2 {
		expectServed(t, conn, r)
		server.waitUntilParked(t)
	}
	expectServed(t, conn, r)
	expectServed(t, conn, r)
	if got, open := server.requests.Load(), server.listener.openConns(); got != 4 || open != 1 {
		t.Errorf("the server received %d of 4 requests over %d connections, want one", got, open)
	}

	// The server notices when the client of a parked connection leaves.
	server.waitUntilParked(t)
	_ = conn.Close()
	testutil.Eventually(t, "the connection is closed", func() bool { return server.listener.openConns() == 0 })
}

func TestIdleTLSConnectionsAreParked(t *testing.T) {
	t.Parallel()
	serverTLS, clientTLS := selfSigned()
	server := startServer(t, func(o *Options) { o.TLS = serverTLS })
	conn := dialTLS(t, server.Addr(), clientTLS)
	r := bufio.NewReader(conn)

	expectServed(t, conn, r)
	server.waitUntilParked(t)

	// The TLS session still works.
	expectServed(t, conn, r)
}

// Connections are parked after a second. That must neither end them early, nor keep them open for ever.
func TestParkedConnectionsAreClosedAfterTheIdleTimeout(t *testing.T) {
	t.Parallel()
	const idleTimeout = 1500 * time.Millisecond
	server := startServer(t, func(o *Options) { o.Timeouts = fixedTimeouts(Timeouts{Idle: idleTimeout}) })
	start := time.Now()
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)

	expectServed(t, conn, r)
	_, err := r.ReadByte()

	if took := time.Since(start); err != io.EOF || took < idleTimeout {
		t.Errorf("got %v after %v, want EOF after at least %v", err, took, idleTimeout)
	}
}

// A parked connection has no session that could notice a shutdown.
func TestStopClosesParkedConnections(t *testing.T) {
	t.Parallel()
	server := startServer(t, defaultOptions)
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)
	expectServed(t, conn, r)
	server.waitUntilParked(t)

	server.stop()

	if b, err := r.ReadByte(); err != io.EOF {
		t.Errorf("got %q, %v, want the end of the connection", b, err)
	}
}
