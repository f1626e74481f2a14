package pipeline

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/node/httpserver"
)

// inflightCounter counts requests in progress. It survives reloads, so the limit is an argument.
type inflightCounter struct{ count atomic.Int64 }

// tryAcquire counts one more request, unless limit is reached. 0 means no limit.
func (c *inflightCounter) tryAcquire(limit int) bool {
	if n := c.count.Add(1); limit > 0 && n > int64(limit) {
		c.count.Add(-1)
		return false
	}
	return true
}

func (c *inflightCounter) release() { c.count.Add(-1) }

// inflightLimits has the counters of the node and of its routes.
type inflightLimits struct {
	node     inflightCounter
	rejected *prometheus.CounterVec

	mu     sync.Mutex
	routes map[string]*inflightCounter // by route ID
}

func newInflightLimits(registry prometheus.Registerer) *inflightLimits {
	l := &inflightLimits{
		routes: map[string]*inflightCounter{},
		rejected: metric.CounterVec(registry, "gateway_inflight_rejected_total",
			"Requests rejected because max_in_flight of the node or of the route was reached.", "scope"),
	}
	for _, scope := range []string{"node", "route"} {
		l.rejected.WithLabelValues(scope) // exported as 0 from the start
	}
	return l
}

func (l *inflightLimits) route(id string) *inflightCounter {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.routes[id] == nil {
		l.routes[id] = &inflightCounter{}
	}
	return l.routes[id]
}

// retain deletes the counters of removed routes. Requests in progress still release theirs.
func (l *inflightLimits) retain(routes []*Route) {
	used := map[*inflightCounter]bool{}
	for _, r := range routes {
		used[r.inflight] = true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, counter := range l.routes {
		if !used[counter] {
			delete(l.routes, id)
		}
	}
}

// maxOpenPerClient returns how many WebSockets and event streams a client can have open at the same time, beside its connections to
// upstreams. It is a quarter of those that the node can have.
func maxOpenPerClient(maxInFlight int) int {
	most := math.MaxInt
	if conns := httpserver.MaxClientConns(); conns > 0 {
		most = conns / 2 // each needs two file descriptors
	}
	if maxInFlight > 0 {
		most = min(most, maxInFlight)
	}
	return most / 4
}

// acquireInflight reserves an in-flight slot for the request on the node and on the route. Both are released when the request
// ends.
func (req *request) acquireInflight() error {
	limits := req.pipeline.inflight
	if !limits.node.tryAcquire(req.snapshot.Config.Server.MaxInFlight) {
		limits.rejected.WithLabelValues("node").Inc()
		return req.snapshot.refusals.overloaded
	}
	req.inflight[0] = &limits.node
	return req.acquireRouteInflight()
}

func (req *request) acquireRouteInflight() error {
	if !req.route.inflight.tryAcquire(req.route.maxInFlight) {
		req.pipeline.inflight.rejected.WithLabelValues("route").Inc()
		return req.route.refusals.overloaded
	}
	req.inflight[1] = req.route.inflight
	return nil
}

func (req *request) releaseInflight() {
	for _, counter := range req.inflight {
		if counter != nil {
			counter.release()
		}
	}
}

// WaitForRequests waits until the requests to routes have ended and are logged, at most for the timeout.
func (p *Pipeline) WaitForRequests(timeout time.Duration) {
	for start := time.Now(); p.inflight.node.count.Load() > 0 && time.Since(start) < timeout; {
		time.Sleep(time.Millisecond)
	}
}
