package status

import (
	"cmp"
	"hash/fnv"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// How many routes and backends fit into the status of a member in a small cluster.
const (
	maxSharedRoutes   = 700
	maxSharedBackends = 200
)

// room returns how many elements of a list fit into a status. Above five members, they share the room, so that a node
// with an open page receives about the same amount in every cluster.
func room(most, members int) int { return max(5*most/max(members, 5), 3) }

// usage is what a status says about the last second.
type usage struct {
	Routes   []sharedRoute `json:"routes,omitempty"`
	Backends []sharedRoute `json:"backends,omitempty"`
}

// sharedRoute is [name hash, requests, responses with 5xx, responses from the cache, recent requests, recent 4xx,
// recent 5xx, sum of the recent durations in microseconds]. A backend has the same form, with only requests and durations.
type sharedRoute [8]uint64

func (r sharedRoute) recent() Responses { return Responses{r[4], r[5], r[6], r[7]} }

// sample is what this node counted in one second.
type sample struct {
	total     Responses // of all routes and built-in paths
	p99       time.Duration
	snapshot  *routes.Snapshot
	routes    []routeUsage         // parallel to snapshot.Routes
	openSince map[string]time.Time // see [openSince]
	unmatched routeUsage
	backends  map[string]routeUsage // by name
	second    uint32                // counts the samples
	traffic   map[string]traffic    // by the label of a route, or by backendPrefix and a name
}

// backendPrefix keeps the labels of backends apart from the labels of routes.
const backendPrefix = "backend\x00"

// routeUsage counts the requests of a route, or of a backend.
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
func (m *usageMeter) sample(o *Options, backends []pool.BackendStatus) *sample {
	m.before, m.now = m.now, make(map[string]uint64, len(m.now))
	byRoute, p99 := o.Pipeline.Requests().Sample()
	s := &sample{p99: p99, snapshot: o.Pipeline.Snapshot(), backends: make(map[string]routeUsage, len(backends))}
	for _, counts := range byRoute {
		s.total.add(Responses(counts))
	}
	s.second, s.traffic = m.second+1, make(map[string]traffic, len(m.traffic))
	count := func(label string, r Responses) routeUsage {
		s.traffic[label] = m.traffic[label].next(s.second, r)
		return routeUsage{label: label, requests: r.Requests, errors: r.Errors, recent: s.traffic[label].recent(s.second)}
	}
	for _, r := range s.snapshot.Routes {
		usage := count(r.Label, Responses(byRoute[r.Label]))
		usage.fromCache = m.delta(r.Label, r.Cache.Served())
		s.routes = append(s.routes, usage)
	}
	s.unmatched = count(pipeline.LabelUnmatched, Responses(byRoute[pipeline.LabelUnmatched]))
	for _, b := range backends {
		label := backendPrefix + b.Backend
		s.backends[b.Backend] = count(label, Responses{Requests: m.delta(label, b.Requests), Micros: m.delta(label+" micros", b.Micros)})
	}
	m.second = s.second
	m.traffic = s.traffic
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

// share returns what a status has room for.
func (s *sample) share(members int) usage {
	return usage{
		Routes:   notable(append([]routeUsage{s.unmatched}, s.routes...), room(maxSharedRoutes, members)),
		Backends: notable(slices.Collect(maps.Values(s.backends)), room(maxSharedBackends, members)),
	}
}

// notable returns at most n elements. Two thirds are the failing and the busiest ones, and the rest are the slowest.
func notable(usages []routeUsage, n int) []sharedRoute {
	var all []sharedRoute
	isListed := map[string]bool{} // routes with the same label share their counters
	for _, r := range usages {
		if r.recent.Requests > 0 && !isListed[r.label] {
			isListed[r.label] = true
			all = append(all, sharedRoute{
				nameHash(r.label), r.requests, r.errors, r.fromCache,
				r.recent.Requests, r.recent.ClientErrors, r.recent.Errors, r.recent.Micros,
			})
		}
	}
	busiest := highest(all, n-n/3, func(r sharedRoute) uint64 {
		if failingClass(r.recent()) != "" {
			return math.MaxUint64
		}
		return r.recent().Requests
	})
	slowest := highest(all[len(busiest):], n/3, func(r sharedRoute) uint64 { return r.recent().Micros / r.recent().Requests })
	return slices.Concat(busiest, slowest)
}

// highest sorts the items by their score, and returns the n highest.
func highest[T any](items []T, n int, score func(T) uint64) []T {
	slices.SortStableFunc(items, func(a, b T) int { return cmp.Compare(score(b), score(a)) })
	return items[:min(len(items), n)]
}

// reports is what the other members report, by the hash of a label.
type reports map[uint64][]sharedRoute

func newReports(statuses map[string]Status, self string) reports {
	all := reports{}
	for name, status := range statuses {
		if name == self {
			continue
		}
		for _, r := range slices.Concat(status.Usage.Routes, status.Usage.Backends) {
			all[r[0]] = append(all[r[0]], r)
		}
	}
	return all
}

// addTo returns the usage of this node plus what the other members report about the label.
func (others reports) addTo(r routeUsage, label string) routeUsage {
	for _, shared := range others[nameHash(label)] {
		r.requests += shared[1]
		r.errors += shared[2]
		r.fromCache += shared[3]
		r.recent.add(shared.recent())
	}
	return r
}

func (r routeUsage) load() Load {
	return Load{RPS: r.requests, Recent: r.recent, MeanMS: r.recent.meanMS()}
}
