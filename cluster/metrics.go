package cluster

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
)

// metrics holds the cluster's counters. They are created before the port is opened, because messages can arrive
// immediately.
type metrics struct {
	sent         prometheus.Counter
	received     prometheus.Counter
	rejected     *prometheus.CounterVec
	dropped      prometheus.Counter
	joinFailures prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	messages := metric.CounterVec(reg, "gateway_cluster_messages_total",
		"Messages about shared state that were sent to or received from a node.", "direction")
	m := &metrics{
		sent:     messages.WithLabelValues("out"),
		received: messages.WithLabelValues("in"),
		rejected: metric.CounterVec(reg, "gateway_cluster_rejected_total",
			"Rejected gossip: wrong key or label, malformed state, oversized messages, too many connections.",
			"reason"),
		dropped: metric.Counter(reg, "gateway_cluster_dropped_total",
			"Messages and probes that were lost because of a full queue or a failed connection."),
		joinFailures: metric.Counter(reg, "gateway_cluster_join_failures_total",
			"Failed attempts to look up or contact an address of cluster.join."),
	}

	// Export each series from the start, with the value 0.
	reasons := []string{
		transport.RejectedKey,
		transport.RejectedBusy,
		rejectedLabel,
		rejectedState,
		transport.RejectedSize,
	}
	for _, reason := range reasons {
		m.rejected.WithLabelValues(reason)
	}
	return m
}

// registerGauges registers the gauges that read the Peer's state. Call it only once the Peer is fully initialized,
// because a scrape can come at any time.
func (p *Peer) registerGauges(reg prometheus.Registerer) {
	metric.GaugeFunc(reg, "gateway_cluster_nodes", "Live nodes of the cluster, including this node.",
		func() float64 { return float64(p.Size()) })
	metric.GaugeFunc(reg, "gateway_cluster_nodes_lost",
		"Nodes that stopped responding within the last hour without leaving.",
		func() float64 { return float64(len(p.table.lostAddrs())) })
	metric.GaugeFunc(reg, "gateway_cluster_clock_offset_seconds",
		"Largest difference between the clocks of this node and another; 0 if it is at most 5 seconds.",
		func() float64 { return p.table.largestClockOffset().Seconds() })
	metric.GaugeFunc(reg, "gateway_cluster_health_score",
		"1 while this node processes gossip too slowly or its probes fail; 0 is healthy.",
		func() float64 { return float64(p.HealthScore()) })
}
