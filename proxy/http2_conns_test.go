package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// maxBufferedRequest is the size of the largest request body that these tests do not stream. It fills one DATA frame.
const maxBufferedRequest = 16 << 10

// withBody gives a request a body of this size. It is streamed if it is larger than maxBufferedRequest.
func withBody(exchange *Exchange, size int) *Exchange {
	body := strings.Repeat("x", size)
	if size > maxBufferedRequest {
		exchange.Request.SetBodyStream(strings.NewReader(body), size)
	} else {
		exchange.Request.SetBodyString(body)
	}
	return exchange
}

// Bodies that an upstream does not read use up the flow control window of their connection. No other request may have
// to wait for that window.
func TestUnreadBodiesDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	var unread atomic.Int32
	url, connections := startH2CUpstream(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/unread" {
			unread.Add(1)
			<-released
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
	})
	route := newTestRoute(t, url)
	var attack sync.WaitGroup
	defer attack.Wait()
	defer close(released)
	sendUnread := func(size int) {
		exchange := withBody(newExchangeFrom(t, attackerIPv4, get("/unread")), size)
		attack.Go(func() { _, _ = route.Forward(context.Background(), exchange) })
	}

	// The attacker fills a window with one large body, and another with 64 small ones.
	const window = 1 << 20 // of a connection to Go's server
	const smallBodies = window / maxBufferedRequest
	sendUnread(2 * window)
	for range smallBodies {
		sendUnread(maxBufferedRequest)
	}
	testutil.Eventually(t, "the upstream has all requests", func() bool { return unread.Load() == 1+smallBodies })

	// Further requests get a response, even the attacker's.
	for _, client := range []string{userIP, attackerIPv4} {
		// No body, a small one, the largest buffered one, and a streamed one.
		for _, size := range []int{0, 100, maxBufferedRequest, 100 << 10} {
			forward(t, route, withBody(newExchangeFrom(t, client, request("POST", "/")), size))
		}
	}

	// That must not take a connection for each of the 65 unread bodies. 20 is a loose bound.
	if got := connections.Load(); got > 20 {
		t.Errorf("the upstream has %d connections for %d requests, want at most 20", got, unread.Load())
	}
}

// Servers finish cancelled requests before they start new ones on the same connection. Some also close a connection
// after 100 resets.
func TestResetsDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	defer close(released)
	arrived := make(chan struct{}, 1)
	url, _ := startH2CUpstream(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			arrived <- struct{}{}
			<-released // even after the request is cancelled
		}
	})
	route := newTestRoute(t, url)

	// The attacker leaves more handlers behind than the 250 that Go's server runs for one connection. After 25 resets
	// (maxStreamsPerClient), a connection is reserved for the attacker, so the user gets another one.
	for range 300 {
		ctx, cancel := context.WithCancel(t.Context())
		done := forwardInBackground(ctx, route, newExchangeFrom(t, attackerIPv4, get("/slow")))
		testutil.Receive(t, "the upstream has the request", arrived)
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want a cancellation", err)
		}
	}

	if err := getFrom(t, route, userIP, "/"); err != nil { // it would time out behind those handlers
		t.Errorf("the user got %v, want a response", err)
	}
}

func TestBurstOpensOneHTTP2Connection(t *testing.T) {
	t.Parallel()
	url, connections := startH2CUpstream(t, func(http.ResponseWriter, *http.Request) {})
	mayConnect := make(chan struct{})
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		<-mayConnect
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	route := newRoute(newTestProxy(t, pool.Options{Dial: dial}), url)

	// All requests of four clients arrive before the first connection is open. Each client has 5, which is less than
	// the 25 streams that it may have on a shared connection.
	const requests = 20
	var burst []<-chan error
	for i := range requests {
		exchange := newExchangeFrom(t, fmt.Sprint("192.0.2.", i%4), get("/"))
		burst = append(burst, forwardInBackground(context.Background(), route, exchange))
	}
	conns := route.balancer.Backends()[0].Conns
	testutil.Eventually(t, "all requests wait for a connection", func() bool { return conns.InUse() == requests })

	close(mayConnect)
	for _, done := range burst {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}

	if got := connections.Load(); got != 1 {
		t.Errorf("the burst has opened %d connections, want 1", got)
	}
}

// Some servers allow only a few concurrent streams, and announce that in their initial SETTINGS. The gateway then opens
// more connections, and neither queues nor fails a request.
func TestBurstToServerWithFewStreamsIsServedAllAtOnce(t *testing.T) {
	t.Parallel()
	// The upstream responds only when it has all 60 requests, but allows only 5 on a connection.
	const requests = 60
	var missing sync.WaitGroup
	missing.Add(requests)
	server, _ := newH2CServer(t, func(http.ResponseWriter, *http.Request) {
		missing.Done()
		missing.Wait()
	})
	server.Config.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 5}
	server.Start()
	route := newTestRoute(t, "h2c://"+server.Listener.Addr().String())

	var burst sync.WaitGroup
	for client := range requests {
		exchange := newExchangeFrom(t, fmt.Sprint("192.0.2.", client), request("POST", "/"))
		burst.Go(func() {
			if _, err := route.Forward(context.Background(), exchange); err != nil {
				t.Errorf("client %d got %v, want a response", client, err)
				missing.Done() // so that the others do not wait for this request
			}
		})
	}
	burst.Wait()
}
