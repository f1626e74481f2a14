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

// With MaxConns connections open, the next client waits until one of them is closed. The same mechanism keeps file
// descriptors free for upstreams.
func TestClientAboveMaxConnsWaitsForAConnectionToClose(t *testing.T) {
	t.Parallel()
	port := newServer(t, func(o *Options) { o.MaxConns = func() int { return 1 } }).port()
	_, first := connectTo(t, port)

	// A second client is not accepted. The 200 ms are arbitrary: a wrong accept would return at once.
	dial(t, port.Addr().String())
	accepted := make(chan *Conn, 1)
	go func() {
		conn, _ := port.accept()
		accepted <- conn
	}()
	select {
	case <-accepted:
		t.Fatal("a client has a descriptor that is reserved for upstreams")
	case <-time.After(200 * time.Millisecond):
	}

	_ = first.Close()

	second := <-accepted
	if second == nil {
		t.Fatal("no connection is accepted after the first is closed")
	}
	_ = second.Close()
}

// A client with too many connections is rejected even if no descriptor is free.
func TestRejectedConnectionsNeedNoFreeDescriptor(t *testing.T) {
	t.Parallel()
	server := newServer(t, func(o *Options) { o.MaxConnsPerClient = 1 })
	server.listener.limits.total = func() int { return 1 } // as if the descriptors allowed only one client
	port := server.port()
	_, first := connectTo(t, port) // reaches both limits

	second := dial(t, port.Addr().String())
	// accept sends the rejection itself, and keeps waiting for a client that it can return.
	var accepting sync.WaitGroup
	accepting.Go(func() { _, _ = port.accept() })
	defer func() { // in this order: accept ends with the listener
		_ = first.Close()
		_ = port.Close()
		accepting.Wait()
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
	const maxConns = 10

	// Each client is served on a new connection, and leaves it open.
	clients := map[string]func(t *testing.T, addr string){
		"HTTP/1.1": func(t *testing.T, addr string) {
			conn := dial(t, addr)
			expectServed(t, conn, bufio.NewReader(conn))
		},
		"HTTP/2": func(t *testing.T, addr string) {
			transport := &http.Transport{Protocols: new(http.Protocols)}
			transport.Protocols.SetUnencryptedHTTP2(true)
			t.Cleanup(transport.CloseIdleConnections)

			client := &http.Client{Transport: transport, Timeout: testutil.Timeout}
			resp, err := client.Get("http://" + addr)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
		},
	}
	for protocol, requestAndStayIdle := range clients {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			server := newServer(t, func(o *Options) { o.Timeouts = fixedTimeouts(Timeouts{Idle: time.Hour}) })
			// As if the descriptors allowed no more clients.
			server.listener.limits.total = func() int { return maxConns }
			server.run(t)

			// No connection times out within the test, so the last client is served only if the server evicts one.
			for range maxConns + 1 {
				requestAndStayIdle(t, server.Addr())
			}

			if got := server.listener.openConns(); got > maxConns {
				t.Errorf("%d connections are open, want at most %d", got, maxConns)
			}
		})
	}
}

// A client whose connection was accepted gets a response, even if the port closes at that moment.
func TestClosingThePortLosesNoConnection(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "a way to close a port without losing connections")

	// It is a race, so it runs several times.
	for range 8 {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			// The clients still connect after the port has closed. Another test could get an ephemeral port by then.
			server := startServer(t, func(o *Options) { o.Addr = testutil.Loopback(testutil.Ports(t, 1)[0]) })
			var clients sync.WaitGroup
			for range 8 {
				clients.Go(func() { connectUntilClosed(t, server.Addr()) })
			}
			// Any number would do that shows the clients in full swing.
			testutil.Eventually(t, "the clients send requests", func() bool { return server.requests.Load() > 100 })

			server.stop()
			clients.Wait()
		})
	}
}

// connectUntilClosed sends requests, each on a connection of its own, until the port is closed. Each must get a
// response.
func connectUntilClosed(t *testing.T, addr string) {
	for {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}

		_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
		fmt.Fprintf(conn, "POST /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		if _, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil {
			t.Errorf("a client was connected and got no response: %v", err)
		}
		_ = conn.Close()
	}
}
