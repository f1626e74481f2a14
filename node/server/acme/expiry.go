package acme

import (
	"crypto/tls"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Expiry says when the certificate of a domain expires.
type Expiry struct {
	Domain  string    `json:"domain"`
	Expires time.Time `json:"expires"` // the zero time if the domain has no certificate yet
}

// ExpiryOf returns the expiry of a certificate that was loaded from a file.
func ExpiryOf(certificate *tls.Certificate) Expiry {
	leaf := certificate.Leaf
	if len(leaf.DNSNames) > 0 {
		return Expiry{leaf.DNSNames[0], leaf.NotAfter}
	}
	return Expiry{leaf.Subject.CommonName, leaf.NotAfter}
}

// Expiries returns the certificate expiry of each domain.
func (m *Manager) Expiries() []Expiry {
	var all []Expiry
	for _, domain := range m.options.Domains {
		all = append(all, Expiry{domain, expiry(m.Certificate(domain))})
	}
	return all
}

// Collector is a function that lists certificate expiries. It implements [prometheus.Collector] to export them as a
// gauge.
type Collector func() []Expiry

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
