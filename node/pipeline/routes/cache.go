package routes

import (
	"cmp"
	"crypto/rand"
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
	// ID is part of the cache key. It is random, and a reload keeps it only if the settings are the same. So responses
	// that were stored under other settings are never found again, not even if a later reload restores these.
	ID string
	// settings is a hash of the route's [routeID] and label, of its cache section, and of the settings that decide what
	// the upstream receives and which requests have credentials.
	settings settingsHash
	// Values lists the request values, such as {user}, that the route sends to the upstream. They are part of the cache
	// key too.
	Values []reqvalue.Name

	// These counters are created with the value 0 before the first request. Otherwise, Prometheus would not see the
	// first stale response as an increase.
	Requests     map[cache.Outcome]prometheus.Counter
	StaleIfError prometheus.Counter
}

type settingsHash [sha256.Size]byte

// newCache compiles the cache section of a route in cfg.
func (m *cacheMetrics) newCache(cfg *config.Config, r *config.Route, routeID string, jwt config.JWTHandling) *Cache {
	// ValuesIn selects the settings that are tagged is:"sent". Only their hash is kept, because the settings for
	// request headers can contain secrets.
	settings := fmt.Appendf(nil, "%q %#v %q", routeID, *r.Cache, strictyaml.ValuesIn(r, "sent"))
	settings = fmt.Appendf(settings, "%#v %t %d", cfg.APIKeyAuth, r.Authenticates(), jwt)

	// The upstream also receives the headers that identify the user.
	if r.Authenticates() {
		for _, issuer := range cfg.JWT {
			settings = fmt.Appendf(settings, "%q", issuer.ForwardClaims)
		}
	}
	if service := r.ForwardAuth; service != nil {
		settings = fmt.Appendf(settings, "%q %q %q", service.UpstreamHeaders, service.UserHeader, service.Claims)
	}

	c := &Cache{
		ID:           rand.Text(),
		settings:     sha256.Sum256(settings),
		Requests:     map[cache.Outcome]prometheus.Counter{},
		StaleIfError: m.staleIfError.WithLabelValues(r.Label()),
		Policy: &cache.Policy{
			Route:        r.Label(),
			TTL:          time.Duration(r.Cache.TTLS) * time.Second,
			StaleIfError: time.Duration(r.Cache.StaleIfErrorS) * time.Second,
			MaxBody:      r.Cache.BodyLimit(cfg.Server.MaxCacheBytes),
			Vary:         r.Cache.Vary,
		},
	}

	for _, outcome := range []cache.Outcome{cache.Hit, cache.Stale, cache.Miss, cache.Collapsed, cache.Bypass} {
		c.Requests[outcome] = m.requests.WithLabelValues(r.Label(), string(outcome))
	}
	return c
}

// KeepResponsesOf lets the routes whose cache settings have not changed use the responses that were stored under the
// previous snapshot, which can be nil. s must not be in use yet.
func (s *Snapshot) KeepResponsesOf(previous *Snapshot) {
	if previous == nil {
		return
	}

	ids := map[settingsHash]string{}
	for _, route := range previous.Routes {
		if route.Cache != nil {
			ids[route.Cache.settings] = route.Cache.ID
		}
	}

	for _, route := range s.Routes {
		if route.Cache != nil {
			route.Cache.ID = cmp.Or(ids[route.Cache.settings], route.Cache.ID)
		}
	}
}

// forwardedValues returns the request values that the route sends to its upstream, and that must therefore be part of
// the cache key. With api_key_auth.forward, they include the API key in the query. It is removed from the URL before
// the cache sees it, and Vary can only name headers, so nothing else would keep the responses for different keys apart.
func (r *Route) forwardedValues(keyAuth auth.KeyAuth) []reqvalue.Name {
	names := slices.Concat(r.Upstream.Values, reqvalue.Compile(r.Config.Rewrite, reqvalue.InURLPart).Names())
	if keyAuth.Forward && keyAuth.Query != "" {
		names = append(names, reqvalue.Name{Kind: reqvalue.Query, Field: keyAuth.Query})
	}
	return names
}

// Served returns how many requests were answered with a stored response, fresh or stale. c can be nil.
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
