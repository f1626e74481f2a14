package pipeline

import (
	"cmp"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/httpserver"
	"github.com/go-api-gateway-pro/gateway/node/problem"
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
	node     *budget.Budget
	queued   inflightCounter // the requests of node that wait in the queue of a limit
	rejected *prometheus.CounterVec

	mu     sync.Mutex
	routes map[string]*inflightCounter // by route ID
}

func newInflightLimits(registry prometheus.Registerer) *inflightLimits {
	l := &inflightLimits{
		node:   budget.New("max_in_flight_per_client", budget.Limit{}, registry),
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

// capacity returns how many requests the node can have in progress: server.max_in_flight, unless the file descriptors run out before.
func capacity(c *config.Server) int {
	most := cmp.Or(c.MaxInFlight, math.MaxInt)
	if conns := httpserver.MaxClientConns(); conns > 0 {
		most = min(most, conns/2) // each needs two
	}
	return most
}

func inflightLimit(c *config.Server) budget.Limit {
	return budget.Limit{Total: c.MaxInFlight, PerClient: cmp.Or(c.MaxInFlightPerClient, budget.Quarter(capacity(c)).PerClient)}
}

// maxQueued returns how many requests can wait in queues. The other half of the node stays free for requests that can start.
func maxQueued(c *config.Server) int { return capacity(c) / 2 }

// acquireInflight reserves an in-flight slot on the node and on the route, until the request ends. This is the one limit on a client's
// requests in progress, wherever they then wait: in a queue, for the cache, or as a WebSocket.
func (req *request) acquireInflight() error {
	limits := req.pipeline.inflight
	switch err := limits.node.Acquire(req.limitAddr, 1); {
	case errors.Is(err, budget.ErrPerClient):
		return problem.TooManyConnections.Because(
			"server.max_in_flight_per_client is %d; if the client is a load balancer, add it to server.trusted_proxies", limits.node.Limit().PerClient)
	case err != nil:
		limits.rejected.WithLabelValues("node").Inc()
		return problem.Overloaded.Because("server.max_in_flight is %d", limits.node.Limit().Total)
	}
	req.inflight.node = true
	return req.acquireRouteInflight()
}

func (req *request) acquireRouteInflight() error {
	if !req.route.inflight.tryAcquire(req.route.maxInFlight) {
		req.pipeline.inflight.rejected.WithLabelValues("route").Inc()
		return problem.Overloaded.Because("%s.max_in_flight is %d", req.route.key, req.route.maxInFlight)
	}
	req.inflight.route = true
	return nil
}

func (req *request) releaseRouteInflight() {
	if req.inflight.route {
		req.inflight.route = false
		req.route.inflight.release()
	}
}

func (req *request) releaseInflight() {
	req.releaseRouteInflight()
	if req.inflight.node {
		req.pipeline.inflight.node.Release(req.limitAddr, 1)
	}
}

// WaitForRequests waits until the requests to routes have ended and are logged, at most for the timeout.
func (p *Pipeline) WaitForRequests(timeout time.Duration) {
	for start := time.Now(); p.inflight.node.Used() > 0 && time.Since(start) < timeout; {
		time.Sleep(time.Millisecond)
	}
}
