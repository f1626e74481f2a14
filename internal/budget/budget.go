// Package budget bounds what clients can hold at the same time: connections, requests in progress or bytes of memory. A
// budget has a limit for all clients together and a smaller one for each, so that one client cannot use it up.
//
// A client is an IP address or an IPv6 network. The zero [netip.Addr] stands for an unknown client, for example one
// behind a load balancer that does not pass on its address. Only the total limit applies to it.
//
// # Bulkhead
//
// Units can also count for the upstream that they wait for, so that a service which hangs cannot use up the budget.
// What an upstream may hold depends on what is still free, so it needs no setting, and idle upstreams reserve nothing.
// That is the dynamic threshold of Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet
// Switches" (1998). Of 1,843 units, upstreams that hang one after the other get:
//
//	upstream   holds   leaves
//	1st        1,613      230
//	2nd          158       72
//	3rd           38       34
//	10th           1        4
//
// Nothing is refused while an eighth of the budget is free, and an upstream that holds nothing can always take a single
// free unit. As old units are released, the upstreams that hang get equal shares, and leave more: 136 if there are 3.
//
// The bulkhead treats a busy upstream like one that hangs, so neither gets the last eighth alone. And it takes
// nothing back, because that would abort requests that may still succeed.
package budget

import (
	"errors"
	"net/netip"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Errors of [Budget.Acquire].
var (
	ErrTotal     = errors.New("the limit for all clients is reached")
	ErrPerClient = errors.New("the limit for one client is reached")
)

// Limit is the limit of a budget.
type Limit struct {
	// Total and PerClient are in the budget's unit. 0 means no limit.
	Total, PerClient int
	// OnlyUpstream is exempt from the bulkhead, because there is no other upstream to leave room for. Only its
	// streams are not, which must leave room for its other requests. It may be empty.
	OnlyUpstream string
}

// Quarter returns a limit with the given total, of which one client can use at most a quarter.
func Quarter(total int) Limit { return Limit{Total: total, PerClient: max(total/4, 1)} }

// Budget counts the units that clients hold. It is safe for concurrent use. The zero value has no limit and no metric.
type Budget struct {
	rejected prometheus.Counter

	mu       sync.Mutex
	limit    Limit
	used     int
	byClient holdings[netip.Addr]
	byShare  holdings[Share]
}

// New returns a budget that counts each [ErrPerClient] in gateway_client_limit_rejected_total. name is the value of the
// label "limit", usually the name of a setting. Budgets can share a name. With a nil registerer, nothing is exported.
func New(name string, limit Limit, r prometheus.Registerer) *Budget {
	rejected := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "gateway_client_limit_rejected_total",
		Help: "Connections, requests and bodies rejected because their client has used up its share.",
	}, []string{"limit"})

	// All budgets share one metric, so only the first registers it.
	if r != nil {
		err := r.Register(rejected)
		if exists, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
			rejected = exists.ExistingCollector.(*prometheus.CounterVec)
		}
	}

	return &Budget{limit: limit, rejected: rejected.WithLabelValues(name)}
}

// Limit returns the current limit.
func (b *Budget) Limit() Limit {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.limit
}

// SetLimit changes the limit. Clients keep what they hold.
func (b *Budget) SetLimit(limit Limit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.limit = limit
}

// Acquire takes n units for a client, or returns [ErrTotal] or [ErrPerClient]. It never waits.
func (b *Budget) Acquire(client netip.Addr, n int) error { return b.AcquireFor(client, Share{}, n) }

// checkLimit returns [ErrTotal] or [ErrPerClient] unless a client may take n more units. b.mu must be held.
func (b *Budget) checkLimit(client netip.Addr, n int) error {
	if b.limit.Total > 0 && b.used+n > b.limit.Total {
		return ErrTotal
	}

	// A client holds no more than all together, so a budget that is little used needs no lookup.
	mayExceedShare := b.limit.PerClient > 0 && b.used+n > b.limit.PerClient
	if mayExceedShare && client.IsValid() && b.byClient[client]+n > b.limit.PerClient {
		if b.rejected != nil {
			b.rejected.Inc()
		}
		return ErrPerClient
	}
	return nil
}

// Force takes n units even if that exceeds the limit. Use it to account for something that the client already holds,
// and that can no longer be rejected.
func (b *Budget) Force(client netip.Addr, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.add(client, n)
}

// Release returns n units that a client has taken. A client can return what it holds in several parts.
func (b *Budget) Release(client netip.Addr, n int) { b.Force(client, -n) }

// Used returns how many units all clients hold.
func (b *Budget) Used() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// add changes what a client holds by n units. b.mu must be held.
func (b *Budget) add(client netip.Addr, n int) {
	b.used += n
	b.byClient.add(client, n)
}

// holdings counts the units of each holder. It has entries only for those that hold something.
type holdings[K comparable] map[K]int

// add changes what a holder has by n units.
func (h *holdings[K]) add(holder K, n int) {
	if *h == nil {
		*h = holdings[K]{}
	}
	units := *h

	if n > 0 {
		units[holder] += n // a single lookup
		return
	}
	if left := units[holder] + n; left != 0 {
		units[holder] = left
	} else {
		delete(units, holder)
	}
}
