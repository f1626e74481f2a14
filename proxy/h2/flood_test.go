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

// proxyConn is a connection from a trusted proxy, whose requests name their clients in X-Forwarded-For.
type proxyConn struct {
	*rawConn
	nextStream  uint32
	releaseSlow chan struct{}
}

// dialAsProxy connects to a new server with a header limit of 1 KiB, in a synctest bubble. A blocked client gets a 429.
// Otherwise, the handler for /wait returns when its request is canceled, the one for /slow when releaseSlow is closed,
// and all others at once.
func dialAsProxy(t *testing.T) *proxyConn {
	t.Helper()
	releaseSlow := make(chan struct{})
	limits := testLimits
	limits.MaxHeaderBytes = 1 << 10

	server := &Server{
		Limits: fixed(limits),
		ClientOf: func(_ net.Conn, h *fasthttp.RequestHeader) netip.Addr {
			return netip.MustParseAddr(string(h.Peek("X-Forwarded-For")))
		},
		Handler: func(stream *Stream, ctx *fasthttp.RequestCtx) {
			switch {
			case stream.IsBlocked():
				ctx.SetStatusCode(429)
			case string(ctx.Path()) == "/wait":
				canceled := make(chan struct{})
				stream.OnAbort(func() { close(canceled) })
				<-canceled
			case string(ctx.Path()) == "/slow":
				<-releaseSlow
			}
		},
	}
	return &proxyConn{rawConn: dialPipe(t, server), nextStream: 1, releaseSlow: releaseSlow}
}

// takeStream returns the ID for a new stream.
func (c *proxyConn) takeStream() uint32 {
	stream := c.nextStream
	c.nextStream += 2
	return stream
}

// forward sends a GET request of a client, and returns its stream.
func (c *proxyConn) forward(client, path string, more ...string) uint32 {
	c.t.Helper()
	stream := c.takeStream()
	c.get(stream, path, append([]string{"x-forwarded-for", client}, more...)...)
	return stream
}

// forwardAndCancel sends n requests of a client, and resets each while its handler runs.
func (c *proxyConn) forwardAndCancel(client, path string, n int) {
	c.t.Helper()
	for range n {
		stream := c.forward(client, path)
		synctest.Wait()
		c.must(c.WriteRSTStream(stream, http2.ErrCodeCancel))
	}
}

// expectStatus checks what a new request of the client gets.
func (c *proxyConn) expectStatus(client, want string) {
	c.t.Helper()
	if got := c.nextEvent(c.forward(client, "/")); got != want {
		c.t.Errorf("%s: got %s, want %s", client, got, want)
	}
}

// A proxy multiplexes all its clients over one connection. One client must not abort the requests of the others. Each
// reset is a glitch, and more than maxGlitches would close the connection of a direct client.
func TestGlitchesBehindProxyCountForTheirClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)
		proxy.expectStatus(bystander, "200") // in stream 1, which is closed afterwards

		// The server resets these requests, because their declared body is missing.
		for range 2 * maxGlitches {
			proxy.forward(attacker, "/", "content-length", "1")
		}
		proxy.expectStatus(bystander, "200")

		// These resets are for a closed stream, as if clients canceled just when their responses were sent.
		for range 2 * maxGlitches {
			proxy.must(proxy.WriteRSTStream(1, http2.ErrCodeCancel))
		}
		proxy.expectStatus(bystander, "200")
	})
}

// Each canceled request is a glitch, and a client may have maxGlitches of them, which is 2,000.
func TestClientBehindProxyThatCancelsTooMuchIsBlockedForAWhile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)

		proxy.forwardAndCancel(attacker, "/wait", maxGlitches+1)

		proxy.expectStatus(attacker, "429")
		proxy.expectStatus(bystander, "200")

		time.Sleep(2 * time.Second) // the bucket drains by 200 glitches a second
		proxy.expectStatus(attacker, "200")
	})
}

// Handlers can take a while to end. Until then, they use up the streams of their client only. A client may have
// maxStreams (100) running handlers.
func TestCanceledRequestsBehindProxyCountWhileTheirHandlersRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)

		proxy.forwardAndCancel(attacker, "/slow", maxStreams)

		proxy.expectStatus(attacker, "429")
		proxy.expectStatus(bystander, "200")

		close(proxy.releaseSlow)
		synctest.Wait()
		proxy.expectStatus(attacker, "200")
	})
}

