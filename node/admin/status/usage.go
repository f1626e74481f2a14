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
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// How many routes and backends fit into the status of a member in a small cluster.
const (
	maxSharedRoutes   = 700
	maxSharedBackends = 200
)

// maxPerStatus returns how many elements of a list, such as routes, a member may put into its status. In a cluster of
// up to five members, the result is limit. In a larger cluster it shrinks in proportion, so that a node with an open
// page receives about the same amount of data at any cluster size. For example, each of 50 members sends a tenth of
// limit.
func maxPerStatus(limit, members int) int {
	const (
		smallCluster = 5
		minElements  = 3
	)
	return max(smallCluster*limit/max(members, smallCluster), minElements)
}

// usage is the part of a status that describes the traffic of routes and backends.
type usage struct {
	Routes   []sharedRoute `json:"routes,omitempty"`
	Backends []sharedRoute `json:"backends,omitempty"`
}

// sharedRoute is the traffic of one route, as it is sent to other members. It is an array rather than a struct, so that
// its JSON has no field names. A backend has the same form, but only counts requests and durations.
type sharedRoute [9]uint64

// The positions in a [sharedRoute]. They are part of the wire format.
const (
	sharedNameHash           = iota // see [nameHash]
	sharedRequests                  // requests in the last second
	sharedErrors                    // 5xx responses in the last second
	sharedFromCache                 // responses from the cache in the last second
	sharedRecentRequests            // see [traffic.recent]
	sharedRecentClientErrors        // recent 4xx responses
	sharedRecentErrors              // recent 5xx responses
	sharedRecentMicros              // sum of the recent durations in microseconds
	sharedRecentGivenUp             // see [traffic.givenUp]
)

func (r sharedRoute) recent() Responses {
	return Responses{
		Requests:     r[sharedRecentRequests],
		ClientErrors: r[sharedRecentClientErrors],
		Errors:       r[sharedRecentErrors],
		Micros:       r[sharedRecentMicros],
		GivenUp:      r[sharedRecentGivenUp],
	}
}

// sample is what this node counted in one second.
type sample struct {
	total     Responses // the sum over all routes and built-in paths
	limited   uint64    // the gateway's own responses with 429 among total.ClientErrors
	p99       time.Duration
	snapshot  *routes.Snapshot
	routes    []routeUsage         // parallel to snapshot.Routes
	openSince map[string]time.Time // when each open breaker opened, by backend
	unmatched routeUsage
	routing   routeUsage            // see labelRouting
	backends  map[string]routeUsage // by name
	second    uint32                // the number of this sample, starting at 1
	traffic   map[string]traffic    // by route label, or by backendPrefix and the backend's name
}

// backendPrefix is put before the name of a backend to form its label. Routes and backends share maps that are keyed by
// label, and the prefix prevents collisions.
const backendPrefix = "backend\x00"

// labelRouting is the label under which routing itself is counted like a route. Its client errors are the unmatched
// requests, and the others have found a route. The recent requests of the routes cannot be added up instead, because
// they cover different periods.
const labelRouting = "\x00routing"

// routeUsage counts the requests of a route or a backend. The counts cover the last second, except in the field recent;
// see [traffic.recent].
type routeUsage struct {
	label     string
	recent    Responses
	requests  uint64
	errors    uint64 // 5xx responses
	fromCache uint64 // requests that were answered from the cache
}

// usageMeter turns monotonic counters into per-second rates.
type usageMeter struct {
	// before and now hold the value of each counter at the previous sample and at the current one.
	before, now map[string]uint64

	// These fields are carried over from one sample to the next.
	openSince map[string]time.Time
	second    uint32
	traffic   map[string]traffic
}

// delta stores a counter's value, and returns how much it has grown since the last sample. A counter that is new or has
// been reset counts from 0.
func (m *usageMeter) delta(name string, value uint64) uint64 {
	m.now[name] = value
	if before := m.before[name]; before <= value {
		return value - before
	}
	return value
}

// sample reads all counters, and returns what has happened since the last call. It must be called once a second.
func (m *usageMeter) sample(opts *Options, backends []pool.BackendStatus) *sample {
	m.before = m.now
	m.now = make(map[string]uint64, len(m.before))

	byRoute, p99 := opts.Pipeline.Requests().Sample()
	s := &sample{
		p99:      p99,
		snapshot: opts.Pipeline.Snapshot(),
		backends: make(map[string]routeUsage, len(backends)),
		second:   m.second + 1,
		traffic:  make(map[string]traffic, len(m.traffic)),
	}
	for _, counts := range byRoute {
		s.total.add(responsesOf(counts))
		s.limited += counts.Limited
	}

	// record adds this second to the traffic of a route or a backend, and returns its usage.
	record := func(label string, r Responses) routeUsage {
		s.traffic[label] = m.traffic[label].next(s.second, r)
		recent := s.traffic[label].recent(s.second)
		return routeUsage{label: label, requests: r.Requests, errors: r.Errors, recent: recent}
	}

	for _, route := range s.snapshot.Routes {
		usage := record(route.Label, responsesOf(byRoute[route.Label]))
		usage.fromCache = m.delta(route.Label, route.Cache.Served())
		s.routes = append(s.routes, usage)
	}
	s.unmatched = record(pipeline.LabelUnmatched, responsesOf(byRoute[pipeline.LabelUnmatched]))
	s.routing = record(labelRouting, countRouting(s.routes, s.unmatched))

	for _, b := range backends {
		label := backendPrefix + b.Backend
		s.backends[b.Backend] = record(label, Responses{
			Requests: m.delta(label, b.Requests),
			Micros:   m.delta(label+" micros", b.Micros),
		})
	}

	m.second = s.second
	m.traffic = s.traffic
	m.openSince = openSince(m.openSince, opts.Backends.Breakers())
	s.openSince = m.openSince

	return s
}

