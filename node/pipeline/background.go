package pipeline

import (
	"net/netip"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// backgroundShare divides the node's capacity to get the limit for all background fetches of the cache.
const backgroundShare = 4

// backgroundFetches counts the fetches that revalidate stale responses after their requests have ended.
type backgroundFetches struct {
	postponed prometheus.Counter

	mu      sync.Mutex // is also held while their part of budgets.inflight changes, so that both agree
	total   int
	byRoute map[string]int // by label, which a reload keeps; only routes that have a fetch
}

// AdmitBackground implements [cache.Admitter]. A background fetch outlives its request, so it counts as another request
// in progress.
//
// While an upstream hangs, each stale response leaves a fetch behind. So that the node still serves clients then, these
// fetches get only a quarter of its capacity. So that other routes are still revalidated, a route gets only as many as
// are left over, which is half of them if it is alone. That is the dynamic threshold of Choudhury and Hahne (1998).
// However many routes hang, each of the others still gets one.
func (req *request) AdmitBackground() (release func(), ok bool) {
	// Copy these, because another request may reuse req before the fetch ends.
	inflight := req.pipeline.budgets.inflight
	fetches := &req.pipeline.budgets.background
	route := req.route.Label

	// The client does not wait for the fetch, so the fetch must not count toward its max_in_flight_per_client.
	var noClient netip.Addr

	fetches.mu.Lock()
	defer fetches.mu.Unlock()

	free := inflight.Limit().Total/backgroundShare - fetches.total
	hasRoom := fetches.byRoute[route] < max(free, 1)
	if !hasRoom || inflight.Acquire(noClient, 1) != nil {
		fetches.postponed.Inc()
		return nil, false
	}
	fetches.add(route, 1)

	return func() {
		fetches.mu.Lock()
		defer fetches.mu.Unlock()

		inflight.Release(noClient, 1)
		fetches.add(route, -1)
	}, true
}

// add changes the number of a route's fetches by n. f.mu must be held.
func (f *backgroundFetches) add(route string, n int) {
	f.total += n
	f.byRoute[route] += n
	if f.byRoute[route] == 0 {
		delete(f.byRoute, route)
	}
}

// clientRequests returns how many of the requests in progress are not background fetches.
func (b *budgets) clientRequests() int {
	b.background.mu.Lock()
	defer b.background.mu.Unlock()
	return b.inflight.Used() - b.background.total
}