// A header that is too large is truncated, and the address that the proxy has added can be in the missing part. So its
// resets must not count for the address that is left, which more than maxGlitches would block.
func TestLargeHeaderBehindProxyBlocksNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)

		// The attacker claims to be the bystander, and pushes its real address beyond the limit of 1 KiB.
		for range 2 * maxGlitches {
			padding := strings.Repeat("x", 1<<10)
			stream := proxy.forward(bystander, "/wait", "x-large", padding, "x-forwarded-for", attacker)
			proxy.must(proxy.WriteRSTStream(stream, http2.ErrCodeCancel))
		}

		proxy.expectStatus(bystander, "200")
	})
}

// Trailers can be in flight when the server resets a stream. The server remembers only its last 64 resets, and a client
// can cause more than that.
func TestTrailersAfterManyResetsDoNotCloseTheConnectionOfAProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)

		// The handler responds before each request is complete, so the server resets its stream.
		for range maxStreams { // 100
			stream := proxy.takeStream()
			proxy.beginPost(stream, "/", "x-forwarded-for", attacker)
			proxy.expect(stream, "200", "NO_ERROR")
		}

		// The trailers of the very first request arrive, followed by a request of somebody else. The pipe has no
		// buffer, so the test reads in the background.
		event := make(chan string, 1)
		bystandersStream := proxy.nextStream
		go func() { event <- proxy.nextEvent(bystandersStream) }()
		proxy.must(proxy.writeLastHeader(1, []string{"x-sum", "1"}))
		proxy.forward(bystander, "/")

		if got := <-event; got != "200" {
			t.Errorf("the bystander got %s, want 200", got)
		}
	})
}

// A proxy is excused for the streams of its clients, but not for errors of the connection itself.
func TestProtocolErrorEndsConnectionOfProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)
		proxy.expectStatus(bystander, "200") // from its first request on, the connection counts as a proxy's

		proxy.must(proxy.WriteWindowUpdate(0, maxWindow)) // overflows the window of the connection

		proxy.expect(1, "GOAWAY FLOW_CONTROL_ERROR")
	})
}

// Go clients send a WINDOW_UPDATE for every 4 KiB that they read, so a fast download causes many frames. Only an update
// below that size (minWindowUpdate) counts as a glitch.
func TestDownloadIsNoFlood(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := dialAsProxy(t)
		event := make(chan string, 1)
		go func() { event <- proxy.nextEvent(1) }() // the status of the request below, or an earlier GOAWAY

		// Each small update would cost pingGlitches, a hundredth of a glitch.
		const updates = 1.1 * maxGlitches / pingGlitches // 10 % more than would be a flood if they were smaller
		for range int(updates) {
			proxy.must(proxy.WriteWindowUpdate(0, minWindowUpdate))
		}
		proxy.forward(bystander, "/")

		if got := <-event; got != "200" {
			t.Errorf("got %s, want 200", got)
		}
	})
}

// guardOfClient returns the guard that a proxy's connection uses for a request of client number i.
func guardOfClient(conn *serverConn, i int) *floodGuard {
	addr := netip.AddrFrom4([4]byte{192, 0, byte(i >> 8), byte(i)})
	conn.server.ClientOf = func(net.Conn, *fasthttp.RequestHeader) netip.Addr { return addr }
	return conn.guardOf(new(fasthttp.RequestHeader))
}

func TestMemoryForClientsBehindProxyIsBounded(t *testing.T) {
	t.Parallel()
	proxy := &serverConn{conn: &conn{}, server: &Server{}}

	// Three times as many clients as the table holds.
	for i := range 3 * maxProxiedClients {
		_ = guardOfClient(proxy, i).add(resetGlitches) // a client with a glitch is worth remembering

		if len(proxy.proxied) > maxProxiedClients {
			t.Fatalf("%d clients are known, want at most %d", len(proxy.proxied), maxProxiedClients)
		}
	}
}

// Otherwise, a client behind a proxy could keep starting requests while its canceled requests are still running.
func TestBusyClientsBehindProxyAreNotEvicted(t *testing.T) {
	t.Parallel()
	proxy := &serverConn{conn: &conn{}, server: &Server{}}
	busy := guardOfClient(proxy, 0)
	busy.running = maxStreams

	// The last client finds the table full, which evicts all idle ones.
	for i := range maxProxiedClients + 1 {
		guardOfClient(proxy, i)
	}

	if got := len(proxy.proxied); got != 2 {
		t.Errorf("%d clients are known, want the busy one and the last one", got)
	}
	if guardOfClient(proxy, 0) != busy {
		t.Error("the busy client has a new guard")
	}
}
