package pipeline

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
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

const (
	// maxBuffered is the setting that bounds the memory for bodies.
	maxBuffered = setting.Path("server.max_buffered_bytes")

	// noMemory is the format of the reason why a body gets no memory. Its arguments are maxBuffered and its value.
	noMemory = "buffered bodies need too much memory; %s is %d, and one client can use a quarter of it"
)

// budgets bound what all requests of a node can hold at the same time. Requests use them through an [admission].
type budgets struct {
	inflight *budget.Budget // requests in progress
	queued   atomic.Int64   // how many requests in progress wait in a queue
	builtin  atomic.Int64   // how many requests in progress are for built-in endpoints
	rejected prometheus.Counter

	memory *budget.Budget // bytes of the bodies that the gateway keeps in memory
}

// newBudgets registers the metrics of the budgets. Requests in progress have no limit before [budgets.configure].
func newBudgets(c *config.Server, registry prometheus.Registerer) *budgets {
	return &budgets{
		inflight: budget.New("max_in_flight_per_client", budget.Limit{}, registry),
		rejected: metric.Counter(registry, "gateway_inflight_rejected_total",
			"Requests rejected because server.max_in_flight was reached."),
		memory: budget.New("max_buffered_bytes", budget.Quarter(c.MaxBufferedBytes), registry),
	}
}

// configure sets the limits for requests in progress. By default, one client can use a quarter of the capacity.
func (b *budgets) configure(c *config.Server) {
	limit := budget.Quarter(capacity(c))
	limit.PerClient = cmp.Or(c.MaxInFlightPerClient, limit.PerClient)
	b.inflight.SetLimit(limit)
}

// capacity returns how many requests the node can have in progress: server.max_in_flight, unless the file descriptors
// run out first. Further connections wait to be accepted, so only the streams of HTTP/2 can exceed the descriptors.
func capacity(c *config.Server) int {
	return min(c.MaxInFlight, cmp.Or(server.MaxClientConns(), math.MaxInt))
}

// explainCapacity returns an error that tells the operator where the number of [capacity] comes from.
func explainCapacity(c *config.Config) error {
	if most := capacity(&c.Server); most != c.Server.MaxInFlight {
		return fmt.Errorf("the limit of open files allows %d requests", most)
	}

	const key = setting.Path("server.max_in_flight")
	if !c.Source().IsSet(string(key)) {
		return setting.Errorf("%s is %d, a default that depends on the memory limit", key, c.Server.MaxInFlight)
	}
	return setting.Errorf("%s is %d", key, c.Server.MaxInFlight)
}

// maxQueued returns how many requests can wait in queues. The other half of the capacity stays free for requests that
// can start.
func maxQueued(c *config.Server) int { return capacity(c) / 2 }

// WaitForRequests waits until the requests to routes are finished and logged, or until the timeout has passed.
func (p *Pipeline) WaitForRequests(timeout time.Duration) {
	start := time.Now()
	for p.budgets.inflight.Used() > 0 && time.Since(start) < timeout {
		time.Sleep(time.Millisecond)
	}
}

// admission is what one request holds of the node's [budgets]. Its errors come from package problem, and name the
// setting that is exceeded.
type admission struct {
	budgets *budgets
	config  *config.Config
	client  netip.Addr // whose share of the budgets the request uses

	isInflight bool // the request counts towards server.max_in_flight
	memory     int  // the bytes that it holds of server.max_buffered_bytes
}

// begin initializes the admission of a request. It takes nothing yet.
func (a *admission) begin(b *budgets, cfg *config.Config, client netip.Addr) {
	*a = admission{budgets: b, config: cfg, client: client}
}

// admit counts the request as in progress until releaseInflight is called. A second call does nothing.
//
// This is the only limit on a client's requests in progress, wherever they wait afterwards: in a queue, for the cache,
// or as a WebSocket.
func (a *admission) admit() error {
	if a.isInflight {
		return nil
	}

	inflight := a.budgets.inflight
	err := inflight.Acquire(a.client, 1)
	if errors.Is(err, budget.ErrPerClient) {
		const key = setting.Path("server.max_in_flight_per_client")
		return problem.TooManyConnections.Because("%s is %d", key, inflight.Limit().PerClient)
	}
	if err != nil {
		a.budgets.rejected.Inc()
		return problem.Overloaded.Because("%w", explainCapacity(a.config))
	}

	a.isInflight = true
	return nil
}

// admitBuiltin counts a request for a built-in endpoint until its response is sent. These endpoints have neither
// authentication nor rate limits, so together they get only a third of the node. That is more than one client's share.
func (a *admission) admitBuiltin(resp *response) error {
	b := a.budgets
	share := max(capacity(&a.config.Server)/3, 1)

	open := b.builtin.Add(1)
	release := func() { b.builtin.Add(-1) }
	if open > int64(share) {
		release()
		b.rejected.Inc()
		return problem.Overloaded.Because("built-in endpoints get a third of the node; %w", explainCapacity(a.config))
	}
	if err := a.admit(); err != nil {
		release()
		return err
	}

	resp.afterSend(release)
	a.holdUntilSent(resp)
	return nil
}

// holdUntilSent keeps counting the request after it is finished, until its response is sent. A client that does not
// read keeps the response in memory.
func (a *admission) holdUntilSent(resp *response) {
	if !a.isInflight {
		return
	}
	a.isInflight = false

	// Copy the fields, because another request may reuse this admission before the response is sent.
	inflight := a.budgets.inflight
	client := a.client
	resp.afterSend(func() { inflight.Release(client, 1) })
}

// releaseInflight stops counting the request as in progress.
func (a *admission) releaseInflight() {
	if a.isInflight {
		a.budgets.inflight.Release(a.client, 1)
	}
}

// enterQueue counts the request as queued, unless too many requests are. If it returns nil, the caller must call
// leaveQueue.
func (a *admission) enterQueue() error {
	most := maxQueued(&a.config.Server)

	queued := a.budgets.queued.Add(1)
	if queued > int64(most) {
		a.leaveQueue()
		return problem.Overloaded.Because("too many requests are queued; %d can wait, because %w",
			most, explainCapacity(a.config))
	}
	return nil
}

func (a *admission) leaveQueue() { a.budgets.queued.Add(-1) }

// reserveMemory takes bytes from server.max_buffered_bytes until releaseMemory is called. If they are not available,
// the error is [problem.Overloaded].
func (a *admission) reserveMemory(bytes int) error {
	if err := a.budgets.memory.Acquire(a.client, bytes); err != nil {
		return problem.Overloaded.Because(noMemory, maxBuffered, a.config.Server.MaxBufferedBytes)
	}

	a.memory += bytes
	return nil
}

// reserveMemoryUntilSent is like reserveMemory, but the bytes are released when the response is sent.
func (a *admission) reserveMemoryUntilSent(bytes int, resp *response) error {
	// Copy the fields, because another request may reuse this admission before the response is sent.
	memory := a.budgets.memory
	client := a.client

	if err := memory.Acquire(client, bytes); err != nil {
		return problem.Overloaded.Because(noMemory, maxBuffered, memory.Limit().Total)
	}

	resp.afterSend(func() { memory.Release(client, bytes) })
	return nil
}

// canEverReserve reports whether the request could get this many more bytes if no other request held any.
func (a *admission) canEverReserve(bytes int) bool {
	return a.memory+bytes <= a.budgets.memory.Limit().PerClient
}

// releaseMemory returns all that reserveMemory has taken.
func (a *admission) releaseMemory() {
	if a.memory > 0 {
		a.budgets.memory.Release(a.client, a.memory)
	}
}
