package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// requestOf returns a request of a client. Its body is a stream if it is larger than maxFrame.
func requestOf(t *testing.T, client, method, path string, size int) *Exchange {
	t.Helper()
	ex := newExchange(t, request(method, path))
	ex.Client.LimitAddr = netip.MustParseAddr(client)
	body := strings.Repeat("x", size)
	if size > 16<<10 {
		ex.Request.SetBodyStream(strings.NewReader(body), size)
	} else {
		ex.Request.SetBodyString(body)
	}
	return ex
}

// Bodies that an upstream does not read use up the window of their connection. No other request waits for it.
func TestUnreadBodiesDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	var waiting atomic.Int32
	url, connections := http2Upstream(t, false, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/unread" {
			waiting.Add(1)
			<-released
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
	})
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))
	var attack sync.WaitGroup
	defer attack.Wait()
	defer close(released)
	const window = 1 << 20 // of a connection to Go's server
	for _, size := range []int{2 * window, 16 << 10} {
		for range window / (16 << 10) {
			ex := requestOf(t, "192.0.2.1", "GET", "/unread", size)
			attack.Go(func() { _, _ = u.Forward(context.Background(), ex) })
			if size > window {
				break
			}
		}
	}
	testutil.Eventually(t, "the upstream has all requests", func() bool { return waiting.Load() == 1+window/(16<<10) })
	for _, client := range []string{"192.0.2.2", "192.0.2.1"} {
		for _, size := range []int{0, 100, 16 << 10, 100 << 10} {
			forward(t, u, requestOf(t, client, "POST", "/", size))
		}
	}
	if n := connections.Load(); n > 20 {
		t.Errorf("the upstream has %d connections for %d requests, want that they share some", n, waiting.Load())
	}
}

// Servers finish cancelled requests before they start new ones on the same connection. Some also close a connection
// after 100 resets.
func TestResetsDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	defer close(released)
	var waiting atomic.Int32
	url, _ := http2Upstream(t, false, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			waiting.Add(1)
			<-released
		}
	})
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))
	for range 300 { // Go's server runs 250 handlers for each connection
		ex := requestOf(t, "192.0.2.1", "GET", "/slow", 0)
		before := waiting.Load()
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			testutil.Eventually(t, "the upstream has the request", func() bool { return waiting.Load() > before })
			cancel()
		}()
		if _, err := u.Forward(ctx, ex); !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want that the request is aborted", err)
		}
	}
	forward(t, u, requestOf(t, "192.0.2.2", "GET", "/", 0))
}

func TestBurstOpensOneHTTP2Connection(t *testing.T) {
	t.Parallel()
	url, connections := http2Upstream(t, false, func(http.ResponseWriter, *http.Request) {})
	released := make(chan struct{})
	u := newTestProxy(t, pool.Options{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		<-released
		return new(net.Dialer).DialContext(ctx, network, addr)
	}}).Forwarder("", configFor(url))
	const clients, requests = 4, 5
	var burst sync.WaitGroup
	for i := range clients * requests {
		ex := requestOf(t, netip.AddrFrom4([4]byte{192, 0, 2, byte(i % clients)}).String(), "GET", "/", 0)
		burst.Go(func() {
			if _, err := u.Forward(context.Background(), ex); err != nil {
				t.Error(err)
			}
		})
	}
	b := (*u.upstreams[0].Backends())[0]
	testutil.Eventually(t, "all requests wait for a connection", func() bool {
		return b.Conns.InUse() == clients*requests
	})
	close(released)
	burst.Wait()
	if n := connections.Load(); n != 1 {
		t.Errorf("the burst has opened %d connections, want one", n)
	}
}

// Some servers allow only a few concurrent streams, and announce that in their initial SETTINGS.
func TestBurstToServerWithFewStreams(t *testing.T) {
	t.Parallel()
	const requests = 60
	var all sync.WaitGroup
	all.Add(requests)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		all.Done()
		all.Wait()
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Config.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 5}
	server.Start()
	defer server.Close()
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor("h2c://"+server.Listener.Addr().String()))
	var burst sync.WaitGroup
	defer burst.Wait()
	for i := range requests {
		ex := requestOf(t, netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}).String(), "POST", "/", 0)
		burst.Go(func() {
			if _, err := u.Forward(context.Background(), ex); err != nil {
				t.Error(err)
				all.Done() // nobody waits for it
			}
		})
	}
}
