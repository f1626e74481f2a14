package acme

import (
	"crypto/tls"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Status describes the certificate of a domain.
type Status struct {
	Domain  string    `json:"domain"`
	Expires time.Time `json:"expires"` // the zero time if the domain has no certificate yet

	// Failure says why the latest order has failed, on whichever node. It is empty if no certificate is due.
	Failure string `json:"failure,omitempty"`
	// NextAttempt is when a node orders again after the failure.
	NextAttempt time.Time `json:"next_attempt,omitzero"`
	// StorageFailure says why this node cannot keep the certificate in storage_dir.
	StorageFailure string `json:"storage_failure,omitempty"`
}

// StatusOf returns the status of a certificate that was loaded from a file.
func StatusOf(certificate *tls.Certificate) Status {
	leaf := certificate.Leaf
	if len(leaf.DNSNames) > 0 {
		return Status{Domain: leaf.DNSNames[0], Expires: leaf.NotAfter}
	}
	return Status{Domain: leaf.Subject.CommonName, Expires: leaf.NotAfter}
}

// Statuses returns the status of each domain.
func (m *Manager) Statuses() []Status {
	var all []Status
	for _, d := range m.allDomains() {
		certificate := d.certificate.Load()
		status := Status{Domain: d.name, Expires: expiry(certificate)}

		record := d.attempts.Load()
		if record.Failure != "" && isDue(certificate) {
			status.Failure = record.Failure
			status.NextAttempt = record.Next.UTC()
		}
		if failure := d.diskFailure.Load(); failure != nil {
			status.StorageFailure = *failure
		}
		all = append(all, status)
	}
	return all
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
