package server

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A parked connection needs no buffers until the next request.
func TestIdleConnectionsAreParked(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	conn := dial(t, s.Addr())
	r := bufio.NewReader(conn)
	for range 2 {
		request(t, conn, r)
		s.waitUntilParked(t)
	}
	request(t, conn, r)
	request(t, conn, r)
	if got, open := s.requests.Load(), s.listener.openConns(); got != 4 || open != 1 {
		t.Errorf("the server received %d of 4 requests over %d connections", got, open)
	}
	s.waitUntilParked(t)
	_ = conn.Close()
	testutil.Eventually(t, "the connection is closed", func() bool { return s.listener.openConns() == 0 })
}

func TestIdleTLSConnectionsAreParked(t *testing.T) {
	t.Parallel()
	certified := httptest.NewTLSServer(nil) // only for its certificate
	defer certified.Close()
	s := startServer(t, func(o *Options) { o.TLS = &tls.Config{Certificates: certified.TLS.Certificates} })
	conn := dialTLS(t, s.Addr(), certified.Client().Transport.(*http.Transport).TLSClientConfig)
	r := bufio.NewReader(conn)
	request(t, conn, r)
	s.waitUntilParked(t)
	request(t, conn, r)
}

// Connections are parked after a second. That must not end them.
func TestParkedConnectionsAreClosedAfterTheIdleTimeout(t *testing.T) {
	t.Parallel()
	const idleTimeout = 1500 * time.Millisecond
	s := startServer(t, func(o *Options) { o.Timeouts = fixed(Timeouts{Idle: idleTimeout}) })
	start := time.Now()
	conn := dial(t, s.Addr())
	r := bufio.NewReader(conn)
	request(t, conn, r)
	if b, err := r.ReadByte(); err != io.EOF || time.Since(start) < idleTimeout {
		t.Errorf("got %q, %v after %v", b, err, time.Since(start))
	}
}

func TestStopClosesParkedConnections(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	conn := dial(t, s.Addr())
	r := bufio.NewReader(conn)
	request(t, conn, r)
	s.waitUntilParked(t)
	s.stop()
	if b, err := r.ReadByte(); err != io.EOF {
		t.Errorf("got %q, %v, want the end of the connection", b, err)
	}
}