// countRouting returns the last second's counts for labelRouting.
func countRouting(routes []routeUsage, unmatched routeUsage) Responses {
	counts := Responses{Requests: unmatched.requests, ClientErrors: unmatched.requests}

	isCounted := map[string]bool{} // routes with the same label share their counters
	for _, route := range routes {
		if route.requests > 0 && !isCounted[route.label] {
			isCounted[route.label] = true
			counts.Requests += route.requests
		}
	}
	return counts
}

func responsesOf(c telemetry.Counts) Responses {
	return Responses{
		Requests:     c.Requests,
		ClientErrors: c.ClientErrors,
		Errors:       c.Errors,
		Micros:       c.Micros,
		GivenUp:      c.GivenUp,
		Rejected:     c.Rejected,
	}
}

// openSince returns the time at which each open breaker first opened, by backend. before is the result of the previous
// call. A breaker only knows the time of its last transition, and each failed probe takes it to half-open and back to
// open, which resets that time.
func openSince(before map[string]time.Time, breakers []breaker.Status) map[string]time.Time {
	since := map[string]time.Time{}
	for _, b := range breakers {
		if newBreaker(b).isOpen() {
			since[b.Backend] = cmp.Or(before[b.Backend], b.Since.UTC())
		}
	}
	return since
}

// nameHash returns the ID of a route or backend label in a status. Unlike a route's position, it is the same on members
// with different configurations. It has only 32 bits, to keep a status short. If two labels collide, which is rare, the
// page adds up their numbers.
func nameHash(name string) uint64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // never fails
	return uint64(h.Sum32())
}

// share returns the part of the sample that is sent to other members: as many routes and backends as fit into a status
// in a cluster of this size.
func (s *sample) share(members int) usage {
	routes := append([]routeUsage{s.unmatched, s.routing}, s.routes...)
	return usage{
		Routes:   selectForStatus(routes, maxPerStatus(maxSharedRoutes, members)),
		Backends: selectForStatus(slices.Collect(maps.Values(s.backends)), maxPerStatus(maxSharedBackends, members)),
	}
}

// selectForStatus selects at most n routes or backends to send to other members, among those with recent requests. Up
// to two thirds of n are the failing ones, followed by the busiest. The last third are the slowest of the rest.
func selectForStatus(usages []routeUsage, n int) []sharedRoute {
	var all []sharedRoute
	isListed := map[string]bool{} // routes with the same label share their counters
	for _, r := range usages {
		if r.recent.Requests > 0 && !isListed[r.label] {
			isListed[r.label] = true
			all = append(all, sharedRoute{
				sharedNameHash:           nameHash(r.label),
				sharedRequests:           r.requests,
				sharedErrors:             r.errors,
				sharedFromCache:          r.fromCache,
				sharedRecentRequests:     r.recent.Requests,
				sharedRecentClientErrors: r.recent.ClientErrors,
				sharedRecentErrors:       r.recent.Errors,
				sharedRecentMicros:       r.recent.Micros,
				sharedRecentGivenUp:      r.recent.GivenUp,
			})
		}
	}

	busiest := highest(all, n-n/3, func(r sharedRoute) uint64 {
		if failingClass(r.recent()) != "" {
			return math.MaxUint64
		}
		return r.recent().Requests
	})

	rest := all[len(busiest):] // highest has moved the busiest to the front
	slowest := highest(rest, n/3, func(r sharedRoute) uint64 { return r.recent().Micros / r.recent().Requests })

	return slices.Concat(busiest, slowest)
}

// highest sorts the items in place by descending score, and returns at most the first n.
func highest[T any](items []T, n int, score func(T) uint64) []T {
	slices.SortStableFunc(items, func(a, b T) int { return cmp.Compare(score(b), score(a)) })
	return items[:min(len(items), n)]
}

// reports holds the traffic that the other members report, by the [nameHash] of a route or backend label.
type reports map[uint64][]sharedRoute

func newReports(statuses map[string]Status, self string) reports {
	all := reports{}
	for name, status := range statuses {
		if name == self {
			continue
		}
		for _, r := range slices.Concat(status.Usage.Routes, status.Usage.Backends) {
			hash := r[sharedNameHash]
			all[hash] = append(all[hash], r)
		}
	}
	return all
}

// addTo returns the usage of this node plus what the other members report about the label.
func (others reports) addTo(r routeUsage, label string) routeUsage {
	for _, shared := range others[nameHash(label)] {
		r.requests += shared[sharedRequests]
		r.errors += shared[sharedErrors]
		r.fromCache += shared[sharedFromCache]
		r.recent.add(shared.recent())
	}
	return r
}

func (r routeUsage) load() Load {
	return Load{RPS: r.requests, Recent: r.recent, MeanMS: r.recent.meanMS()}
}
