package admission

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

// Budgets are the node's limits on requests in progress and on memory for bodies. Each request takes its share through
// a [Ticket].
type Budgets struct {
	inflight *budget.Budget // requests in progress
	queued   budget.Budget  // the requests in progress that wait in a queue
	builtin  atomic.Int64   // how many requests in progress are for built-in endpoints
	rejected prometheus.Counter

	background backgroundFetches // which of inflight are the cache's background fetches

	memory *budget.Budget // bytes of the bodies that the gateway keeps in memory
}

// NewBudgets returns the budgets and registers their metrics. The number of requests in progress is unlimited until
// [Budgets.Configure] is called.
func NewBudgets(c *config.Server, registry prometheus.Registerer) *Budgets {
	return &Budgets{
		inflight: budget.New("max_in_flight_per_client", budget.Limit{}, registry),
		rejected: metric.Counter(registry, "gateway_inflight_rejected_total",
			"Requests rejected because server.max_in_flight was reached, or their upstream had used up its share."),
		background: backgroundFetches{
			postponed: metric.Counter(registry, "gateway_cache_revalidations_postponed_total",
				"Stale responses that were served without a revalidation, because too many were running."),
		},
		memory: budget.New("max_buffered_bytes", budget.Quarter(c.MaxBufferedBytes), registry),
	}
}

// Configure sets the limits. What requests hold stays counted.
func (b *Budgets) Configure(s *routes.Snapshot) {
	c := &s.Server
	most := capacity(c)

	// By default, one client can use a quarter of the capacity.
	perClient := cmp.Or(c.MaxInFlightPerClient, budget.Quarter(most).PerClient)
	b.inflight.SetLimit(budget.Limit{Total: most, PerClient: perClient, OnlyUpstream: s.OnlyUpstream})

	// Half of the capacity stays free for requests that do not have to wait.
	b.queued.SetLimit(budget.Limit{Total: max(most/2, 1), OnlyUpstream: s.OnlyUpstream})
	b.background.running.SetLimit(budget.Limit{Total: max(most/backgroundShare, 1)})

	memory := b.memory.Limit()
	memory.OnlyUpstream = s.OnlyUpstream
	b.memory.SetLimit(memory)
}

// capacity returns how many requests the node can have in progress: server.max_in_flight, or the number of connections
// that the file descriptor limit allows, if that is lower. Connections beyond that number are not accepted, so only
// HTTP/2, with many requests on one connection, can exceed it and be rejected.
func capacity(c *config.Server) int {
	return min(c.MaxInFlight, cmp.Or(server.MaxClientConns(), math.MaxInt))
}

// explainCapacity returns the reason to log when the node is full. It names the setting or the file descriptor limit
// that determines [capacity].
func explainCapacity(c *routes.Settings) error {
	if most := capacity(&c.Server); most != c.Server.MaxInFlight {
		return fmt.Errorf("the limit of open files allows %d requests", most)
	}

	const key = setting.Path("server.max_in_flight")
	if !c.IsMaxInFlightSet {
		return setting.Errorf("%s is %d, a default that depends on the memory limit", key, c.Server.MaxInFlight)
	}
	return setting.Errorf("%s is %d", key, c.Server.MaxInFlight)
}

// Buffers returns the budget of server.max_buffered_bytes, for what holds memory outside of a request.
func (b *Budgets) Buffers() *budget.Budget { return b.memory }

// CountRejection counts a request that has ended with err, if a bulkhead has caused that. A [Ticket] counts the other
// rejections itself, but a stale response can still replace the error of a bulkhead.
func (b *Budgets) CountRejection(err error) {
	if _, isFromBulkhead := errors.AsType[*budget.BulkheadError](err); isFromBulkhead {
		b.rejected.Inc()
	}
}
