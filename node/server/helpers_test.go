package server

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// timeout only ends tests that would hang.
const timeout = testutil.Timeout

// fixed returns timeouts that never change. Omitted ones are too long for a test to reach.
func fixed(t Timeouts) func() Timeouts {
	return func() Timeouts {
		return Timeouts{Read: cmp.Or(t.Read, timeout), Write: cmp.Or(t.Write, timeout), Idle: cmp.Or(t.Idle, timeout)}
	}
}

// testServer responds to every request with 200.
type testServer struct {
	*Server
	requests atomic.Int64
	stop     func() // may be called more than once
}

// newServer opens a port. change may set further options.
func newServer(tb testing.TB, change func(*Options)) *testServer {
	tb.Helper()
	s := &testServer{}
	o := Options{
		Addr:           "127.0.0.1:0",
		Timeouts:       fixed(Timeouts{}),
		MaxHeaderBytes: 4096,
		MaxWindowBytes: 64 << 20,
		LimitAddr:      func(client netip.Addr) netip.Addr { return client },
		MaxConns:       func() int { return 1 << 20 },
		MaxBodyBytes:   func() int { return 1 << 20 },
		Proxies:        func() *clientip.Resolver { return &clientip.Resolver{} },
		Handler: func(ctx *fasthttp.RequestCtx, _ Request, err error) {
			if err != nil {
				ctx.Error(err.Error(), fasthttp.StatusBadRequest)
				return
			}
			s.requests.Add(1)
			ctx.SetBodyString("hello")
		},
		Registerer: prometheus.NewRegistry(),
	}
	if change != nil {
		change(&o)
	}

	server, err := Listen(o)
	if err != nil {
		tb.Fatal(err)
	}
	s.Server = server
	tb.Cleanup(func() { _ = server.Close() })
	return s
}

// startServer runs a server until the test ends.
func startServer(tb testing.TB, change func(*Options)) *testServer {
	tb.Helper()
	s := newServer(tb, change)
	s.run(tb)
	return s
}

func (s *testServer) run(tb testing.TB) {
	served := make(chan error, 1)
	go func() { served <- s.Serve() }()
	stopped := false
	s.stop = func() {
		if stopped {
			return
		}
		stopped = true
		s.StopAccepting(context.Background())
		s.Shutdown(context.Background())
		if err := <-served; err != nil {
			tb.Error(err)
		}
	}
	tb.Cleanup(s.stop)
}

// dial opens a connection that is closed when the test ends.
func dial(tb testing.TB, addr string) net.Conn {
	tb.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		tb.Fatal(err)
	}
	return closeLater(tb, conn)
}

func dialTLS(tb testing.TB, addr string, config *tls.Config) net.Conn {
	tb.Helper()
	conn, err := tls.Dial("tcp", addr, config)
	if err != nil {
		tb.Fatal(err)
	}
	return closeLater(tb, conn)
}

func closeLater(tb testing.TB, conn net.Conn) net.Conn {
	tb.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(timeout))
	return conn
}

// request sends a request on an open connection and reads the response.
func request(tb testing.TB, conn net.Conn, r *bufio.Reader) {
	tb.Helper()
	fmt.Fprintf(conn, "POST /x HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
	resp, err := http.ReadResponse(r, nil)
	if err != nil || resp.StatusCode != 200 {
		tb.Fatalf("got %v, %v", resp, err)
	}
	_, _ = io.Copy(io.Discard, resp.Body)
}

// waitUntilParked waits until the only connection is parked, so that fasthttp holds no buffers for it.
func (s *testServer) waitUntilParked(tb testing.TB) {
	tb.Helper()
	testutil.Eventually(tb, "the idle connection is parked", func() bool {
		s.listener.mu.Lock()
		defer s.listener.mu.Unlock()
		return len(s.listener.parked) == 1 && s.http.GetOpenConnectionsCount() == 0
	})
}
