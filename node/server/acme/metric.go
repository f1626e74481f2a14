package acme

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Collector is a function that returns the status of each name, and no name twice. It implements
// [prometheus.Collector] to export the validity of the certificates as gauges.
type Collector func() []Status

//nolint:gochecknoglobals // constants
var (
	expiryMetric = prometheus.NewDesc("gateway_certificate_expiry_timestamp_seconds",
		"The earliest expiry of the certificates that are served for a domain; 0 if there is none yet.",
		[]string{"domain"}, nil)
	notBeforeMetric = prometheus.NewDesc("gateway_certificate_not_before_timestamp_seconds",
		"The start of validity of the domain's certificate that expires first; 0 if there is none yet.",
		[]string{"domain"}, nil)
)

// Describe implements [prometheus.Collector].
func (c Collector) Describe(metrics chan<- *prometheus.Desc) {
	metrics <- expiryMetric
	metrics <- notBeforeMetric
}

// Collect implements [prometheus.Collector].
func (c Collector) Collect(metrics chan<- prometheus.Metric) {
	for _, status := range c() {
		metrics <- timestampGauge(expiryMetric, status.Expires, status.Domain)
		metrics <- timestampGauge(notBeforeMetric, status.NotBefore, status.Domain)
	}
}

// timestampGauge returns a gauge with a time in Unix seconds, or with 0 for the zero time.
func timestampGauge(metric *prometheus.Desc, when time.Time, domain string) prometheus.Metric {
	seconds := 0.0
	if !when.IsZero() {
		seconds = float64(when.Unix())
	}
	return prometheus.MustNewConstMetric(metric, prometheus.GaugeValue, seconds, domain)
}
