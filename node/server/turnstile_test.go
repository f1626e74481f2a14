package server

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// runQueue counts the goroutines that work for a client at the same time.
type runQueue struct {
	mu                         sync.Mutex
	length, longest, completed int
}

// work needs the CPU several times, as a goroutine does that the scheduler preempts.
func (q *runQueue) work() {
	q.mu.Lock()
	q.length++
	q.longest = max(q.longest, q.length)
	q.mu.Unlock()

	for range 5 {
		runtime.Gosched()
	}

	q.mu.Lock()
	q.length--
	q.completed++
	q.mu.Unlock()
}

// waitForLongest returns the longest queue, once all work is completed.
func (q *runQueue) waitForLongest(t *testing.T, works int) int {
	t.Helper()
	testutil.Eventually(t, "the work is completed", func() bool {
		q.mu.Lock()
		defer q.mu.Unlock()
		return q.completed == works
	})
	return q.longest
}

// http2Requests returns the bytes of a connection that opens n streams at once.
func http2Requests(n uint32) string {
	fields := [][2]string{{":method", "GET"}, {":scheme", "http"}, {":authority", "a"}, {":path", "/"}}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)

	out := bytes.NewBufferString(http2Opening)
	framer := http2.NewFramer(out, nil)
	for i := range n {
		block.Reset()
		for _, field := range fields {
			_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}) // a buffer cannot fail
		}
		_ = framer.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      2*i + 1,
			BlockFragment: block.Bytes(),
			EndStream:     true,
			EndHeaders:    true,
		})
	}
	return out.String()
}

// clientHello returns the first TLS record of a client.
func clientHello(config *tls.Config) string {
	client, server := net.Pipe()
	defer server.Close()
	go func() { _ = tls.Client(client, config).Handshake() }() // fails when the pipe is closed

	record := make([]byte, 16<<10)
	return string(record[:testutil.Must(server.Read(record))])
}

// One core makes the order of the goroutines independent of the machine's load. So this test is not parallel.
func TestOneAddressCannotFillTheRunQueue(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))

	const request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	serverTLS, clientTLS := selfSigned()
	clientTLS.ServerName = "example.com"

	tests := []struct {
		name           string
		conns          int
		sent           string // on each connection
		worksPerConn   int    // default: 1
		isTLS, isProxy bool
	}{
		{name: "requests", conns: 100, sent: request},
		{name: "pipelining", conns: 100, sent: strings.Repeat(request, 50), worksPerConn: 50},
		{name: "HTTP/2 streams", conns: 1, sent: http2Requests(100), worksPerConn: 100},
		{name: "TLS handshakes", conns: 100, sent: clientHello(clientTLS), isTLS: true},
		{
			name:    "the PROXY protocol",
			conns:   100,
			sent:    "PROXY TCP4 192.0.2.1 192.0.2.9 1000 80\r\n" + request,
			isProxy: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var queue runQueue
			server := startServer(t, func(o *Options) {
				o.Handler = func(*fasthttp.RequestCtx, Request, error) { queue.work() }
				if test.isTLS {
					o.Handler = func(*fasthttp.RequestCtx, Request, error) {} // gets the aborted handshakes
					o.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
						queue.work()
						return &serverTLS.Certificates[0], nil
					}}
				}
				if test.isProxy {
					o.AcceptsProxyHeader = netip.Addr.IsLoopback
					o.LimitAddr = trustLoopback
				}
			})

			var conns []net.Conn
			for range test.conns {
				conns = append(conns, dial(t, server.Addr()))
			}
			for _, conn := range conns {
				testutil.Must(io.WriteString(conn, test.sent))
			}

			// One goroutine passes in each round of the scheduler, and stays for five more. 20 leaves a wide margin.
			longest := queue.waitForLongest(t, test.conns*cmp.Or(test.worksPerConn, 1))
			if longest > 20 {
				t.Errorf("%d goroutines of one address were in the run queue, want at most 20", longest)
			}
		})
	}
}

// Downloads and a lingering close need no request, and no read of the HTTP server, to go on.
func TestLongTransfersPassTheTurnstile(t *testing.T) {
	t.Parallel()
	transfers := map[string]func(client net.Conn, conn *Conn){
		"a download": func(client net.Conn, conn *Conn) {
			go func() { _, _ = io.Copy(io.Discard, client) }()
			for range bytesPerPass / (16 << 10) {
				testutil.Must(conn.Write(make([]byte, 16<<10)))
			}
		},
		"a lingering close": func(client net.Conn, conn *Conn) {
			testutil.Must(io.WriteString(client, "the rest of a body"))
			_ = client.Close()
			conn.linger()
		},
	}
	for name, transfer := range transfers {
		t.Run(name, func(t *testing.T) {
			client, accepted := connectTo(t, newServer(t, defaultOptions).port())
			defer accepted.Close()

			// The test takes the place of the semaphore, and so sees a pass.
			conn := accepted
			conn.turnstile.permits = make(chan struct{})
			go transfer(client, conn)

			select {
			case <-conn.turnstile.permits:
				conn.turnstile.permits <- struct{}{}
			case <-time.After(testutil.Timeout):
				t.Error("the transfer has not passed the turnstile")
			}
		})
	}
}

// trustLoopback is an [Options.LimitAddr] with a trusted proxy on this machine.
func trustLoopback(addr netip.Addr) netip.Addr {
	if addr.IsLoopback() {
		return netip.Addr{}
	}
	return addr
}

// All clients behind the proxy would otherwise have the share of one address.
func TestTrustedProxyHasNoTurnstile(t *testing.T) {
	t.Parallel()
	server := newServer(t, func(o *Options) { o.LimitAddr = trustLoopback })

	_, accepted := connectTo(t, server.port())
	defer accepted.Close()

	if accepted.turnstile != nil {
		t.Error("the proxy has a turnstile")
	}
}

// Otherwise, each address that has ever connected would stay in memory.
func TestTurnstileEndsWithTheLastConnection(t *testing.T) {
	t.Parallel()
	server := newServer(t, defaultOptions)
	_, first := connectTo(t, server.port())
	_, second := connectTo(t, server.port())

	_ = first.Close()
	_ = first.Close() // must not count twice
	if got := len(server.listener.turnstiles); got != 1 {
		t.Errorf("with one connection left, there are %d turnstiles, want 1", got)
	}

	_ = second.Close()
	if got := len(server.listener.turnstiles); got != 0 {
		t.Errorf("without connections, there are %d turnstiles, want 0", got)
	}
}
