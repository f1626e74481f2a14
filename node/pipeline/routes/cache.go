package routes

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// Cache is how a route uses the cache of the node.
type Cache struct {
	Policy *cache.Policy
	// ID is a part of the cache key. It changes with everything that decides what the upstream receives, and with
	// cache.vary. Other changes to the configuration keep the stored responses.
	ID string
	// Values lists the request values that the upstream receives. They are a part of the cache key too.
	Values []reqvalue.Name

	// These series exist before the first request, so that Prometheus notices the first stale response.
	Requests     map[cache.Outcome]prometheus.Counter
	StaleIfError prometheus.Counter
}

// newCache compiles the cache section of a route. cacheBytes is the size of the whole cache.
func (m *cacheMetrics) newCache(r *config.Route, routeID string, cacheBytes int) *Cache {
	// The ID is a hash, because the settings for request headers can contain secrets.
	id := sha256.Sum256(fmt.Appendf(nil, "%q %q", routeID, strictyaml.ValuesIn(r, "sent")))

	c := &Cache{
		ID:           string(id[:]),
		Requests:     map[cache.Outcome]prometheus.Counter{},
		StaleIfError: m.staleIfError.WithLabelValues(r.Label()),
		Policy: &cache.Policy{
			Route:        r.Label(),
			TTL:          time.Duration(r.Cache.TTLS) * time.Second,
			StaleIfError: time.Duration(r.Cache.StaleIfErrorS) * time.Second,
			MaxBody:      r.Cache.BodyLimit(cacheBytes),
			Vary:         r.Cache.Vary,
		},
	}

	for _, outcome := range []cache.Outcome{cache.Hit, cache.Stale, cache.Miss, cache.Collapsed, cache.Bypass} {
		c.Requests[outcome] = m.requests.WithLabelValues(r.Label(), string(outcome))
	}
	return c
}

// forwardedValues returns the request values that the upstream of a route receives. A forwarded API key in the query is one
// of them: the cache does not see it in the URL, and the upstream cannot list it in Vary.
func (r *Route) forwardedValues(keyAuth auth.KeyAuth) []reqvalue.Name {
	names := slices.Concat(r.Upstream.Values, reqvalue.Compile(r.Config.Rewrite, reqvalue.InURLPart).Names())
	if keyAuth.Forward && keyAuth.Query != "" {
		names = append(names, reqvalue.Name{Kind: reqvalue.Query, Field: keyAuth.Query})
	}
	return names
}

// Served returns how many requests were answered from memory. c can be nil.
func (c *Cache) Served() uint64 {
	if c == nil {
		return 0
	}
	return metric.Value(c.Requests[cache.Hit]) + metric.Value(c.Requests[cache.Stale])
}

// cacheMetrics count the requests on routes with a cache.
type cacheMetrics struct {
	requests     *prometheus.CounterVec
	staleIfError *prometheus.CounterVec
}

// newCacheMetrics registers the metrics of the cache. responses can be nil.
func newCacheMetrics(registry prometheus.Registerer, responses *cache.Cache) cacheMetrics {
	if responses != nil {
		metric.GaugeFunc(registry, "gateway_cache_bytes",
			"Memory used by stored responses.",
			func() float64 { return float64(responses.Stats().Bytes) })
		metric.GaugeFunc(registry, "gateway_cache_urls",
			"URLs with a stored response.",
			func() float64 { return float64(responses.Stats().URLs) })
		metric.CounterFunc(registry, "gateway_cache_evictions_total",
			"URLs evicted because the cache was full.",
			func() float64 { return float64(responses.Stats().Evictions) })
		metric.CounterFunc(registry, "gateway_cache_purges_total",
			"Purges that this node has applied, including purges from other nodes.",
			func() float64 { return float64(responses.Stats().Purges) })
		metric.CounterFunc(registry, "gateway_cache_invalidations_dropped_total",
			"Invalidations that were not sent to other nodes because there were too many.",
			func() float64 { return float64(responses.Stats().DroppedInvalidations) })
	}

	return cacheMetrics{
		requests: metric.CounterVec(registry, "gateway_cache_requests_total",
			"Requests on routes with a cache, by where the response came from.", "route", "result"),
		staleIfError: metric.CounterVec(registry, "gateway_cache_stale_if_error_total",
			"Requests that got a stale response because the upstream failed.", "route"),
	}
}
