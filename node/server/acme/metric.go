package acme

import (
	"crypto/tls"

	"github.com/prometheus/client_golang/prometheus"
)

// StatusOf returns the status of a certificate that was loaded from a file.
func StatusOf(certificate *tls.Certificate) Status {
	leaf := certificate.Leaf
	if len(leaf.DNSNames) > 0 {
		return Status{Domain: leaf.DNSNames[0], Expires: leaf.NotAfter}
	}
	return Status{Domain: leaf.Subject.CommonName, Expires: leaf.NotAfter}
}

// Collector is a function that lists certificates. It implements [prometheus.Collector] to export their expiry as a
// gauge.
type Collector func() []Status

//nolint:gochecknoglobals // a constant
var expiryMetric = prometheus.NewDesc("gateway_certificate_expiry_timestamp_seconds",
	"When the certificate of a domain expires; 0 if there is none yet.", []string{"domain"}, nil)

// Describe implements [prometheus.Collector].
func (c Collector) Describe(metrics chan<- *prometheus.Desc) { metrics <- expiryMetric }

// Collect implements [prometheus.Collector].
func (c Collector) Collect(metrics chan<- prometheus.Metric) {
	seen := map[string]bool{}
	for _, e := range c() {
		if seen[e.Domain] {
			continue // two certificates for one domain would give a duplicate series
		}
		seen[e.Domain] = true

		seconds := 0.0
		if !e.Expires.IsZero() {
			seconds = float64(e.Expires.Unix())
		}
		metrics <- prometheus.MustNewConstMetric(expiryMetric, prometheus.GaugeValue, seconds, e.Domain)
	}
}
