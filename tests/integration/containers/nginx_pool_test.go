//go:build containers

package containers

import (
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	local   = "127.0.0.1" // a gateway that runs, and the address from which nginx connects to it
	removed = "127.0.0.2" // a gateway whose container is gone
)

// withLongTimeouts are the changes for tests in which no timeout of nginx may expire, however busy the machine is. Like
// all changes, they are pairs of old and new text in the files of deploy/nginx.
func withLongTimeouts() []string {
	return []string{"_connect_timeout 100ms", "_connect_timeout 1m", "keepalive_timeout 1s", "keepalive_timeout 1h"}
}

// withSlowConnects are the changes that let a connection to a removed gateway time out after the next DNS lookup. nginx
// looks the gateways up every second.
func withSlowConnects() []string {
	return []string{
		"_connect_timeout 100ms", "_connect_timeout 4s",
		"_next_upstream_timeout 5s", "_next_upstream_timeout 1m",
	}
}

// A GET or HEAD without a body uses the pool of kept-alive connections. So three of them, from three connections of a
// client, reach the gateway on one.
func TestNginxKeepsItsConnectionsForReads(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local)
	balancer.serve(local, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Connection", r.RemoteAddr)
	}))
	balancer.start(withLongTimeouts()...)

	connections := map[string]bool{}
	for _, r := range []request{
		{name: "GET", method: "GET"},
		{name: "HEAD", method: "HEAD"},
		{name: "GET over HTTP/2", method: "GET", isHTTP2: true},
	} {
		resp, _ := r.send(t, local, balancer.url)
		connections[resp.Header.Get("X-Connection")] = true
	}

	if len(connections) != 1 || connections[""] { // "": no gateway has responded
		t.Errorf("the requests have arrived on the connections %v, want one", connections)
	}
}

// While requests wait for a connection to a removed gateway, DNS drops its address. A plain pool then gives them up.
// Here each must arrive once, also if only one gateway is left, for which nginx would not retry by default.
func TestNginxLosesNoRequestWhenAddressesChange(t *testing.T) {
	t.Parallel()
	t.Run("one gateway is left", func(t *testing.T) { testRemovalOfAGateway(t, local) })
	t.Run("two gateways are left", func(t *testing.T) { testRemovalOfAGateway(t, local, "127.0.0.3") })
}

// testRemovalOfAGateway sends requests of each kind, removes a gateway from DNS, and expects that each arrives once.
func testRemovalOfAGateway(t *testing.T, remaining ...string) {
	t.Parallel()
	balancer := newNginx(t, append(remaining, removed)...)
	balancer.ignoreConnections(removed)

	// A request that starts again keeps its exact URL, and the operator's edits.
	const target = "/a%2Fb//c/../%C3%A4%3F?e=%26&e=+"

	var served atomic.Int32
	for _, address := range remaining {
		balancer.serve(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			served.Add(1)
			if r.RequestURI != target || r.Header.Get("X-Tenant") != "shop" {
				t.Errorf("a gateway receives %s with %v, want %s with X-Tenant", r.RequestURI, r.Header, target)
			}

			body, _ := io.ReadAll(r.Body) // the client compares it
			_, _ = w.Write(body)
		}))
	}

	balancer.start(slices.Concat(withSlowConnects(), withEdit(ordinaryEdit))...)

	const each = 8 // so that some of each kind try the removed gateway first
	var requests sync.WaitGroup
	for _, r := range requestsOfEachKind() {
		for range each {
			requests.Go(func() {
				resp, body := r.send(t, local, balancer.url+target)
				if resp.StatusCode != http.StatusOK || body != r.body {
					t.Errorf("%s: got status %d and %d bytes, want 200 and %d",
						r.name, resp.StatusCode, len(body), len(r.body))
				}
				if resp.Header.Get("X-Frame-Options") != "DENY" {
					t.Errorf("%s: got the headers %v, want the operator's header too", r.name, resp.Header)
				}
			})
		}
	}
	testutil.Eventually(t, "nginx is forwarding the requests", func() bool { return served.Load() > 0 })
	balancer.resolveTo(remaining...)
	requests.Wait()

	if got, want := int(served.Load()), each*len(requestsOfEachKind()); got != want {
		t.Errorf("the gateways have received %d requests, want %d", got, want)
	}
}

