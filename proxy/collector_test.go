package proxy

import (
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestConnectionGaugesFollowTheRequests(t *testing.T) {
	t.Parallel()
	upstream, release := startBlockedUpstream(t)
	defer release()
	registry := prometheus.NewRegistry()
	proxy := newTestProxy(t, pool.Options{Registerer: registry})
	route := newRoute(proxy, upstream.url)

	type connections struct{ inUse, idle float64 }
	checkGauges := func(want connections) {
		t.Helper()
		got := gatherSeries(registry, "gateway_upstream_connections")
		wantSeries := map[string]float64{upstream.addr + " in_use": want.inUse, upstream.addr + " idle": want.idle}
		if !maps.Equal(got, wantSeries) {
			t.Errorf("got %v, want %v", got, wantSeries)
		}
	}
	checkGauges(connections{inUse: 0, idle: 0})

	first := forwardInBackground(t.Context(), route, newExchange(t, get("/")))
	second := forwardInBackground(t.Context(), route, newExchange(t, get("/")))
	testutil.Eventually(t, "the upstream has both requests", func() bool { return len(upstream.received()) == 2 })
	checkGauges(connections{inUse: 2, idle: 0})

	release()
	if err := errors.Join(<-first, <-second); err != nil {
		t.Error(err)
	}
	checkGauges(connections{inUse: 0, idle: 2})

	// A reload that removes the upstream also removes its gauges.
	proxy.Retain(nil)
	for _, name := range []string{"gateway_upstream_connections", "gateway_upstream_retry_budget"} {
		if got := gatherSeries(registry, name); len(got) != 0 {
			t.Errorf("%s still has the series %v", name, got)
		}
	}
}

func TestRetryBudgetGaugeShowsTheRetriesThatAreLeft(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	clock := testutil.NewClock(time.Unix(1_700_000_000, 0))
	proxy := newTestProxy(t, pool.Options{Registerer: registry, Now: clock.Now})
	route := newRoute(proxy, "http://10.0.0.1:80")
	checkGauge := func(want float64) {
		t.Helper()
		if got := gatherSeries(registry, "gateway_upstream_retry_budget")["10.0.0.1:80"]; got != want {
			t.Errorf("got %g, want %g", got, want)
		}
	}
	checkGauge(10) // a full budget, which is pool.MaxRetryBurst

	for range 4 {
		route.upstreams[0].Retries.TryWithdraw(clock.Now())
	}
	checkGauge(10 - 4)

	clock.Advance(1500 * time.Millisecond)
	checkGauge(6 + 1.5) // it refills by one retry a second

	clock.Advance(time.Hour)
	checkGauge(10)
}
