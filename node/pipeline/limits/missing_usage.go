package limits

import (
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// missingUsageWindow is how long a route is reported after a response without usage.
const missingUsageWindow = 10 * time.Minute

// missingUsage records the routes on which a language model has responded without a usage that the gateway could find.
// It is safe for concurrent use.
type missingUsage struct {
	responses *prometheus.CounterVec

	mu     sync.Mutex
	latest map[string]time.Time // by the label of each route that counts tokens: the latest such response, or zero
}

func newMissingUsage(reg prometheus.Registerer) *missingUsage {
	return &missingUsage{
		responses: metric.CounterVec(reg, "gateway_limiter_missing_usage_total",
			"Successful responses of language models without a known usage, which were charged an estimate.", "route"),
		latest: map[string]time.Time{},
	}
}

// retain sets the labels of the routes that count a language model's tokens, and deletes the records of all others.
func (m *missingUsage) retain(routes []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	latest := map[string]time.Time{}
	for _, route := range routes {
		latest[route] = m.latest[route]
		m.responses.WithLabelValues(route) // starts at 0, or PromQL's increase would miss the first response
	}

	for route := range m.latest {
		if _, isRetained := latest[route]; !isRetained {
			m.responses.DeleteLabelValues(route)
		}
	}
	m.latest = latest
}

// add records a response without usage, unless a reload has removed its route in the meantime.
func (m *missingUsage) add(route string, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if _, isRetained := m.latest[route]; isRetained {
		m.latest[route] = now
		m.responses.WithLabelValues(route).Inc()
	}
}

// RoutesWithoutUsage returns the sorted labels of the routes on which a successful response of a language model has had
// no usage in the last ten minutes.
func (e *Enforcer) RoutesWithoutUsage() (routes []string) {
	m := e.missingUsage
	now := e.now()

	m.mu.Lock()
	defer m.mu.Unlock()

	for route, at := range m.latest {
		if now.Sub(at) <= missingUsageWindow {
			routes = append(routes, route)
		}
	}
	slices.Sort(routes)
	return routes
}
