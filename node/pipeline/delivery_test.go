package pipeline

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

func TestHasGivenUp(t *testing.T) {
	t.Parallel()
	f := func(name string, status, timeoutMS int, o outcome, want bool) {
		t.Helper()
		req := &request{route: &routes.Route{Config: &config.Route{}}, outcome: o}
		req.route.Config.TimeoutMS = timeoutMS
		if got := req.hasGivenUp(status); got != want {
			t.Errorf("%s: got %t, want %t", name, got, want)
		}
	}
	const (
		timeout = 120_000
		long    = 5 * time.Second
	)
	hang := outcome{upstream: proxy.Result{Took: long}}

	f("the upstream hangs", 499, timeout, hang, true)
	f("no connection is free", 499, timeout, outcome{upstream: proxy.Result{Waited: long}}, true)
	f("between retries", 499, timeout, outcome{upstream: proxy.Result{Backoff: long}}, true)
	f("a collapsed request", 499, timeout, outcome{cacheTime: long}, true)

	f("a slow refusal", 404, timeout, hang, false)
	f("type-ahead", 499, timeout, outcome{upstream: proxy.Result{Took: 1250 * time.Millisecond}}, false)
	f("a long poll", 499, check.Unlimited("timeout_ms"), hang, false)
	f("a caller above its limit", 499, timeout, outcome{waited: long}, false)
}
