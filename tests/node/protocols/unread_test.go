package protocols

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// headersOnly is the HTTP/2 window of a client that never reads a body.
const headersOnly = 0

// All readers of /metrics within a second share one body, and the node keeps only a few bodies for slow readers. The
// test is not parallel, because it measures the heap.
func TestUnreadMetricsNeedLittleMemory(t *testing.T) {
	const (
		routeCount = 200 // for a large page of metrics
		readers    = 80
	)
	routes := "routes:\n"
	for i := range routeCount {
		routes += fmt.Sprintf("  - {path: /%d, respond: {}, rate_limit: {rps: 1}}\n", i)
	}
	clock := testutil.NewClock(time.Now())
	node := harness.StartWithClock(t, nodetest.ConfigFile(routes, nodetest.PublicMetrics), clock.Now)
	for i := range routeCount {
		node.Get(fmt.Sprint("/", i)) // creates the series of the route
	}

	// Each reader asks for a format of its own, but must not get a copy of its own.
	client := dialWithWindow(t, node, headersOnly)
	before := liveHeapAndStacks()
	var size int
	for i := range readers {
		_, size = client.getHeader("/metrics",
			"accept", fmt.Sprint("text/plain;escaping=dots;a=", i),
			"accept-encoding", fmt.Sprint("coding", i))
	}
	// With a copy for each reader, it would be 80 times the size. The 20 is slack for the streams and the rendering.
	if used := int(liveHeapAndStacks() - before); used > 20*size {
		t.Errorf("%d readers of %d bytes use %d bytes, want at most 20 times the size", readers, size, used)
	}
	if len(client.resets) > 0 {
		t.Errorf("the streams %v were reset, want none", client.resets)
	}

	// An honest reader gets the same body.
	body := node.Get("/metrics", "Accept-Encoding", "identity").Body
	if len(body) != size || !strings.Contains(body, "\nhttp_requests_total{") {
		t.Errorf("another reader got %d bytes, want the %d bytes that the first one has caused", len(body), size)
	}

	// The node keeps eight bodies. So eight newer ones evict the first, which resets its readers, and no others.
	lastOldReader := client.lastStream
	for range 8 {
		clock.Advance(time.Second) // so that a new body is rendered
		client.getHeader("/metrics")
	}
	for len(client.resets) < readers {
		client.readFrame()
	}
	if slices.Max(client.resets) > lastOldReader {
		t.Errorf("the streams %v were reset, want only the readers of the oldest body", client.resets)
	}
}

func TestUnreadBuiltinResponsesCountAsRequestsInProgress(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes: [{path: /a, respond: {}}]`,
		"max_in_flight_per_client: 4", nodetest.PublicMetrics)
	builtins := []string{"/metrics", "/docs", "/openapi.json", "/openapi.json?index"}

	client := dialWithWindow(t, node, headersOnly)
	for _, path := range builtins {
		if status, _ := client.getHeader(path); status != 200 {
			t.Errorf("%s: got status %d, want 200", path, status)
		}
	}

	// With four unread responses, the address is refused everything but the probes.
	for _, path := range append(builtins, "/a") {
		node.Get(path).CheckProblem(t, 429, "too-many-connections")
	}
	for _, probe := range []string{"/health", "/ready"} {
		if got := node.Get(probe).Status; got != 200 {
			t.Errorf("%s: got status %d, want 200", probe, got)
		}
	}

	client.cancel(client.lastStream)
	testutil.Eventually(t, "a cancelled response no longer counts", func() bool { return node.Get("/a").Status == 200 })
}

// A client can hold a quarter of max_buffered_bytes. That is 256 KiB here, enough for two responses of 100 kB. Instead
// of a third, it gets a short one.
func TestUnreadResponsesOfTheGatewayCountAsBufferedBytes(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 100_000)
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/document" {
			fmt.Fprintf(w, `{
				"openapi": "3.0.0",
				"info": {"title": %q, "version": "1"},
				"paths": {"/api/a": {"get": {}}}
			}`, large)
			return
		}
		http.Error(w, large, http.StatusForbidden)
	})
	config := `
error_pages: {json: '{"text": "` + large + `"}'}
routes:
  - {path: /respond, respond: {body: ` + large + `}}
  - {path: /denied, respond: {}, forward_auth: {url: "` + service + `", timeout_ms: 60000}}
  - {name: api, path: "/api/*", upstream: "` + service + `", openapi: /document}
`

	tests := []struct {
		path            string
		wantStatus      int
		wantThirdStatus int
	}{
		{path: "/respond", wantStatus: 200, wantThirdStatus: 503},
		{path: "/denied", wantStatus: 403, wantThirdStatus: 503},
		{path: "/nowhere", wantStatus: 404, wantThirdStatus: 404}, // without the custom error page
		{path: "/openapi.json?api=api", wantStatus: 200, wantThirdStatus: 503},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path), func(t *testing.T) {
			node, _ := nodetest.Start(t, config, "max_buffered_bytes: 1048576")
			client := dialWithWindow(t, node, headersOnly)

			for range 2 {
				if status, length := client.getHeader(test.path); status != test.wantStatus || length < len(large) {
					t.Errorf("got status %d with %d bytes, want %d with a large body", status, length, test.wantStatus)
				}
			}
			second := client.lastStream

			if status, length := client.getHeader(test.path); status != test.wantThirdStatus || length >= len(large) {
				t.Errorf("got status %d with %d bytes, want %d with a short body", status, length, test.wantThirdStatus)
			}

			client.cancel(second)
			testutil.Eventually(t, "a cancelled response no longer counts", func() bool {
				return len(node.Get(test.path).Body) >= len(large)
			})
		})
	}
}

// The gateway buffers a response of up to 64 KiB, such as these, and the bound on connections does not count streams.
// So an unread one must still count for max_in_flight_per_client.
func TestUnreadBufferedResponsesCountAsRequestsInProgress(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}"}]`, "max_in_flight_per_client: 4")
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "60000")
		_, _ = w.Write(make([]byte, 60000))
	})

	client := dialWithWindow(t, node, headersOnly)
	for range 4 {
		if status, _ := client.getHeader("/a"); status != 200 {
			t.Errorf("got status %d, want 200", status)
		}
	}

	if got := node.Get("/a").Status; got != 429 {
		t.Errorf("the fifth request got status %d, want 429", got)
	}

	client.cancel(client.lastStream)
	testutil.Eventually(t, "a cancelled response no longer counts", func() bool { return node.Get("/a").Status == 200 })
}
