package proxy

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// metrics holds the metric vectors of the package. Pools and backends look up their series once
// and delete them when they are closed.
type metrics struct {
	requests         *prometheus.CounterVec
	retries          *prometheus.CounterVec
	state            *prometheus.GaugeVec
	transitions      *prometheus.CounterVec
	healthy          *prometheus.GaugeVec
	checks           *prometheus.CounterVec
	budgetExhausted  *prometheus.CounterVec
	panicPicks       *prometheus.CounterVec
	messagesSent     prometheus.Counter
	messagesReceived prometheus.Counter
}

func newMetrics(r prometheus.Registerer, reportsSuppressed func() bool) *metrics {
	metric.BoolFunc(r, "gateway_breaker_reports_suppressed",
		"1 while this node does not report failures to other nodes, because all its requests fail while others report success.",
		reportsSuppressed)
	messages := metric.CounterVec(r, "gateway_breaker_messages_total",
		"Circuit breaker messages sent to or received from other nodes, including full state syncs.", "direction")
	return &metrics{
		requests: metric.CounterVec(r, "gateway_upstream_requests_total",
			"Attempts to send a request to an upstream, by status class or type of failure.", "upstream", "outcome"),
		retries: metric.CounterVec(r, "gateway_upstream_retries_total", "Attempts after the first one.", "upstream"),
		state: metric.GaugeVec(r, "gateway_breaker_state",
			"State of a backend's circuit breaker: 0 closed, 1 suspect (another node opened its breaker), 2 half open, 3 open.", "backend"),
		transitions: metric.CounterVec(r, "gateway_breaker_transitions_total",
			"State transitions of a backend's circuit breaker.", "backend", "to"),
		healthy: metric.GaugeVec(r, "gateway_upstream_healthy",
			"Result of active health checks: 1 healthy, 0 unhealthy. Absent without health checks.", "backend"),
		checks: metric.CounterVec(r, "gateway_upstream_health_checks_total", "Active health checks, by result.", "upstream", "result"),
		budgetExhausted: metric.CounterVec(r, "gateway_upstream_retry_budget_exhausted_total",
			"Retries skipped because the retry budget of the upstream was used up.", "upstream"),
		panicPicks: metric.CounterVec(r, "gateway_upstream_panic_picks_total",
			"Backends selected while health checks reported all backends as unhealthy.", "upstream"),
		messagesSent:     messages.WithLabelValues("out"),
		messagesReceived: messages.WithLabelValues("in"),
	}
}

// poolMetrics holds the series of one upstream.
type poolMetrics struct {
	classes  [6]prometheus.Counter // index is status / 100
	failures [outcomeCount]prometheus.Counter
	retries  prometheus.Counter
	// checks counts failed health checks at 0 and successful ones at 1.
	checks          [2]prometheus.Counter
	budgetExhausted prometheus.Counter
	panicPicks      prometheus.Counter
}

func (m *metrics) pool(name string) *poolMetrics {
	p := &poolMetrics{
		retries:         m.retries.WithLabelValues(name),
		checks:          [2]prometheus.Counter{m.checks.WithLabelValues(name, "failed"), m.checks.WithLabelValues(name, "ok")},
		budgetExhausted: m.budgetExhausted.WithLabelValues(name),
		panicPicks:      m.panicPicks.WithLabelValues(name),
	}
	for class := 2; class <= 5; class++ {
		p.classes[class] = m.requests.WithLabelValues(name, fmt.Sprintf("%dxx", class))
	}
	for o := answered + 1; o < outcomeCount; o++ {
		p.failures[o] = m.requests.WithLabelValues(name, o.String())
	}
	return p
}

func (m *poolMetrics) count(r attemptResult) {
	if r.outcome != answered {
		m.failures[r.outcome].Inc()
		return
	}
	if class := r.status / 100; 2 <= class && class <= 5 {
		m.classes[class].Inc()
	}
}

func (m *poolMetrics) check(ok bool) {
	if ok {
		m.checks[1].Inc()
		return
	}
	m.checks[0].Inc()
}

func (m *metrics) deletePool(name string) {
	m.requests.DeletePartialMatch(prometheus.Labels{"upstream": name})
	m.checks.DeletePartialMatch(prometheus.Labels{"upstream": name})
	for _, v := range []*prometheus.CounterVec{m.retries, m.budgetExhausted, m.panicPicks} {
		v.DeleteLabelValues(name)
	}
}

func (m *metrics) deleteBackend(name string) {
	m.state.DeleteLabelValues(name)
	m.healthy.DeleteLabelValues(name)
	m.transitions.DeletePartialMatch(prometheus.Labels{"backend": name})
}

// collector reads its gauges from the backend pools whenever metrics are scraped. So series
// disappear together with their upstream.
type collector struct {
	backends    *Proxy
	connections *prometheus.Desc
	budget      *prometheus.Desc
}

func newCollector(b *Proxy) *collector {
	return &collector{
		backends: b,
		connections: prometheus.NewDesc("gateway_upstream_connections",
			"Connections to a backend, in use or idle.", []string{"backend", "state"}, nil),
		budget: prometheus.NewDesc("gateway_upstream_retry_budget",
			"Retries currently available for the upstream, at most 10.", []string{"upstream"}, nil),
	}
}

// Describe implements [prometheus.Collector].
func (g *collector) Describe(to chan<- *prometheus.Desc) {
	to <- g.connections
	to <- g.budget
}

// Collect implements [prometheus.Collector]. Pools that differ only in their TLS settings have the
// same name, so their values are combined.
func (g *collector) Collect(to chan<- prometheus.Metric) {
	inUse, idle, budgets := map[string]int{}, map[string]int{}, map[string]float64{}
	for _, p := range g.backends.listPools() {
		available := float64(p.retryBudget.available(g.backends.options.Now())) / retryCost
		if lowest, ok := budgets[p.name]; !ok || available < lowest {
			budgets[p.name] = available
		}
		for _, b := range *p.current.Load() {
			used := int(b.conns.inUse.Load())
			inUse[b.name] += used
			idle[b.name] += max(b.client.ConnsCount()-used, 0)
		}
	}
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	for name, available := range budgets {
		gauge(g.budget, available, name)
	}
	for backend := range inUse {
		gauge(g.connections, float64(inUse[backend]), backend, "in_use")
		gauge(g.connections, float64(idle[backend]), backend, "idle")
	}
}
