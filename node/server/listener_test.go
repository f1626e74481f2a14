package server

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

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The next client waits until another connection is closed.
func TestDescriptorsAreReservedForUpstreams(t *testing.T) {
	t.Parallel()
	l := newServer(t, func(o *Options) { o.MaxConns = func() int { return 1 } }).listener.ports[0]
	dial(t, l.Addr().String())
	first, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	dial(t, l.Addr().String())
	accepted := make(chan net.Conn, 1)
	go func() {
		conn, _ := l.Accept()
		accepted <- conn
	}()
	select {
	case <-accepted:
		t.Fatal("a client has a descriptor that is reserved for upstreams")
	case <-time.After(200 * time.Millisecond):
	}
	_ = first.Close()
	if conn := <-accepted; conn == nil {
		t.Error("no connection is accepted after the first is closed")
	} else {
		_ = conn.Close()
	}
}

// A client with too many connections is rejected even if no descriptor is free.
func TestRejectedConnectionsNeedNoFreeDescriptor(t *testing.T) {
	t.Parallel()
	l := newServer(t, func(o *Options) { o.MaxConnsPerClient = 1 }).listener.ports[0]
	l.listener.limits.total = func() int { return 1 }

	dial(t, l.Addr().String())
	first, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}

	second := dial(t, l.Addr().String())
	accepting := make(chan struct{})
	go func() {
		defer close(accepting)
		_, _ = l.Accept()
	}()
	defer func() { // in this order: Accept ends with the listener
		_ = first.Close()
		_ = l.Close()
		<-accepting
	}()

	response, err := io.ReadAll(second)
	isRejected := strings.HasPrefix(string(response), "HTTP/1.1 429 ")
	hasNoStore := strings.Contains(string(response), "Cache-Control: no-store\r\n")
	if err != nil || !isRejected || !hasNoStore {
		t.Errorf("the second connection got %q and %v, want a 429 that is not stored", response, err)
	}
}

func TestIdleConnectionsAreClosedWhenDescriptorsRunOut(t *testing.T) {
	t.Parallel()
	f := func(name string, connect func(t *testing.T, addr string)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newServer(t, func(o *Options) { o.Timeouts = fixed(Timeouts{Idle: time.Hour}) })
			s.listener.limits.total = func() int { return 10 }
			s.run(t)
			for range 11 {
				connect(t, s.Addr())
			}
			if got := s.listener.openConns(); got > 10 {
				t.Errorf("%d connections are open, want 10", got)
			}
		})
	}
	f("HTTP/1.1", func(t *testing.T, addr string) {
		conn := dial(t, addr)
		request(t, conn, bufio.NewReader(conn))
	})
	f("HTTP/2", func(t *testing.T, addr string) {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetUnencryptedHTTP2(true)
		t.Cleanup(transport.CloseIdleConnections)
		resp, err := (&http.Client{Transport: transport, Timeout: timeout}).Get("http://" + addr)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
	})
}

// A client whose connection was accepted gets a response, even if the port closes at that moment.
func TestClosingThePortLosesNoConnection(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "a way to close a port without losing connections")
	for range 8 {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			// The clients still connect after the port has closed. Another test could get an ephemeral port by then.
			s := startServer(t, func(o *Options) { o.Addr = testutil.Loopback(testutil.Ports(t, 1)[0]) })
			var clients sync.WaitGroup
			for range 8 {
				clients.Go(func() { connectUntilClosed(t, s.Addr()) })
			}
			testutil.Eventually(t, "the clients send requests", func() bool { return s.requests.Load() > 100 })
			s.stop()
			clients.Wait()
		})
	}
}

// connectUntilClosed sends requests, each on a connection of its own, until the port is closed.
func connectUntilClosed(t *testing.T, addr string) {
	for {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		_ = conn.SetDeadline(time.Now().Add(timeout))
		fmt.Fprintf(conn, "POST /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		if _, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil {
			t.Errorf("a client was connected and got no response: %v", err)
		}
		_ = conn.Close()
	}
}
