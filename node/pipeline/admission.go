package pipeline

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

// checkAdmission rejects a request if the client address is not allowed, if the client has cancelled too
// many requests, if the body is too large, or if too many requests are in progress. That happens before
// anything is charged to the client.
func (req *request) checkAdmission() error {
	if req.conn.IsBlocked() {
		return problem.RateLimited.Because("the client has cancelled too many requests, or has too many in progress")
	}
	if err := req.route.CheckAddress(req.Client.IP); err != nil {
		return err
	}
	if bodySize(&req.http.Request) > req.route.MaxBodySize(req.grpc()) {
		return req.route.ErrBodyTooLarge
	}
	return req.acquireInflight()
}

// inflightLimits count the requests in progress on the node.
type inflightLimits struct {
	node     *budget.Budget
	queued   atomic.Int64 // the subset of node that is queued by a limit
	builtin  atomic.Int64 // the subset of node that is for built-in endpoints
	rejected prometheus.Counter
}

func newInflightLimits(registry prometheus.Registerer) *inflightLimits {
	return &inflightLimits{
		node: budget.New("max_in_flight_per_client", budget.Limit{}, registry),
		rejected: metric.Counter(registry, "gateway_inflight_rejected_total",
			"Requests rejected because server.max_in_flight was reached."),
	}
}

// capacity returns how many requests the node can have in progress: server.max_in_flight, unless the file descriptors
// run out first. Further connections wait to be accepted, so only the streams of HTTP/2 can exceed the descriptors.
func capacity(c *config.Server) int {
	return min(c.MaxInFlight, cmp.Or(server.MaxClientConns(), math.MaxInt))
}

// explainCapacity names what bounds [capacity].
func explainCapacity(c *config.Config) error {
	if most := capacity(&c.Server); most != c.Server.MaxInFlight {
		return fmt.Errorf("the limit of open files allows %d requests", most)
	}
	if key := setting.Path("server.max_in_flight"); !c.Source().IsSet(string(key)) {
		return setting.Errorf("%s is %d, a default that depends on the memory limit", key, c.Server.MaxInFlight)
	}
	return setting.Errorf("%s is %d", setting.Path("server.max_in_flight"), c.Server.MaxInFlight)
}

func inflightLimit(c *config.Server) budget.Limit {
	limit := budget.Quarter(capacity(c))
	limit.PerClient = cmp.Or(c.MaxInFlightPerClient, limit.PerClient)
	return limit
}

// maxQueued returns how many requests can wait in queues. The other half of the node stays free for
// requests that can start.
func maxQueued(c *config.Server) int { return capacity(c) / 2 }

// acquireInflight counts the request once on the node, until it ends. This is the one limit on a client's requests
// in progress, wherever they then wait: in a queue, for the cache, or as a WebSocket.
func (req *request) acquireInflight() error {
	if req.dryRun != nil || req.held.inflight {
		return nil
	}
	limits := req.pipeline.inflight
	switch err := limits.node.Acquire(req.limitAddr, 1); {
	case errors.Is(err, budget.ErrPerClient):
		return problem.TooManyConnections.Because("%s is %d", setting.Path("server.max_in_flight_per_client"), limits.node.Limit().PerClient)
	case err != nil:
		limits.rejected.Inc()
		return problem.Overloaded.Because("%w", explainCapacity(req.snapshot.Config))
	}
	req.held.inflight = true
	return nil
}

// admitBuiltin counts a request for a built-in endpoint until its response is sent. These endpoints have neither
// authentication nor rate limits, so together they get only a third of the node. That is more than one client's share.
func (req *request) admitBuiltin() error {
	limits := req.pipeline.inflight
	share := max(capacity(&req.snapshot.Config.Server)/3, 1)

	open := limits.builtin.Add(1)
	release := func() { limits.builtin.Add(-1) }
	if open > int64(share) {
		release()
		limits.rejected.Inc()
		return problem.Overloaded.Because("built-in endpoints get a third of the node; %w", explainCapacity(req.snapshot.Config))
	}
	if err := req.acquireInflight(); err != nil {
		release()
		return err
	}

	req.afterSend(release)
	req.holdInflightUntilSent()
	return nil
}

// holdInflightUntilSent counts the request beyond its end, because a client that does not read keeps the response in
// memory.
func (req *request) holdInflightUntilSent() {
	if req.held.inflight {
		req.held.inflight = false
		node := req.pipeline.inflight.node
		client := req.limitAddr
		req.afterSend(func() { node.Release(client, 1) })
	}
}

func (req *request) releaseInflight() {
	if req.held.inflight {
		req.pipeline.inflight.node.Release(req.limitAddr, 1)
	}
}

// WaitForRequests waits until the requests to routes have ended and are logged, at most for the timeout.
func (p *Pipeline) WaitForRequests(timeout time.Duration) {
	for start := time.Now(); p.inflight.node.Used() > 0 && time.Since(start) < timeout; {
		time.Sleep(time.Millisecond)
	}
}
