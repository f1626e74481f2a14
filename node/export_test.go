package node

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// This file gives the tests in package node_test access to internals.

// Snapshot returns the configuration in use.
func (n *Node) Snapshot() *routes.Snapshot { return n.pipeline.Snapshot() }

// BreakRoute makes the steps of a route panic.
func (n *Node) BreakRoute(i int) { n.pipeline.Snapshot().Routes[i].Limits.All = []*limits.Limit{nil} }

// BlockMetrics makes requests for /metrics wait until release is called. reached is closed when the first one waits.
func (n *Node) BlockMetrics() (reached <-chan struct{}, release func()) {
	waiting := make(chan struct{})
	released := make(chan struct{})
	once := sync.OnceFunc(func() { close(waiting) })
	opts := prometheus.GaugeOpts{Name: "blocked", Help: "Blocks."}
	n.registry.MustRegister(prometheus.NewGaugeFunc(opts, func() float64 {
		once()
		<-released
		return 0
	}))
	return waiting, func() { close(released) }
}

// ReloadErrors returns what the cluster page says about the last reload.
func (n *Node) ReloadErrors() []string { return n.reloader.status().Errors }
