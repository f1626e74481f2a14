package gateway_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func passOn(c fiber.Ctx) error { return c.Next() }

func TestRepeatedHeadersKeepTheirOrder(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn}, `[{path: /plain, upstream: "${UPSTREAM}"},
  {path: /middleware, upstream: "${UPSTREAM}", middleware: [next]}, {path: /cache, upstream: "${UPSTREAM}", cache: {}},
  {path: /rules, upstream: "${UPSTREAM}", request_headers: {remove: [X-B], set: {X-Forwarded-Proto: https}}}]`)
	for _, path := range []string{"/plain", "/middleware", "/cache", "/rules"} {
		for _, before := range []string{"X-B: 1", "Cookie: a=b", "X-Real-IP: 192.0.2.1", "Cookie: a=b\r\nX-Real-IP: 192.0.2.1"} {
			request := "GET " + path + " HTTP/1.1\r\nHost: a\r\n" + before + "\r\nX-A: 1\r\nX-A: 2\r\nX-A: 3\r\n\r\n"
			got := strings.Join(received(t, harness.RequestRaw(t, n.Addr, request)).Headers["X-A"], ",")
			if strings.ReplaceAll(got, " ", "") != "1,2,3" {
				t.Errorf("%s after %q: the upstream got %s", path, before, got)
			}
		}
	}
}

func TestUpstreamGetsTheHeaderThatALimitHasCounted(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), nil, `[{path: /a, upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Tenant", rps: 100}}]`)
	r := received(t, harness.RequestRaw(t, n.Addr, "GET /a HTTP/1.1\r\nHost: a\r\nX-Tenant: counted\r\nX-Tenant: other\r\n\r\n"))
	if got := r.Headers["X-Tenant"]; !slices.Equal(got, []string{"counted"}) {
		t.Errorf("the upstream got %q", got)
	}
}

func TestLimitByHostBehindMiddleware(t *testing.T) {
	t.Parallel()
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"next": passOn},
		`[{path: /a, upstream: "${UPSTREAM}", middleware: [next], rate_limit: {key_by: "header:Host", rate: 1, per: day}}]`)
	f := func(host string, want int) {
		t.Helper()
		if got := harness.RequestRaw(t, n.Addr, "GET /a HTTP/1.1\r\nHost: "+host+"\r\n\r\n").Status; got != want {
			t.Errorf("%s: status %d, want %d", host, got, want)
		}
	}
	f("a", 200)
	f("b", 200)
	f("a", 429)
}
