//go:build linux

package main

import (
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// group is a set of scenarios that is started together, and a section of RESULTS.md.
type group struct {
	name  string
	start func(testing.TB, *benchenv.Env) []scenario
}

// scenario is a workload, and the proxies that are measured with it.
type scenario struct {
	name    string
	metrics []string // with their units
	proxies []proxy  // the first one is the baseline
	rounds  int
	measure func(p proxy) []float64 // returns a value for each metric
}

const cpuPerRequest = "CPU per request, µs"

// speedMetrics are the values that [proxy.measure] returns.
var speedMetrics = []string{cpuPerRequest, "requests/s", "p50, ms", "p99, ms"}

// constantRate returns the requests per second of the scenarios that do not saturate the proxies.
func constantRate() float64 {
	if *quick {
		return 500
	}
	return 5000 // about half of what the slowest proxy can serve
}

// smallRequests returns the scenarios with responses of 1 KiB over HTTP/1.1.
func smallRequests(tb testing.TB, env *benchenv.Env) []scenario {
	proxies := startProxies(tb, env)
	results.Record(tb, results.Key("constant rate", "requests/s"), constantRate())
	results.Record(tb, results.Key(nameFull, "traces, %"), 100*benchenv.TraceRatio)
	return append([]scenario{
		fullLoad(tb, proxies, 15),
		{"constant rate", speedMetrics, proxies, 7, func(p proxy) []float64 {
			// In one second, a single pause of 10 ms decides the p99.
			return p.measure(tb, p.minimalRequests(tb), 2*duration(), constantRate())
		}},
	}, browserScenarios(tb, proxies)...)
}

// fullLoad returns the scenario that saturates each proxy with small requests.
func fullLoad(tb testing.TB, proxies []proxy, rounds int) scenario {
	for _, p := range proxies {
		p.checkForwards(tb)
	}
	metrics := slices.Concat(speedMetrics, []string{"memory, MiB"})
	return scenario{"full load", metrics, proxies, rounds, func(p proxy) []float64 {
		return append(p.measure(tb, p.minimalRequests(tb), duration(), 0), p.MiB())
	}}
}

// protocols returns the scenarios that compare the gateway with nginx alone.
func protocols(tb testing.TB, env *benchenv.Env) []scenario {
	return append(http2Scenarios(tb, env), newCacheBench(tb, env).hitScenarios()...)
}

// transfers returns the scenarios with large bodies, event streams and distant clients.
func transfers(tb testing.TB, env *benchenv.Env) []scenario {
	content := env.WithUpstream(startContentServer(tb))
	cert := env.Certificate()
	plain := startForwarders(tb, content, nil)
	encrypted := startForwarders(tb, content, cert)
	small := startForwarders(tb, env, cert)
	plain = append(plain, startIfInstalled(content, nameTunedNginx, nginx(content, nil, largeBuffers))...)
	encrypted = append(encrypted, startIfInstalled(content, nameTunedNginx, nginx(content, cert, largeBuffers))...)
	one := func(measure func(testing.TB, proxy) float64) func(proxy) []float64 {
		return func(p proxy) []float64 { return []float64{measure(tb, p)} }
	}
	cpu := []string{cpuPerRequest}
	return []scenario{
		{"HTTP/2 over TLS, 1 KiB", cpu, small, 5, one(responsesOverTLS(1 << 10))},
		{"HTTP/2 over TLS, 64 KiB", cpu, encrypted, 5, one(responsesOverTLS(64 << 10))},
		{"HTTP/2 over TLS, 256 KiB", cpu, encrypted, 5, one(responsesOverTLS(256 << 10))},
		{"server-sent events", []string{"CPU per event, µs"}, plain, 5, one(receiveEvents)},
		{"download without TLS", []string{"CPU per GiB, ms"}, plain, 5, one(download)},
		{"small request during a slow HTTP/2 download", []string{"p50, ms"}, encrypted, 3, one(requestBesideDownload)},
		// One round is enough, because the time depends only on the number of round trips.
		{"HTTP/2 upload of 8 MiB, 50 ms round trip", []string{"time, ms"}, encrypted, 1, one(uploadFromFarAway)},
	}
}
