package pipeline

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// cacheMetrics count the requests on routes with a cache.
type cacheMetrics struct {
	requests     *prometheus.CounterVec
	staleIfError *prometheus.CounterVec
}

// newCacheMetrics registers the metrics of the cache, which can be nil.
func newCacheMetrics(registry prometheus.Registerer, responses *cache.Cache) cacheMetrics {
	if responses != nil {
		metric.GaugeFunc(registry, "gateway_cache_bytes", "Memory of stored responses.", func() float64 { return float64(responses.Stats().Bytes) })
		metric.GaugeFunc(registry, "gateway_cache_urls", "URLs with a stored response.", func() float64 { return float64(responses.Stats().URLs) })
		metric.CounterFunc(registry, "gateway_cache_evictions_total", "URLs that were removed because the memory was full.", func() float64 { return float64(responses.Stats().Evictions) })
		metric.CounterFunc(registry, "gateway_cache_purges_total", "Purges that this node has applied, also those from other nodes.", func() float64 { return float64(responses.Stats().Purges) })
		metric.CounterFunc(registry, "gateway_cache_invalidations_dropped_total", "Changed URLs of which the other nodes were not told, because there were too many.",
			func() float64 { return float64(responses.Stats().DroppedInvalidations) })
	}
	return cacheMetrics{
		requests:     metric.CounterVec(registry, "gateway_cache_requests_total", "Requests on routes with a cache, by where the response came from.", "route", "result"),
		staleIfError: metric.CounterVec(registry, "gateway_cache_stale_if_error_total", "Requests that got a stale response because the upstream fails.", "route"),
	}
}

// cacheCounters are the series of one route. They exist before its first request, so that Prometheus notices the first stale response.
type cacheCounters struct {
	byResult     map[cache.Outcome]prometheus.Counter
	staleIfError prometheus.Counter
}

func (m *cacheMetrics) route(label string) *cacheCounters {
	c := &cacheCounters{byResult: map[cache.Outcome]prometheus.Counter{}, staleIfError: m.staleIfError.WithLabelValues(label)}
	for _, result := range []cache.Outcome{cache.Hit, cache.Stale, cache.Miss, cache.Collapsed, cache.Bypass} {
		c.byResult[result] = m.requests.WithLabelValues(label, string(result))
	}
	return c
}

func (m *cacheMetrics) deleteRoute(label string) {
	m.requests.DeletePartialMatch(prometheus.Labels{"route": label})
	m.staleIfError.DeleteLabelValues(label)
}

// CacheCounts returns how many requests on the route were answered from memory, and how many of them because the upstream fails.
func (r *Route) CacheCounts() (fromMemory, staleIfError uint64) {
	if r.cacheCounters == nil {
		return 0, 0
	}
	c := r.cacheCounters
	return metric.Value(c.byResult[cache.Hit]) + metric.Value(c.byResult[cache.Stale]), metric.Value(c.staleIfError)
}

// HasCache reports whether the route has a cache.
func (r *Route) HasCache() bool { return r.cacheCounters != nil }

// UsesBackend reports whether requests on the route can go to a backend, by its name in [proxy.Backends.Breakers].
func (r *Route) UsesBackend(name string) bool {
	return r.upstream != nil && r.upstream.HasBackend(name)
}
