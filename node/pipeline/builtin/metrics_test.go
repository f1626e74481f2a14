package builtin

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"
)

// Clients cannot keep all CPUs busy with /metrics.
func TestMetricsAreCollectedOnceAtATime(t *testing.T) {
	t.Parallel()
	var running atomic.Int32
	slowMetric := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "slow", Help: "Slow."}, func() float64 {
		if running.Add(1) > 1 {
			t.Error("metrics are collected for two requests at once")
		}
		time.Sleep(10 * time.Millisecond) // so that others would overlap
		running.Add(-1)
		return 0
	})
	registry := prometheus.NewRegistry()
	registry.MustRegister(slowMetric)

	endpoints := New(Options{Registry: registry, Now: time.Now}, []string{"/metrics"})

	// isAdmin makes each request collect afresh. On the data port, they would share a recent result.
	var requests sync.WaitGroup
	for range 4 {
		requests.Go(func() {
			_, err := endpoints.Get("/metrics", new(fasthttp.RequestHeader), &Call{isAdmin: true})
			if err != nil {
				t.Error(err)
			}
		})
	}
	requests.Wait()
}
