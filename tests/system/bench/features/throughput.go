//go:build linux

package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// exampleRoutes are the routes of config.yaml. Only the global limit is higher, so that it admits the load.
const exampleRoutes = `
global_rate_limit: {rps: 100000, burst: 120000, key_by: global}
routes:
  - path: "/api/users/*"
    upstream: "${UPSTREAM}"
    methods: [GET, POST, PUT, DELETE]
    strip_prefix: "/api/users"
    auth_required: true
    rate_limit: {rps: 100, burst: 150, key_by: user}
    timeout_ms: 5000
    retry: {attempts: 3, backoff_ms: 100}
  - path: "/api/public/*"
    upstream: "${UPSTREAM}"
    methods: [GET]
    rate_limit: {rps: 200, burst: 250, key_by: ip}
    timeout_ms: 3000
`

// limitStore is a row: where the example routes keep their limits.
type limitStore struct {
	name  string
	redis string // the address; empty: the limits are local
}

// measureThroughput reports the latency of the example routes at a constant rate, and the most that each proxy serves.
func (e *experiment) measureThroughput() {
	stores := []limitStore{{"local limits", ""}, {"limits in Redis", e.env.Redis.Addr}}
	stores = pick(e, "throughput", stores, func(s limitStore) string { return s.name })
	if len(stores) == 0 {
		return
	}

	rate := 15_500.0
	if e.isQuick {
		rate = 500
	}
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // nobody reads the traces
	}))
	defer collector.Close()

	next := e.exampleRequests()
	load := func(p *benchenv.Proxy, rate float64, duration time.Duration) benchenv.Latency {
		return benchenv.Load{Addrs: []string{p.Addr}, Rate: rate, Duration: duration, Request: next}.Run(e.tb)
	}
	nginx := e.startNginx(e.env, feature{})
	defer nginx.Kill()

	e.report.BeginTable("the example routes at "+results.Number(rate)+" requests/s", results.AlignRight("served/s"),
		results.AlignRight("p50, ms"), results.AlignRight("p99, ms (range)"),
		results.AlignRight("gateway's maximum/s"), results.AlignRight("nginx's maximum/s"))
	for _, store := range stores {
		gateway := e.launch(e.env, e.binary, harness.Config{
			Server:   "trusted_proxies: [127.0.0.1]",
			Redis:    store.redis,
			Upstream: "http://" + e.env.Upstream,
			Sections: fmt.Sprintf("otel: {endpoint: %q}%s", collector.Listener.Addr(), exampleRoutes),
		})
		load(gateway, 0, time.Second) // verifies each token, and fills pools

		var steady, gatewayMax, nginxMax []benchenv.Latency
		for range e.scaled(5) {
			steady = append(steady, load(gateway, rate, 2*time.Second))
			gatewayMax = append(gatewayMax, load(gateway, 0, time.Second/2))
			nginxMax = append(nginxMax, load(nginx, 0, time.Second/2))
		}

		p50 := results.SpreadOf(steady, func(l benchenv.Latency) float64 { return benchenv.Milliseconds(l.P50) })
		p99 := results.SpreadOf(steady, func(l benchenv.Latency) float64 { return benchenv.Milliseconds(l.P99) })
		e.report.AddRow(store.name, medianRate(steady), results.Number(p50.Median), p99.Format("%.1f"),
			medianRate(gatewayMax), medianRate(nginxMax))

		if e.profile != "" {
			gateway.WriteProfile(e.profile, profileLength, func() { load(gateway, rate, time.Second) })
		}
		if store.redis != "" {
			checkRedisDecided(e.tb, store.name, gateway)
		}
		gateway.Kill()
	}
}

// exampleRequests returns a [benchenv.Load.Request] that alternates between the example routes. It has enough users and
// addresses to keep each below its limit.
func (e *experiment) exampleRequests() func(int) []byte {
	const clients = 1000
	var requests [][]byte
	for i := range clients {
		headers := fmt.Sprintf("Host: gateway\r\nX-Forwarded-For: 10.0.%d.%d\r\n", i/256, i%256)
		token := harness.Token(e.tb, fmt.Sprint("user-", i))
		requests = append(requests,
			fmt.Appendf(nil, "GET /api/users/%d HTTP/1.1\r\n%sAuthorization: Bearer %s\r\n\r\n", i, headers, token),
			fmt.Appendf(nil, "GET /api/public/%d HTTP/1.1\r\n%s\r\n", i, headers))
	}
	return benchenv.InTurn(requests)
}

func medianRate(loads []benchenv.Latency) string {
	return results.Number(results.SpreadOf(loads, func(l benchenv.Latency) float64 { return l.PerSecond }).Median)
}
