package auth

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// Decisions count the results of authentication. They outlive Verifiers, which are replaced on reload.
type Decisions [credentialKinds][results]prometheus.Counter

// NewDecisions registers the metric.
func NewDecisions(reg prometheus.Registerer) *Decisions {
	all := metric.CounterVec(reg, "gateway_auth_decisions_total",
		"Authentication decisions, by type of credential and result.", "credential", "result")

	var d Decisions
	for kind := range credentialKinds {
		for result := range results {
			d[kind][result] = all.WithLabelValues(kind.String(), result.String())
		}
	}
	return &d
}
