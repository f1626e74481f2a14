package limiter

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
)

func TestMetrics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, reg := newWithMetrics(t)
		user := perSecond("u", ScopeUser, 1, 2)
		ip := perSecond("i", ScopeIP, 1, 3)
		admitted(t, l, 4, Bucket{Limit: user}, Bucket{Limit: ip})
		loseRedis(l)
		admitted(t, l, 1, Bucket{Limit: ip})

		got := gather(t, reg)
		expect := func(name string, want float64) {
			t.Helper()
			if v, ok := got[name]; !ok || v != want {
				t.Errorf("%s is %v (present %v), want %v", name, v, ok, want)
			}
		}
		expect(`gateway_limiter_decisions_total{allowed,user,redis}`, 2)
		expect(`gateway_limiter_decisions_total{denied,user,redis}`, 0)
		expect(`gateway_limiter_decisions_total{denied,user,deny_cache}`, 2)
		expect(`gateway_limiter_decisions_total{allowed,ip,redis}`, 2)
		expect(`gateway_limiter_decisions_total{denied,ip,redis}`, 0)
		// The one remaining token cannot be split among three nodes.
		expect(`gateway_limiter_decisions_total{denied,ip,local}`, 1)
		expect(`gateway_limiter_check_duration_seconds{redis}`, 2)
		expect(`gateway_limiter_check_duration_seconds{deny_cache}`, 2)
		expect(`gateway_limiter_check_duration_seconds{local}`, 1)
		expect(`gateway_limiter_redis_calls_total{ok}`, 2)
		expect(`gateway_limiter_redis_calls_total{timeout}`, 0)
		expect(`gateway_limiter_redis_calls_total{error}`, 0)
		expect(`gateway_limiter_breaker_state{}`, 2)
		expect(`gateway_limiter_mode{redis}`, 0)
		expect(`gateway_limiter_mode{local}`, 1)
		expect(`gateway_limiter_divisor{}`, 3)
		n := got[`gateway_limiter_redis_connections{idle}`] + got[`gateway_limiter_redis_connections{in_use}`]
		if n < 1 || n > redisclient.MaxConns {
			t.Errorf("%v connections to Redis", n)
		}
		expect(`gateway_limiter_mode_switches_total{local}`, 1)
		expect(`gateway_limiter_mode_switches_total{redis}`, 0)
	})
}

// Leased tokens are either used or lost.
func TestMetricsOfLeases(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, reg := newWithMetrics(t)
		admitted(t, l, 500, Bucket{Limit: perSecond("busy", ScopeUser, 1000, 1000)})
		synctest.Wait()
		got := gather(t, reg)
		granted := got[`gateway_limiter_lease_tokens_total{granted}`]
		used := got[`gateway_limiter_lease_tokens_total{used}`]
		if used < 400 || granted < used || granted > used+100 {
			t.Errorf("%v tokens were granted and %v used, want at least 400 used and at most 100 left", granted, used)
		}
	})
}

// newWithMetrics returns a limiter with Redis on one of three nodes.
func newWithMetrics(t *testing.T) (*Limiter, *prometheus.Registry) {
	t.Helper()
	s := NewFakeRedis(t)
	reg := prometheus.NewRegistry()
	return newTest(t, func(o *Options) {
		s.Use(o)
		o.Registerer = reg
		o.Size = func() int { return 3 }
	}), reg
}

func gather(t *testing.T, reg prometheus.Gatherer) map[string]float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			values[family.GetName()+labels(m)] = value(m)
		}
	}
	return values
}

func labels(m *dto.Metric) string {
	var parts []string
	for _, pair := range m.GetLabel() {
		parts = append(parts, pair.GetValue())
	}
	return "{" + strings.Join(parts, ",") + "}"
}

func value(m *dto.Metric) float64 {
	switch {
	case m.Counter != nil:
		return m.GetCounter().GetValue()
	case m.Gauge != nil:
		return m.GetGauge().GetValue()
	default:
		return float64(m.GetHistogram().GetSampleCount())
	}
}
