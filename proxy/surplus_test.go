//go:build unix

package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startSurplusUpstream starts an upstream that sends one response on its first connection. When the test
// calls say, it sends surplus bytes, which belong to no request. Other connections behave normally. say
// returns when the gateway has received the bytes. The gateway must connect with dial.
func startSurplusUpstream(t *testing.T, l net.Listener, answer, surplus string) (
	say func(), dial func(ctx context.Context, network, addr string) (net.Conn, error),
) {
	t.Helper()
	dialed := make(chan *net.TCPConn, 1)
	dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		select {
		case dialed <- c.(*net.TCPConn):
		default: // only the first connection
		}
		return c, nil
	}
	first := make(chan net.Conn, 1)
	var all sync.WaitGroup
	all.Go(func() {
		for next := answer; ; next = ok {
			c, err := l.Accept()
			if err != nil {
				return
			}
			select {
			case first <- c:
			default:
			}
			all.Go(func() {
				defer c.Close()
				for r := bufio.NewReader(c); ; {
					if _, err := readHead(r); err != nil {
						return
					}
					_, _ = c.Write([]byte(next))
				}
			})
		}
	})
	t.Cleanup(all.Wait)
	t.Cleanup(func() { _ = l.Close() })
	return func() {
		if _, err := (<-first).Write([]byte(surplus)); err != nil {
			t.Error(err)
		}
		c := <-dialed
		testutil.Eventually(t, "the bytes have arrived", func() bool { return hasUnreadBytes(c) })
	}, dial
}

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

// Bytes that an upstream sends on an idle connection are not a response to the next request. Examples are a
// late body after HEAD, or the 408 that some servers send before they close a connection.
func TestBytesOnIdleConnectionAreNotTheNextResponse(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "server")
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}

	type testCase struct {
		secure  bool
		method  string
		answer  string
		surplus string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.method, tc.answer, tc.surplus, tc.secure), func(t *testing.T) {
			t.Helper()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			config := configFor("http://" + l.Addr().String())
			if tc.secure {
				config = configFor("https://" + l.Addr().String())
				config.TLS.CAFile = filepath.Join(dir, "server.crt")
				l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{pair}})
			}
			say, dial := startSurplusUpstream(t, l, tc.answer, tc.surplus)
			b := newProxy(pool.Options{Dial: dial})
			t.Cleanup(b.Close) // runs first, so that the connections of the upstream end
			u := b.Forwarder("", config)
			forward(t, u, newExchange(t, request(tc.method, "/first")))
			say()
			ex := newExchange(t, get("/second"))
			res := forward(t, u, ex)
			if string(ex.Response.Body()) != "ok" || res.Tries != 1 {
				t.Errorf("%s, TLS %v: got %d in %d tries: %q",
					tc.method, tc.secure, ex.Response.StatusCode(), res.Tries, &ex.Response.Header)
			}
		})
	}

	const forged = "HTTP/1.1 200 OK\r\nX-Forged: yes\r\nContent-Length: 0\r\n\r\n"
	const bye = "HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
	for _, secure := range []bool{false, true} {
		f(testCase{secure: secure, method: "GET", answer: ok, surplus: forged})
		f(testCase{secure: secure, method: "GET", answer: "HTTP/1.1 304 Not Modified\r\n\r\n", surplus: forged})
		f(testCase{secure: secure, method: "GET", answer: ok, surplus: bye})
	}
}