// A gateway may have run a request to which it has not responded. Both gateways abort each POST, so a repetition on
// either would be counted.
func TestNginxNeverRepeatsAPost(t *testing.T) {
	t.Parallel()
	balancer := newNginx(t, local, "127.0.0.2")

	var received atomic.Int32
	for _, address := range *balancer.addresses.Load() {
		balancer.serve(address, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				received.Add(1)
				_, _ = io.Copy(io.Discard, r.Body)
				panic(http.ErrAbortHandler)
			}
		}))
	}
	balancer.start(withLongTimeouts()...)

	for _, r := range requestsOfEachKind() {
		if r.method != http.MethodPost {
			r.send(t, local, balancer.url) // can leave a connection in the pool
			continue
		}

		resp, _ := r.send(t, local, balancer.url)
		if count := received.Swap(0); count != 1 || resp.StatusCode != http.StatusBadGateway {
			t.Errorf("%s: got status %d after %d tries, want 502 after one", r.name, resp.StatusCode, count)
		}
	}
}

// A long URL in a redirect makes response headers that are too large for nginx.
func TestStrangerCannotMoveTrafficToOneGateway(t *testing.T) {
	t.Parallel()
	addresses := []string{local, "127.0.0.2", "127.0.0.3"}
	balancer := newNginx(t, addresses...)
	for _, address := range addresses {
		balancer.serve(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/login" {
				w.Header().Set("Location", "/"+strings.Repeat("x", 500<<10)) // proxy_buffer_size is 64k
			}
			_, _ = io.WriteString(w, address)
		}))
	}
	balancer.start(withLongTimeouts()...)

	// If nginx counted these failures, it would take two of the gateways out of the rotation.
	for range 2 {
		harness.Request(t, "GET", balancer.url+"/login", "")
	}

	served := map[string]int{}
	for range 30 {
		served[harness.Request(t, "GET", balancer.url, "").Body]++
	}
	for _, address := range addresses {
		if served[address] != 10 { // round robin over all three
			t.Errorf("%s has served %d of 30 requests, want 10", address, served[address])
		}
	}
}

// The address of a removed container does not respond, so nginx must soon try another gateway.
func TestNginxSkipsRemovedGatewayQuickly(t *testing.T) {
	t.Parallel()

	// The setting says how long a request waits, so the test reads it. A clock would also measure how busy the machine
	// is.
	for _, path := range []string{"deploy/nginx/default.conf", "deploy/nginx/admin.main"} {
		file := string(testutil.Must(os.ReadFile(harness.Path(path))))
		if strings.Count(file, "_connect_timeout 100ms;") != strings.Count(file, "_connect_timeout ") {
			t.Errorf("not all connect timeouts in %s are 100ms", path)
		}
	}

	balancer := newNginx(t, removed, local)
	balancer.ignoreConnections(removed)
	balancer.serve(local, http.HandlerFunc(discardBody))
	balancer.start()

	// nginx picks the first address at random. With its default connect timeout of 60 s, it would not try a second one,
	// because it stops trying after 5 s.
	for range 8 { // so that some try the removed gateway first
		for _, r := range requestsOfEachKind() {
			if resp, _ := r.send(t, local, balancer.url); resp.StatusCode != http.StatusOK {
				t.Fatalf("%s: got status %d, want 200 from the next gateway", r.name, resp.StatusCode)
			}
		}
		if got := harness.Request(t, "GET", "http://"+balancer.adminAddr, "").Status; got != http.StatusOK {
			t.Fatalf("the admin port: got status %d, want 200 from the next gateway", got)
		}
	}
}

// discardBody is a gateway that reads the request, and responds with 200.
func discardBody(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }

// ignoreConnections lets attempts to connect to a gateway get no response, because its listen queue is full.
func (n *nginx) ignoreConnections(address string) {
	n.t.Helper()
	listener := testutil.Must(net.Listen("tcp", net.JoinHostPort(address, n.port)))
	n.t.Cleanup(func() { _ = listener.Close() })

	var err error
	raw := testutil.Must(listener.(*net.TCPListener).SyscallConn())
	controlErr := raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
	if controlErr != nil || err != nil {
		n.t.Fatal(controlErr, err)
	}

	conn := testutil.Must(net.Dial("tcp", listener.Addr().String())) // the queue holds one
	n.t.Cleanup(func() { _ = conn.Close() })
}
