//go:build !race

package memory

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The tests in this file leave something behind that outlives its request. A bound for each backend, route or service
// is no bound for the node, so each attack runs with few and with many of them.

// largeField makes each fetch hold a large copy of its request.
var largeField = []string{"x-long", long(15_000)}

// cachedRoute returns the route /shop/*, with a cache and with backends from start. Each backend alone allows an
// address as many requests as the node does, so one backend is enough to reach the node's bound.
func cachedRoute(t *testing.T, backends int, start func(*testing.T) (addr string)) string {
	route := fmt.Sprintf(`
  - path: "/shop/*"
    cache: true
    connections: {max_per_client: %d, connect_timeout_ms: 600000}
    upstreams:
`, clientsOfAddress())
	for range backends {
		route += fmt.Sprintf("      - {url: \"http://%s\"}\n", start(t))
	}
	return route
}

// A stale response is served at once, and leaves a fetch behind that no limit on requests counts. The memory of these
// fetches must be bounded, and the same with 20 backends as with one.
func TestRevalidationsAreBoundedForTheNode(t *testing.T) {
	t.Parallel()
	checkSameMemory(t, fewAndMany{few: 1, many: 20}, func(t *testing.T, backends int) int {
		node := startLimitedNode(t, h1, cachedRoute(t, backends, startUpstream))

		// The cache gets ten times as many responses as an address can have requests in progress.
		urls := 10 * clientsOfAddress()
		storable := func(i int) request {
			return request{
				target: fmt.Sprint("/shop/?id=", i),
				reply:  reply{Body: 10, CacheControl: "max-age=1, stale-while-revalidate=3600"},
			}
		}
		fill := load{connections: 4, requests: urls, requestAt: storable, wantStatuses: []int{200}}
		if err := node.send(fill); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // now all are stale

		// The backends hang from now on, so a 200 is a stale response.
		askAgain := func(i int) request {
			return request{target: storable(i).target, fields: largeField, reply: reply{Hangs: true}}
		}
		attack := load{connections: 4, requests: urls, requestAt: askAgain, wantStatuses: []int{200}}
		return checkPeak(node, halfOfMemory(), func() error { return node.send(attack) })
	})
}

// A client that leaves can send its next request, while the cache fill of its last one is still connecting. The memory
// of these fills must be bounded, and the same with 20 unreachable backends as with one.
func TestAbandonedCacheFillsAreBoundedForTheNode(t *testing.T) {
	t.Parallel()
	checkSameMemory(t, fewAndMany{few: 1, many: 20}, func(t *testing.T, backends int) int {
		node := startLimitedNode(t, h2, cachedRoute(t, backends, startUnreachableBackend))

		// The address abandons ten times as many requests as it can have in progress.
		return checkPeak(node, halfOfMemory(), func() error {
			const streams = 50 // for each connection
			for first := 0; first < 10*clientsOfAddress(); first += streams {
				// The node may refuse the address once it has used its share, but not before.
				if err := askAndLeave(node, first, streams); err != nil && first == 0 {
					return err
				}
			}
			return nil
		})
	})
}

// askAndLeave asks for new URLs on one HTTP/2 connection, lets the node begin to fetch them, and resets the streams.
func askAndLeave(node *node, firstID, streams int) error {
	connected, err := node.connect()
	if err != nil {
		return err
	}
	client := connected.(*http2Client)
	defer client.conn.Close()

	var opened []uint32
	for i := range streams {
		r := request{target: fmt.Sprint("/shop/?id=", firstID+i), fields: largeField}
		if err := client.send(r, inResponse); err != nil {
			return err
		}
		opened = append(opened, client.id)
	}
	if err := ping(client.framer); err != nil { // the node has then read all requests, however busy the machine is
		return err
	}
	time.Sleep(patience)

	for _, id := range opened {
		if err := client.framer.WriteRSTStream(id, http2.ErrCodeCancel); err != nil {
			return err
		}
	}
	return ping(client.framer)
}

// startUnreachableBackend returns an address that drops SYNs, as a firewall does. Linux does that while a listener's
// backlog is full.
func startUnreachableBackend(t *testing.T) string {
	testutil.RequireLinux(t, "listeners that drop SYNs")
	listener := testutil.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	t.Cleanup(func() { _ = listener.Close() })

	var listenErr error
	err := testutil.Must(listener.SyscallConn()).Control(func(fd uintptr) { listenErr = syscall.Listen(int(fd), 0) })
	if err := errors.Join(err, os.NewSyscallError("listen", listenErr)); err != nil {
		t.Fatal(err)
	}

	// A backlog of 0 has room for one connection.
	occupant := testutil.Must(net.Dial("tcp", listener.Addr().String()))
	t.Cleanup(func() { _ = occupant.Close() })
	return listener.Addr().String()
}

