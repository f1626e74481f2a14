package limits

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The upstream asks for a retry after 300 s. If the gateway waited for that although the client has left, the request
// would count for max_in_flight for five more minutes.
func TestDisconnectEndsTheBackoff(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", timeout_ms: 600000, retry: {attempts: 1}}]
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "300")
		w.WriteHeader(http.StatusServiceUnavailable)
	})

	// The client leaves while the gateway waits for the retry.
	client, _ := nodetest.Dial(t, node, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "the upstream has responded", func() bool {
		return node.Metrics().Sum("gateway_upstream_requests_total") == 1
	})
	_ = client.Close()

	nodetest.WaitForLog(t, node, `"status":499`, `"tries":1`)
}

// A client sends a body and leaves while its request is queued. Its FIN is stuck behind the body, which nobody reads
// during the wait. The gateway must still notice it, log a 499, and neither forward nor charge the request.
func TestQueuedUploadOfDisconnectedClientIsNotForwarded(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: global, concurrency: 1, wait_ms: 600000}, {key_by: ip, quota: 1000, per: month}]
`)

	// All sizes are above the 8 KiB that the server reads before a request is queued.
	for _, size := range []int{10_000, 200_000, 1_000_000} {
		release := nodetest.HoldRequest(t, node, upstream, "/first")
		path := fmt.Sprint("/left-", size)
		head := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", path, size)
		client, _ := nodetest.Dial(t, node, head+"x")
		testutil.Eventually(t, "the request waits", nodetest.IsWaiting(node, 1))

		// The client sends the rest and leaves. Where the kernel allows no such buffer, the body stays incomplete.
		_ = client.(*net.TCPConn).SetWriteBuffer(2 * size)
		_ = client.SetWriteDeadline(time.Now().Add(time.Second))
		_, _ = io.WriteString(client, strings.Repeat("x", size-1))
		_ = client.Close()
		release()

		if line := nodetest.WaitForLog(t, node, `"path":"`+path+`"`); !strings.Contains(line, `"status":499`) {
			t.Errorf("%d bytes: the log has %s, want status 499", size, line)
		}
		if got := upstream.CountPath(path); got > 0 {
			t.Errorf("%d bytes: the upstream got %d requests, want none", size, got)
		}
	}

	// Only the three requests for /first and this one count.
	if got := node.Get("/last").Header.Get("X-Ratelimit-Remaining"); got != "996" {
		t.Errorf("%s requests are left, want 996, because those that were not forwarded cost nothing", got)
	}
}

// After a queue, the gateway reads ahead in the body, to see whether the client has left. It must forward the whole
// body, whether that has fit into the client's quarter of max_buffered_bytes or not.
func TestQueuedUploadArrivesCompletely(t *testing.T) {
	t.Parallel()
	for _, memory := range []int{1 << 20, 256 << 20} { // too little for the body of 1 MB, and enough
		node, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {key_by: ip, concurrency: 1, wait_ms: 600000}}]
`, fmt.Sprint("max_buffered_bytes: ", memory))
		release := nodetest.HoldRequest(t, node, upstream, "/first")

		body := strings.Repeat("0123456789", 99_999)
		done := make(chan harness.Response)
		go func() { done <- harness.Request(t, "POST", node.URL("/a"), body) }()
		testutil.Eventually(t, "the request waits", nodetest.IsWaiting(node, 1))
		release()

		resp := testutil.Receive(t, "the queued request gets a response", done)
		if got := nodetest.Received(t, resp); got.Body != body {
			t.Errorf("the upstream got %d bytes, want the %d that were sent", got.BodyBytes, len(body))
		}
	}
}
