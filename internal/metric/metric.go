// Package metric creates Prometheus metrics and registers them in one step. It panics if a metric is already
// registered. With a nil registerer, a metric can be used but is not exported.
package metric

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	dto "github.com/prometheus/client_model/go"
)

// Counter creates a counter.
func Counter(r prometheus.Registerer, name, help string) prometheus.Counter {
	return promauto.With(r).NewCounter(prometheus.CounterOpts{Name: name, Help: help})
}

// CounterVec creates counters that differ in the values of their labels.
func CounterVec(r prometheus.Registerer, name, help string, labels ...string) *prometheus.CounterVec {
	return promauto.With(r).NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
}

// Gauge creates a gauge.
func Gauge(r prometheus.Registerer, name, help string) prometheus.Gauge {
	return promauto.With(r).NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
}

// GaugeVec creates gauges that differ in the values of their labels.
func GaugeVec(r prometheus.Registerer, name, help string, labels ...string) *prometheus.GaugeVec {
	return promauto.With(r).NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
}

// GaugeFunc creates a gauge whose value is read whenever metrics are collected.
func GaugeFunc(r prometheus.Registerer, name, help string, value func() float64) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
}

// Histogram creates and registers a histogram.
func Histogram(r prometheus.Registerer, name, help string, buckets []float64) prometheus.Histogram {
	return promauto.With(r).NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets})
}

// HistogramVec creates histograms that differ in the values of their labels.
func HistogramVec(
	r prometheus.Registerer, name, help string, buckets []float64, labels ...string,
) *prometheus.HistogramVec {
	return promauto.With(r).NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, labels)
}

// BoolFunc creates a gauge that is 1 while the function returns true, and otherwise 0.
func BoolFunc(r prometheus.Registerer, name, help string, value func() bool) {
	GaugeFunc(r, name, help, func() float64 {
		if value() {
			return 1
		}
		return 0
	})
}

// CounterFunc creates a counter whose value is read whenever metrics are collected.
func CounterFunc(r prometheus.Registerer, name, help string, value func() float64) {
	promauto.With(r).NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value)
}

// Value returns the current value of a counter of events.
func Value(c prometheus.Counter) uint64 {
	var m dto.Metric
	_ = c.Write(&m) // fails only if a label is invalid
	return uint64(m.GetCounter().GetValue())
}
