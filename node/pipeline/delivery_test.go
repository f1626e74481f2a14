package pipeline

import (
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

func TestHasGivenUp(t *testing.T) {
	t.Parallel()
	f := func(name string, status int, took time.Duration, change func(*request), want bool) {
		t.Helper()
		req := &request{route: &routes.Route{Config: &config.Route{}}}
		req.route.Config.TimeoutMS = 120_000
		if change != nil {
			change(req)
		}

		if got := req.hasGivenUp(status, took); got != want {
			t.Errorf("%s: got %t, want %t", name, got, want)
		}
	}
	const long = 5 * time.Second

	f("the upstream hangs", 499, long, nil, true)
	f("it hangs after a short queue", 499, long, func(req *request) { req.outcome.waited = time.Second }, true)

	f("a slow answer", 404, long, nil, false)
	f("type-ahead", 499, 1250*time.Millisecond, nil, false)
	f("a long poll", 499, long, func(req *request) { req.route.Config.TimeoutMS = check.Unlimited("timeout_ms") }, false)
	f("a caller above its limit", 499, long, func(req *request) { req.outcome.waited = long }, false)
	f("a slow upload", 499, long, func(req *request) { req.body.waited = long }, false)
	f("no route", 499, long, func(req *request) { req.route = nil }, false)
}

// If a late 5xx counted as 499, impatient clients would hide a failing upstream.
func TestLateErrorKeepsItsStatus(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]int{200: 499, 404: 499, 500: 500, 503: 503} {
		req := &request{}
		req.response.http = &fasthttp.RequestCtx{}
		req.response.target = &req.response.http.Response
		req.response.target.SetStatusCode(status)
		req.outcome.hasClientLeft = true

		if got := req.statusForClient(); got != want {
			t.Errorf("a late %d counts as %d, want %d", status, got, want)
		}
	}
}
