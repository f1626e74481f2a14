package limiter

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

func TestMetricsCountDecisionsCallsAndOutages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		node := startNode(t, Options{Redis: NewFakeRedis(t).NewClient(), Registerer: registry, Size: clusterOf(3)})
		user := Bucket{Limit: perSecond(Limit{ID: "user", Rate: 1, Capacity: 2})}
		ip := Bucket{Limit: perSecond(Limit{ID: "ip", Scope: ScopeIP, Rate: 1, Capacity: 3})}

		// Redis admits two requests. The deny cache rejects two more, because the user's bucket is empty.
		sendRequests(t, node, 4, user, ip)

		// The node rejects one locally, because the last token of the address cannot be split among three nodes.
		beginOutage(node)
		sendRequest(t, node, ip)

		// The labels of a decision are its result, the scope of the limit, and who has decided. An admission counts for
		// each of its limits, and a denial only for the one that rejects.
		metrics := gatherMetrics(t, registry)
		for name, want := range map[string]float64{
			"gateway_limiter_decisions_total{allowed,user,redis}":     2,
			"gateway_limiter_decisions_total{denied,user,redis}":      0,
			"gateway_limiter_decisions_total{denied,user,deny_cache}": 2,
			"gateway_limiter_decisions_total{allowed,ip,redis}":       2,
			"gateway_limiter_decisions_total{denied,ip,redis}":        0,
			"gateway_limiter_decisions_total{denied,ip,local}":        1,

			"gateway_limiter_check_duration_seconds{redis}":      2,
			"gateway_limiter_check_duration_seconds{deny_cache}": 2,
			"gateway_limiter_check_duration_seconds{local}":      1,

			"gateway_limiter_redis_calls_total{ok}":      2,
			"gateway_limiter_redis_calls_total{timeout}": 0,
			"gateway_limiter_redis_calls_total{error}":   0,

			"gateway_limiter_breaker_state{}":            2, // open
			"gateway_limiter_mode{redis}":                0,
			"gateway_limiter_mode{local}":                1,
			"gateway_limiter_mode_switches_total{local}": 1,
			"gateway_limiter_mode_switches_total{redis}": 0,
			"gateway_limiter_divisor{}":                  3, // the cluster size
		} {
			if got, isPresent := metrics[name]; !isPresent || got != want {
				t.Errorf("%s is %v (present %t), want %v", name, got, isPresent, want)
			}
		}

		// How many connections are open does not matter, so the bounds are those of the pool.
		idle := metrics["gateway_limiter_redis_connections{idle}"]
		inUse := metrics["gateway_limiter_redis_connections{in_use}"]
		if total := idle + inUse; total < 1 || total > redisclient.MaxConns {
			t.Errorf("%v connections to Redis, want 1 to %d", total, redisclient.MaxConns)
		}
	})
}

// A node gets 500 requests at once for a bucket of 1000. Most of them use a leased token, and only the rest of the last
// lease stays unused. The bounds are loose, because the sizes of the leases do not matter here.
func TestMetricsCountGrantedAndUsedLeaseTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		node := startNode(t, Options{Redis: NewFakeRedis(t).NewClient(), Registerer: registry, Size: clusterOf(3)})

		sendRequests(t, node, 500, Bucket{Limit: perSecond(Limit{Rate: 1000, Capacity: 1000})})
		synctest.Wait()

		metrics := gatherMetrics(t, registry)
		granted := metrics["gateway_limiter_lease_tokens_total{granted}"]
		used := metrics["gateway_limiter_lease_tokens_total{used}"]
		if used < 400 {
			t.Errorf("%v of 500 requests have used a leased token, want at least 400", used)
		}
		if unused := granted - used; unused < 0 || unused > 100 {
			t.Errorf("%v tokens were granted and %v used, want 0 to 100 left in the lease", granted, used)
		}
	})
}

// gatherMetrics returns all series by their name and label values, such as "name{a,b}". The value of a histogram is
// its number of samples.
func gatherMetrics(t *testing.T, registry prometheus.Gatherer) map[string]float64 {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	values := map[string]float64{}
	for _, family := range families {
		for _, series := range family.GetMetric() {
			var labels []string
			for _, label := range series.GetLabel() {
				labels = append(labels, label.GetValue())
			}
			name := family.GetName() + "{" + strings.Join(labels, ",") + "}"

			switch {
			case series.Counter != nil:
				values[name] = series.GetCounter().GetValue()
			case series.Gauge != nil:
				values[name] = series.GetGauge().GetValue()
			default:
				values[name] = float64(series.GetHistogram().GetSampleCount())
			}
		}
	}
	return values
}
