package telemetry

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

func TestCounts(t *testing.T) {
	t.Parallel()
	route := NewRequests(prometheus.NewRegistry()).Route("/a")
	expect := func(want [3]uint64) {
		t.Helper()
		if requests, clientErrors, failed := route.Counts(); [3]uint64{requests, clientErrors, failed} != want {
			t.Errorf("counts %d requests, %d with 4xx, %d with 5xx; want %d", requests, clientErrors, failed, want)
		}
	}
	expect([3]uint64{})
	route.Observe("GET", 200, time.Millisecond, "")
	route.Observe("POST", 503, time.Millisecond, "")
	route.Observe("POST", 429, time.Millisecond, "")
	route.Observe("BREW", 599, time.Millisecond, "")
	expect([3]uint64{4, 1, 2})
}
