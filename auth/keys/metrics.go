package keys

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

type metrics struct {
	fetches   *prometheus.CounterVec
	keys      *prometheus.GaugeVec
	refreshed *prometheus.GaugeVec
}

func newMetrics(reg prometheus.Registerer) metrics {
	return metrics{
		fetches: metric.CounterVec(reg, "gateway_auth_key_fetches_total",
			"Attempts to load verification keys. "+
				"Invalid means that the source responded with keys that cannot be used.",
			"source", "outcome"),
		keys: metric.GaugeVec(reg, "gateway_auth_keys", "Verification keys in use.", "source"),
		refreshed: metric.GaugeVec(reg, "gateway_auth_keys_refreshed_timestamp_seconds",
			"Unix time of the last successful refresh of verification keys.", "source"),
	}
}

// sourceMetrics are the metrics of one key source.
type sourceMetrics struct {
	fetched, invalid, failed prometheus.Counter
	keys, refreshed          prometheus.Gauge
}

func (m metrics) source(name string) sourceMetrics {
	return sourceMetrics{
		fetched:   m.fetches.WithLabelValues(name, "ok"),
		invalid:   m.fetches.WithLabelValues(name, "invalid"),
		failed:    m.fetches.WithLabelValues(name, "failed"),
		keys:      m.keys.WithLabelValues(name),
		refreshed: m.refreshed.WithLabelValues(name),
	}
}

func (m metrics) deleteSource(kind string) {
	m.fetches.DeletePartialMatch(prometheus.Labels{"source": kind})
	m.keys.DeleteLabelValues(kind)
	m.refreshed.DeleteLabelValues(kind)
}

func (m sourceMetrics) recordSuccess() {
	m.fetched.Inc()
	m.refreshed.SetToCurrentTime()
}
