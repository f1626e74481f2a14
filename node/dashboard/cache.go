package dashboard

import (
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// FromCache counts the requests that this node has answered from its cache since the breaker of a backend is open.
type FromCache struct {
	Requests uint64    `json:"requests"`
	Since    time.Time `json:"since"`
}

// recoveryTime is how long after its last stale response a route counts as recovered. Otherwise, a route with few
// requests would cause two events for each of them.
const recoveryTime = time.Minute

// outages records where this node's cache is standing in for failing upstreams. It never changes.
type outages struct {
	staleAt map[string]time.Time // when a route last needed a stale response, by its label
	open    map[string]FromCache // by backend
}

// next returns the outages after one more second.
func (o outages) next(s *sample, breakers []breaker.Status, now time.Time) outages {
	next := outages{staleAt: map[string]time.Time{}, open: map[string]FromCache{}}
	for label, at := range o.staleAt {
		if now.Sub(at) < recoveryTime {
			next.staleAt[label] = at
		}
	}
	for i, r := range s.snapshot.Routes {
		if s.routes[i].stale > 0 {
			next.staleAt[r.Label] = now
		}
	}
	for _, b := range breakers {
		if !newBreaker(b).isOpen() {
			continue
		}
		open, wasOpen := o.open[b.Backend]
		if !wasOpen {
			open.Since = now.UTC()
		}
		open.Requests += s.fromCache(b.Backend)
		next.open[b.Backend] = open
	}
	return next
}

// fromCache returns how many requests on the routes of a backend were answered from the cache in this second.
func (s *sample) fromCache(backend string) (requests uint64) {
	counted := map[string]bool{} // routes with the same label share their counters
	for i, r := range s.snapshot.Routes {
		if s.routes[i].fromCache > 0 && !counted[r.Label] && r.UsesBackend(backend) {
			counted[r.Label] = true
			requests += s.routes[i].fromCache
		}
	}
	return requests
}
