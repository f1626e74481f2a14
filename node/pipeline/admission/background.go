package admission

import (
	"net/netip"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// backgroundShare divides the node's capacity to get the limit for all background fetches of the cache.
const backgroundShare = 4

// backgroundFetches counts the fetches that revalidate stale responses after their requests have ended.
type backgroundFetches struct {
	postponed prometheus.Counter

	mu      sync.Mutex    // is held while running and budgets.inflight change, so that both agree
	running budget.Budget // its bulkhead is for routes, by their labels, which a reload keeps
}

// AdmitBackground admits a background fetch of the cache. It outlives its request, so it counts as another request in
// progress. If ok is true, the caller must call release when the fetch has ended.
//
// While an upstream hangs, each stale response leaves a fetch behind. So that its clients are still served then, these
// fetches get only a quarter of the node's capacity. Each route has a bulkhead in that quarter, so that the others are
// still revalidated, even if they have the same upstream.
func (b *Budgets) AdmitBackground(r *routes.Route, group *routes.Group) (release func(), ok bool) {
	inflight := b.inflight
	fetches := &b.background
	route := budget.Requests.For(r.Label)
	upstream := budget.Requests.For(group.Bulkhead)

	// The client does not wait for the fetch, so the fetch must not count toward its max_in_flight_per_client.
	var noClient netip.Addr

	fetches.mu.Lock()
	defer fetches.mu.Unlock()

	if fetches.running.AcquireFor(noClient, route, 1) != nil {
		fetches.postponed.Inc()
		return nil, false
	}
	if inflight.AcquireFor(noClient, upstream, 1) != nil {
		fetches.running.ReleaseFor(noClient, route, 1)
		fetches.postponed.Inc()
		return nil, false
	}

	return func() {
		fetches.mu.Lock()
		defer fetches.mu.Unlock()

		inflight.ReleaseFor(noClient, upstream, 1)
		fetches.running.ReleaseFor(noClient, route, 1)
	}, true
}

// ClientRequests returns how many of the requests in progress are not background fetches.
func (b *Budgets) ClientRequests() int {
	b.background.mu.Lock()
	defer b.background.mu.Unlock()
	return b.inflight.Used() - b.background.running.Used()
}
