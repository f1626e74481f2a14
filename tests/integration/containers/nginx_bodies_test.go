//go:build containers

package containers

import (
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// nginx's temporary files are in memory, and no limit of a gateway applies to a body that nginx is still storing. Each
// client sends only the first five bytes of its body, which must reach the gateway at once.
func TestNginxStoresNoBody(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	arrived := make(chan string, 1)
	balancer.serve(local, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		start := make([]byte, len("start"))
		_, _ = io.ReadFull(r.Body, start) // the test compares it
		arrived <- string(start)
	}))
	balancer.start(withLongTimeouts()...)

	checkArrival := func(t *testing.T) {
		t.Helper()
		if got := testutil.Receive(t, "the request reaches the gateway before its end", arrived); got != "start" {
			t.Errorf("the gateway receives %q, want the start of the body", got)
		}
	}
	f := func(name, addr, unfinishedRequest string) {
		t.Run(name, func(t *testing.T) {
			conn := testutil.Must(net.Dial("tcp", addr))
			defer conn.Close()

			testutil.Must(io.WriteString(conn, strings.ReplaceAll(unfinishedRequest, "\n", "\r\n")))

			checkArrival(t)
		})
	}

	// Neither the method, the announced length nor the port may make nginx store a body. The lengths are arbitrary.
	f("a small POST", balancer.addr, "POST / HTTP/1.1\nHost: a\nContent-Length: 100\n\nstart")
	f("a GET", balancer.addr, "GET / HTTP/1.1\nHost: a\nContent-Length: 100\n\nstart")
	f("a chunked GET", balancer.addr, "GET / HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\n\n5\nstart\n")
	// nginx chooses the way of a request by $http_transfer_encoding, which a name with an underscore sets too.
	f("a huge POST with a look-alike header", balancer.addr,
		"POST / HTTP/1.1\nHost: a\nContent-Length: 9000000000\nTransfer_Encoding: x 1\n\nstart")
	f("a POST to the admin port", balancer.adminAddr, "POST / HTTP/1.1\nHost: a\nContent-Length: 4000000\n\nstart")

	t.Run("a GET over HTTP/2 that has not announced it", func(t *testing.T) {
		body, client := io.Pipe()
		defer client.Close()
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetUnencryptedHTTP2(true)
		go func() {
			req := testutil.Must(http.NewRequestWithContext(t.Context(), "GET", balancer.url, body))
			if resp, err := transport.RoundTrip(req); err == nil { // only the request matters
				_ = resp.Body.Close()
			}
		}()

		testutil.Must(io.WriteString(client, "start"))

		checkArrival(t)
	})
}

// Over HTTP/2, nginx cannot tell that a GET has a body unless it has a Content-Length, so such a GET uses the pool of
// kept-alive connections, which is meant for requests without one. The body must still arrive whole.
func TestNginxPassesAnUnannouncedBody(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the client compares it
		_, _ = w.Write(body)
	}))
	balancer.start(withLongTimeouts()...)

	for _, size := range []int{100, 1 << 20} { // below and far above the size of nginx's buffers
		r := request{method: "GET", body: strings.Repeat("x", size), isChunked: true, isHTTP2: true}

		resp, received := r.send(t, stranger, balancer.url)

		if resp.StatusCode != http.StatusOK || received != r.body {
			t.Errorf("got status %d and %d bytes back, want 200 and %d", resp.StatusCode, len(received), size)
		}
	}
}

// A GET over HTTP/2 with a body of unknown length uses the pool. If DNS drops a gateway while nginx connects to it,
// nginx starts the request again. It may then fail, but no gateway may take a part of its body for all of it.
func TestNginxNeverCutsAnUnannouncedBody(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local, removed)
	balancer.ignoreConnections(removed)

	var arrived atomic.Int32
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		body, err := readBodyOrGiveUp(w, r)
		if err != nil {
			w.WriteHeader(http.StatusRequestTimeout)
			return
		}
		_, _ = w.Write(body)
	}))
	balancer.start(withSlowConnects()...)

	var requests sync.WaitGroup
	for _, size := range []int{100, 1 << 20} {
		for range 8 { // so that some try the removed gateway first
			requests.Go(func() {
				r := request{method: "GET", body: strings.Repeat("x", size), isChunked: true, isHTTP2: true}
				resp, received := r.send(t, local, balancer.url)
				if resp.StatusCode == http.StatusOK && received != r.body {
					t.Errorf("the gateway has taken %d of %d bytes for the whole body", len(received), size)
				}
			})
		}
	}
	testutil.Eventually(t, "nginx is forwarding the requests", func() bool { return arrived.Load() > 0 })
	balancer.resolveTo(local) // while other requests still wait for the removed gateway
	requests.Wait()
}

// readBodyOrGiveUp gives up on a body after two seconds, as a gateway does after server.read_timeout_ms.
func readBodyOrGiveUp(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	if err := http.NewResponseController(w).SetReadDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return nil, err
	}
	return io.ReadAll(r.Body)
}
