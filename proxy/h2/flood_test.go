package h2

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// proxyConn is a connection from a proxy, whose requests identify their clients. The handler for /wait returns when its
// request is canceled, and the handler for /slow when slow is closed.
type proxyConn struct {
	*rawConn
	next uint32 // stream
	slow chan struct{}
}

func dialAsProxy(t *testing.T) *proxyConn {
	t.Helper()
	slow := make(chan struct{})
	limits := testLimits
	limits.MaxHeaderBytes = 1 << 10
	s := &Server{
		Limits: fixed(limits),
		ClientOf: func(_ net.Conn, h *fasthttp.RequestHeader) netip.Addr {
			return netip.MustParseAddr(string(h.Peek("X-Forwarded-For")))
		},
	}
	s.Handler = func(stream *Stream, ctx *fasthttp.RequestCtx) {
		switch {
		case stream.IsBlocked():
			ctx.SetStatusCode(429)
		case string(ctx.Path()) == "/wait":
			canceled := make(chan struct{})
			stream.OnAbort(func() { close(canceled) })
			<-canceled
		case string(ctx.Path()) == "/slow":
			<-slow
		}
	}
	client, server := net.Pipe()
	t.Cleanup(func() {
		_ = client.Close()
		time.Sleep(time.Minute) // until the handlers have ended
	})
	go func() { _ = s.ServeConn(server, netip.Addr{}) }() // the test checks what the proxy sees
	return &proxyConn{rawConn: newRawConn(t, client), next: 1, slow: slow}
}

// send sends a request and returns its stream.
func (c *proxyConn) send(client, path string, more ...string) uint32 {
	c.t.Helper()
	fields := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", path, "x-forwarded-for", client}
	fields = append(fields, more...)
	c.must(c.request(c.next, fields...))
	c.next += 2
	return c.next - 2
}

// cancel sends requests and resets them while their handlers run.
func (c *proxyConn) cancel(client, path string, n int) {
	c.t.Helper()
	for range n {
		stream := c.send(client, path)
		synctest.Wait()
		c.must(c.WriteRSTStream(stream, http2.ErrCodeCancel))
	}
}

func (c *proxyConn) check(client, want string) {
	c.t.Helper()
	if got := c.result(c.send(client, "/")); got != want {
		c.t.Errorf("%s: got %s, want %s", client, got, want)
	}
}

const attacker, other = "192.0.2.1", "192.0.2.2"

// A proxy multiplexes all its clients over one connection. One client must not abort the requests of the others.
func TestGlitchesBehindProxyCountForTheirClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		c.check(other, "200")
		for range 2 * maxGlitches {
			c.send(attacker, "/", "content-length", "1") // too short, so the server resets it
		}
		c.check(other, "200")
		for range 2 * maxGlitches {
			// The client has canceled the request just when the response was sent.
			c.must(c.WriteRSTStream(1, http2.ErrCodeCancel))
		}
		c.check(other, "200")
	})
}

func TestClientBehindProxyCancelsTooMuch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		c.cancel(attacker, "/wait", maxGlitches+1)
		c.check(attacker, "429")
		c.check(other, "200")
		time.Sleep(2 * time.Second)
		c.check(attacker, "200")
	})
}

// Handlers can take a while to end. Until then, they use up the streams of their client only.
func TestCancelledRequestsBehindProxyStillRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		c.cancel(attacker, "/slow", maxStreams)
		c.check(attacker, "429")
		c.check(other, "200")
		close(c.slow)
		synctest.Wait()
		c.check(attacker, "200")
	})
}

// The address of the client can be in the part of the header that is missing.
func TestLargeHeaderBehindProxyBlocksNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		for range 2 * maxGlitches {
			stream := c.send(other, "/wait", "x-large", strings.Repeat("x", 1<<10), "x-forwarded-for", attacker)
			c.must(c.WriteRSTStream(stream, http2.ErrCodeCancel))
		}
		c.check(other, "200")
	})
}

// Trailers can be in flight when the server resets a stream, and a client can repeat that any number of times.
func TestTrailersAfterManyResetsBehindProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		fields := []string{
			":method", "POST", ":scheme", "http", ":authority", "a", ":path", "/",
			"x-forwarded-for", attacker,
		}
		for range maxStreams {
			headers := http2.HeadersFrameParam{StreamID: c.next, BlockFragment: c.fields(fields...), EndHeaders: true}
			c.must(c.WriteHeaders(headers))
			if first, second := c.result(c.next), c.result(c.next); first != "200" || second != "NO_ERROR" {
				t.Fatalf("got %s and %s, want the response and then a reset", first, second)
			}
			c.next += 2
		}
		result := make(chan string, 1)
		next := c.next
		go func() { result <- c.result(next) }()
		c.must(c.request(1, "x-sum", "1"))
		c.send(other, "/")
		if got := <-result; got != "200" {
			t.Errorf("the next request: got %s, want 200", got)
		}
	})
}

func TestProtocolErrorEndsConnectionOfProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		c.check(other, "200")
		c.must(c.WriteWindowUpdate(0, 1<<31-1))
		if got := c.result(1); got != "GOAWAY FLOW_CONTROL_ERROR" {
			t.Errorf("got %s, want the end of the connection", got)
		}
	})
}

// Go clients send a WINDOW_UPDATE for every 4 KiB that they read, so a fast download causes many frames.
func TestDownloadIsNoFlood(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := dialAsProxy(t)
		result := make(chan string, 1)
		go func() { result <- c.result(1) }()
		for range int(1.1 * maxGlitches / pingGlitches) {
			c.must(c.WriteWindowUpdate(0, minWindowUpdate))
		}
		c.send(other, "/")
		if got := <-result; got != "200" {
			t.Errorf("got %s, want 200", got)
		}
	})
}

// However many clients there are, the memory for them is bounded.
func TestClientsBehindProxyAreEvicted(t *testing.T) {
	t.Parallel()
	c := &serverConn{conn: &conn{}, server: &Server{}}
	for i := range 3 * maxProxiedClients {
		addr := netip.AddrFrom4([4]byte{192, 0, byte(i >> 8), byte(i)})
		c.server.ClientOf = func(net.Conn, *fasthttp.RequestHeader) netip.Addr { return addr }
		_ = c.guardOf(nil).add(1)
		if len(c.proxied) > maxProxiedClients {
			t.Fatalf("%d clients are known, want at most %d", len(c.proxied), maxProxiedClients)
		}
	}
}

// Otherwise, a client behind a proxy could keep starting requests while its canceled requests are still running.
func TestBusyClientsBehindProxyAreNotEvicted(t *testing.T) {
	t.Parallel()
	var addr netip.Addr
	clientOf := func(net.Conn, *fasthttp.RequestHeader) netip.Addr { return addr }
	c := &serverConn{conn: &conn{}, server: &Server{ClientOf: clientOf}}
	guardOf := func(i int) *floodGuard {
		addr = netip.AddrFrom4([4]byte{192, 0, byte(i >> 8), byte(i)})
		return c.guardOf(nil)
	}
	busy := guardOf(0)
	busy.running = maxStreams
	for i := range maxProxiedClients + 1 {
		guardOf(i)
	}
	if len(c.proxied) != 2 || guardOf(0) != busy {
		t.Errorf("%d clients are known, want the busy one and the last one", len(c.proxied))
	}
}