// Each new URL leaves an answer of the authorization service in a cache. The memory of these answers must be bounded,
// and the same with 20 services as with one.
func TestAuthorizationAnswersAreBoundedForTheNode(t *testing.T) {
	if !*inContainer {
		t.Skip("NOT RUN: enough requests to fill the cache of forward_auth (make test-memory runs it)")
	}

	t.Parallel()
	checkSameMemory(t, fewAndMany{few: 1, many: 20}, func(t *testing.T, services int) int {
		var routes strings.Builder
		for i := range services {
			fmt.Fprintf(&routes, `
  - path: "/app-%[1]d/*"
    respond: {body: "welcome"}
    forward_auth: {url: "http://$UPSTREAM/app-%[1]d", timeout_ms: 60000, ttl_s: 3600,
                   request_headers: [X-Reply], upstream_headers: [Z-Long]}
`, i)
		}
		node := startLimitedNode(t, h1, routes.String())

		// An answer is cached only up to 8 KiB. Together, these take a quarter of the memory, and so twice as much as
		// any budget of the node.
		const answerBytes = 3900
		answers := memoryLimit() / 4 / answerBytes
		newURL := func(i int) request {
			return request{target: fmt.Sprintf("/app-%d/%d", i%services, i), reply: reply{Long: answerBytes}}
		}
		attack := load{connections: 8, requests: answers, requestAt: newURL, wantStatuses: []int{200}}
		return checkPeak(node, halfOfMemory(), func() error { return node.send(attack) })
	})
}

// Anybody can ask for the OpenAPI document of each open route. A route has only one, which cannot fill a budget of the
// node. So the comparison begins with 20 routes, whose documents are larger than any budget.
func TestOpenAPIDocumentsAreBoundedForTheNode(t *testing.T) {
	t.Parallel()
	checkSameMemory(t, fewAndMany{few: 20, many: 140}, func(t *testing.T, routes int) int {
		node := startLimitedNode(t, h1, documentedRoutes(t, routes))

		// The node may keep fewer documents, but must serve each.
		attack := load{connections: 1, requests: routes, requestAt: documentOfRoute, wantStatuses: []int{200}}
		checkPeak(node, halfOfMemory(), func() error { return node.send(attack) })

		// Compare what the node keeps. Its peak is mostly the garbage of the loads, and is set by the collection that
		// a busy machine has delayed the most. So it grows with the number of loads, even if they keep nothing.
		return node.heapStats().inUse
	})
}

// A document also takes memory while it is fetched, and while it waits to be translated. That must be bounded, and the
// same for 140 routes as for 20.
func TestOpenAPIFetchesAreBoundedForTheNode(t *testing.T) {
	if !*inContainer {
		t.Skip("NOT RUN: more readers than a small node allows one address (make test-memory runs it)")
	}

	t.Parallel()
	checkSameMemory(t, fewAndMany{few: 20, many: 140}, func(t *testing.T, routes int) int {
		node := startLimitedNode(t, h1, documentedRoutes(t, routes))

		// All readers come at once. So a fetch can time out, and the responses can exceed the address's buffered bytes.
		attack := load{
			connections:  routes,
			requests:     routes,
			requestAt:    documentOfRoute,
			wantStatuses: []int{200, 502, 503},
		}
		return checkPeak(node, halfOfMemory(), func() error { return node.send(attack) })
	})
}

// documentedRoutes returns routes that each have a large OpenAPI document, below the limit of 4 MiB.
func documentedRoutes(t *testing.T, count int) string {
	upstream := startDocumentServer(t, scaled(3_500_000))

	var routes strings.Builder
	for i := range count {
		fmt.Fprintf(&routes, `
  - {name: api-%[1]d, path: "/api-%[1]d/*", strip_prefix: "/api-%[1]d", upstream: %[2]q, openapi: "/openapi.json"}
`, i, upstream)
	}
	return routes.String()
}

// documentOfRoute asks for the document of one of [documentedRoutes].
func documentOfRoute(i int) request { return request{target: fmt.Sprint("/openapi.json?api=api-", i)} }

// startDocumentServer returns the URL of an upstream whose OpenAPI document has about size bytes.
func startDocumentServer(t *testing.T, size int) string {
	document := `{
		"openapi": "3.0.3",
		"info": {"title": "Shop", "version": "1", "description": "` + long(size) + `"},
		"paths": {"/items": {"get": {"responses": {"200": {"description": "All items"}}}}}
	}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, document)
	}))
	t.Cleanup(server.Close)
	return server.URL
}
