package limits

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	liveUpstream = `upstream: "${UPSTREAM}"`
	deadUpstream = `upstream: "http://127.0.0.1:1"`
)

// startMetered runs a node with one route that has these keys. The limits "quota" and "rate" count all its requests.
func startMetered(t *testing.T, route string) (*harness.Node, *harness.Upstream) {
	t.Helper()
	replaceError := func(status int) fiber.Handler {
		return func(c fiber.Ctx) error {
			_ = c.Next()
			return c.SendStatus(status)
		}
	}
	handlers := middleware.Handlers{
		"next":      func(c fiber.Ctx) error { return c.Next() },
		"reject":    func(fiber.Ctx) error { return fiber.ErrUnauthorized },
		"fallback":  replaceError(http.StatusOK),
		"apologize": replaceError(http.StatusServiceUnavailable),
	}
	config := nodetest.ConfigFile(`
global_rate_limit:
  - {name: quota, key_by: ip, quota: 100, per: month}
  - {name: rate, key_by: ip, rate: 1, per: day, burst: 300}
routes: [{path: "/*", ` + route + `}]`)

	upstream := harness.StartUpstream(t)
	return harness.StartWithMiddleware(t, config, handlers, "UPSTREAM="+upstream.URL, "ADDR="+upstream.Addr), upstream
}

// expectCharges waits until this many requests have ended. All count for the rate, and some for the quota.
func expectCharges(t *testing.T, n *harness.Node, requests, wantQuota int) {
	t.Helper()
	testutil.Eventually(t, "all requests are logged", func() bool { return n.Log.Count(`"bytes_out"`) == requests })

	quota := nodetest.LimitOf(n, t, "quota", "127.0.0.1").Used
	rate := nodetest.LimitOf(n, t, "rate", "127.0.0.1").Used
	if quota != wantQuota || rate != requests {
		t.Errorf("used %d of the quota and %d of the rate, want %d and %d", quota, rate, wantQuota, requests)
	}
}

func TestQuotaChargesWhatWasSentOrServed(t *testing.T) {
	t.Parallel()
	f := func(name, route, wantStatuses string, wantQuota int, headers ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, _ := startMetered(t, route)
			if got := statuses(n, "/a", 2, headers...); got != wantStatuses {
				t.Errorf("got %s, want %s", got, wantStatuses)
			}
			expectCharges(t, n, 2, wantQuota)
		})
	}
	const cached = ", cache: {ttl_s: 600}"

	f("refused", deadUpstream, "2×502", 0)
	f("refused with HTTP2", `upstream: "h2c://127.0.0.1:1"`, "2×502", 0)
	f("refused twice", deadUpstream+", retry: {attempts: 1, backoff_ms: 0}", "2×502", 0)
	f("open breaker", deadUpstream+", breaker: {failures: 1, failure_ratio: 1, open_ms: 600000}", "1×502 1×503", 0)
	f("failed handshake", `upstream: "https://${ADDR}"`, "2×502", 0)
	f("WebSocket", deadUpstream, "2×502", 0, "Connection", "Upgrade", "Upgrade", "websocket",
		"Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==")
	f("cache miss", deadUpstream+cached, "2×502", 0)
	f("only if cached", liveUpstream+cached, "2×504", 0, "Cache-Control", "only-if-cached")
	f("middleware", deadUpstream+", middleware: [next]", "2×502", 0)
	f("error page of a middleware", deadUpstream+", middleware: [apologize]", "2×503", 0)
	f("later limit", liveUpstream+`, middleware: [next], rate_limit: {key_by: "header:A", rate: 1, per: day}`,
		"1×200 1×429", 1)

	f("forwarded", liveUpstream, "2×200", 2)
	f("cache hit", liveUpstream+cached, "2×200", 2)
	f("fixed error", "respond: {status: 503}", "2×503", 2)
	f("fallback of a middleware", deadUpstream+", middleware: [fallback]", "2×200", 2)
	f("wrong password for a middleware", liveUpstream+", middleware: [reject]", "2×401", 2)
	f("response that a middleware discards", liveUpstream+", middleware: [apologize]", "2×503", 2)
}

func TestQuotaIsRefundedIfUpstreamIsUnreachable(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // never completes a handshake
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	unresolvable := "http://upstream.onion" // Go refuses it without asking a DNS server (RFC 7686)
	for _, url := range []string{"https://" + silent.Addr().String(), "h2c://" + silent.Addr().String(), unresolvable} {
		n, _ := startMetered(t, fmt.Sprintf("upstream: %q, timeout_ms: 50", url))
		n.Get("/a")
		harness.Request(t, http.MethodPost, n.URL("/a"), "\x00\x00\x00\x00\x00",
			"Content-Type", "application/grpc-web", "Grpc-Timeout", "10m")
		expectCharges(t, n, 2, 0)
	}
}

func TestQuotaOfInvalidBody(t *testing.T) {
	t.Parallel()
	const head = "POST /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	for _, route := range []string{liveUpstream, liveUpstream + ", middleware: [next]"} {
		n, _ := startMetered(t, route)
		nodetest.Dial(t, n, head+"invalid\r\n")
		expectCharges(t, n, 1, 0)

		// The upstream has received the beginning, and may have acted on it.
		nodetest.Dial(t, n, head+"20000\r\n"+strings.Repeat("a", 0x20000)+"\r\ninvalid\r\n")
		expectCharges(t, n, 2, 1)
	}
}
