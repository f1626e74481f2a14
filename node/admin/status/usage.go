package status

import (
	"cmp"
	"hash/fnv"
	"math"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
)

// How many routes and backends fit into the status of a member in a small cluster.
const (
	maxSharedRoutes   = 1000
	maxSharedBackends = 200
)

// room returns how many elements of a list fit into a status. Above five members, they share the room, so that a node
// with an open page receives about the same amount in every cluster.
func room(most, members int) int { return max(5*most/max(members, 5), 3) }

// usage is what a status says about the last second.
type usage struct {
	Routes []sharedRoute `json:"routes,omitempty"`
}

// sharedRoute is [name hash, requests, responses with 5xx, responses from the cache, recent requests, recent 4xx,
// recent 5xx].
type sharedRoute [7]uint64

// sample is what this node counted in one second.
type sample struct {
	total     Responses // of all routes and built-in paths
	p99       time.Duration
	snapshot  *routes.Snapshot
	routes    []routeUsage         // parallel to snapshot.Routes
	openSince map[string]time.Time // see [openSince]
	unmatched routeUsage
	second    uint32             // counts the samples
	traffic   map[string]traffic // by the label of a route
}

type routeUsage struct {
	label            string
	recent           Responses
	requests, errors uint64
	fromCache        uint64 // requests that were answered from memory
}

// usageMeter turns monotonic counters into per-second rates. It has the values of the last two samples.
type usageMeter struct {
	before, now map[string]uint64
	openSince   map[string]time.Time // until the last sample
	second      uint32               // number of the last sample
	traffic     map[string]traffic   // until the last sample
}

// delta returns how much a counter has grown since the last sample. A new or restarted counter began at 0.
func (m *usageMeter) delta(name string, value uint64) uint64 {
	m.now[name] = value
	if before := m.before[name]; before <= value {
		return value - before
	}
	return value
}

// sample reads all counters.
func (m *usageMeter) sample(o *Options) *sample {
	m.before, m.now = m.now, make(map[string]uint64, len(m.now))
	byRoute, p99 := o.Pipeline.Requests().Sample()
	s := &sample{p99: p99, snapshot: o.Pipeline.Snapshot()}
	for _, counts := range byRoute {
		s.total.add(Responses(counts))
	}
	s.second, s.traffic = m.second+1, make(map[string]traffic, len(m.traffic))
	count := func(label string) routeUsage {
		r := Responses(byRoute[label])
		s.traffic[label] = m.traffic[label].next(s.second, r)
		return routeUsage{label: label, requests: r.Requests, errors: r.Errors, recent: s.traffic[label].recent(s.second)}
	}
	for _, r := range s.snapshot.Routes {
		usage := count(r.Label)
		usage.fromCache = m.delta(r.Label, r.Cache.Served())
		s.routes = append(s.routes, usage)
	}
	s.unmatched = count(pipeline.LabelUnmatched)
	m.second, m.traffic = s.second, s.traffic
	m.openSince = openSince(m.openSince, o.Backends.Breakers())
	s.openSince = m.openSince
	return s
}

// openSince returns when each open breaker has opened, by backend. A breaker only knows its last transition, and each
// probe is one.
func openSince(before map[string]time.Time, breakers []breaker.Status) map[string]time.Time {
	since := map[string]time.Time{}
	for _, b := range breakers {
		if newBreaker(b).isOpen() {
			since[b.Backend] = cmp.Or(before[b.Backend], b.Since.UTC())
		}
	}
	return since
}

// nameHash identifies a route in a status, even between members with different configurations. It has only 32 bits, so
// that a status is short. If two names have the same hash, which is rare, the page mixes their numbers.
func nameHash(name string) uint64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // never fails
	return uint64(h.Sum32())
}

// busiest returns what a status has room for.
func (s *sample) busiest(members int) usage {
	var out usage
	isListed := map[string]bool{} // routes with the same label share their counters
	for _, r := range append([]routeUsage{s.unmatched}, s.routes...) {
		if r.recent.Requests > 0 && !isListed[r.label] {
			isListed[r.label] = true
			out.Routes = append(out.Routes, sharedRoute{
				nameHash(r.label), r.requests, r.errors, r.fromCache, r.recent.Requests, r.recent.ClientErrors, r.recent.Errors,
			})
		}
	}
	out.Routes = highest(out.Routes, room(maxSharedRoutes, members), func(r sharedRoute) uint64 {
		if failingClass(Responses{r[4], r[5], r[6]}) != "" {
			return math.MaxUint64
		}
		return r[4]
	})
	return out
}

// highest returns the n items with the highest score.
func highest[T any](items []T, n int, score func(T) uint64) []T {
	slices.SortStableFunc(items, func(a, b T) int { return cmp.Compare(score(b), score(a)) })
	return items[:min(len(items), n)]
}

// reports is what the other members report, by the hash of a route's label.
type reports map[uint64][]sharedRoute

func newReports(statuses map[string]Status, self string) reports {
	all := reports{}
	for name, status := range statuses {
		if name == self {
			continue
		}
		for _, r := range status.Usage.Routes {
			all[r[0]] = append(all[r[0]], r)
		}
	}
	return all
}

// add adds what the other members report about a route.
func (r *routeUsage) add(others reports, label string) {
	for _, shared := range others[nameHash(label)] {
		r.requests += shared[1]
		r.errors += shared[2]
		r.fromCache += shared[3]
		r.recent.add(Responses{shared[4], shared[5], shared[6]})
	}
}
