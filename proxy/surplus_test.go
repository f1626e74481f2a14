//go:build unix

package proxy

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// surplusUpstream is an upstream that can send bytes on its first connection while that is idle.
type surplusUpstream struct {
	// The two ends of the first connection.
	gatewayEnd  chan *net.TCPConn
	upstreamEnd chan net.Conn
}

// startSurplusUpstream responds with firstResponse on its first connection, and with okResponse on all others. The
// gateway must connect with its dial.
func startSurplusUpstream(t *testing.T, listener net.Listener, firstResponse string) *surplusUpstream {
	t.Helper()
	upstream := &surplusUpstream{gatewayEnd: make(chan *net.TCPConn, 1), upstreamEnd: make(chan net.Conn, 1)}

	var running sync.WaitGroup
	running.Go(func() {
		for response := firstResponse; ; response = okResponse {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			select {
			case upstream.upstreamEnd <- conn:
			default:
			}
			running.Go(func() { newMemoryUpstream(always(response)).serve(conn) })
		}
	})

	t.Cleanup(running.Wait)
	t.Cleanup(func() { _ = listener.Close() })
	return upstream
}

// dial opens a TCP connection, and remembers the first one.
func (u *surplusUpstream) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	select {
	case u.gatewayEnd <- conn.(*net.TCPConn):
	default:
	}
	return conn, nil
}

// sendSurplus sends bytes on the first connection, and returns when they are in the gateway's socket.
func (u *surplusUpstream) sendSurplus(t *testing.T, surplus string) {
	t.Helper()
	if _, err := io.WriteString(<-u.upstreamEnd, surplus); err != nil {
		t.Error(err)
	}

	gatewayEnd := <-u.gatewayEnd
	testutil.Eventually(t, "the bytes have arrived", func() bool { return hasUnreadBytes(gatewayEnd) })
}

// hasUnreadBytes peeks into the receive buffer of a socket, without taking anything from it.
func hasUnreadBytes(c *net.TCPConn) bool {
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	n := 0
	err = raw.Control(func(fd uintptr) {
		n, _, _ = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	})
	return err == nil && n > 0
}

// Bytes that an upstream sends on an idle connection are not a response to the next request. Examples are a late body,
// or the 408 that some servers send before they close a connection.
func TestBytesOnIdleConnectionAreNotTheNextResponse(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	serverTLS := &tls.Config{Certificates: []tls.Certificate{testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))}}

	const forged = "HTTP/1.1 200 OK\r\nX-Forged: yes\r\nContent-Length: 0\r\n\r\n"
	const goodbye = "HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
	tests := []struct {
		name          string
		firstResponse string
		surplus       string
	}{
		{name: "a forged response after a 200", firstResponse: okResponse, surplus: forged},
		{name: "a forged response after a 304", firstResponse: "HTTP/1.1 304 Not Modified\r\n\r\n", surplus: forged},
		{name: "a 408", firstResponse: okResponse, surplus: goodbye},
	}
	for _, scheme := range []string{"http", "https"} {
		for _, test := range tests {
			t.Run(test.name+" over "+scheme, func(t *testing.T) {
				listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
				config := configFor(scheme + "://" + listener.Addr().String())
				if scheme == "https" {
					config.TLS.CAFile = certFile
					listener = tls.NewListener(listener, serverTLS)
				}
				upstream := startSurplusUpstream(t, listener, test.firstResponse)
				route := addRoute(newTestProxy(t, pool.Options{Dial: upstream.dial}), config)
				mustGet(t, route, "/first")

				upstream.sendSurplus(t, test.surplus)
				second := newExchange(t, get("/second"))
				result := forward(t, route, second)

				// The surplus has no body, so "ok" is the real response. Replacing the connection must cost no try.
				if string(second.Response.Body()) != "ok" || result.Tries != 1 {
					t.Errorf("got %q in %d tries, want the body ok in one", second.Response, result.Tries)
				}
			})
		}
	}
}
