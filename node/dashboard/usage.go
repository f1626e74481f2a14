package dashboard

import (
	"cmp"
	"hash/fnv"
	"slices"

	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/routes"
)

// A status only has room for the busiest routes and limits of a node.
const (
	maxSharedRoutes = 6
	maxSharedLimits = 8
)

// usage is what a status says about the last second.
type usage struct {
	Decisions map[string]uint64 `json:"decisions,omitempty"` // rate limit checks by source
	Routes    []sharedRoute     `json:"routes,omitempty"`
	Limits    []sharedLimit     `json:"limits,omitempty"`
}

// sharedRoute is [name hash, requests, responses with 5xx, responses from the cache].
type sharedRoute [4]uint64

// sharedLimit is [name hash, used fraction of the emptiest bucket in 1/1000, denied requests, waiting requests].
type sharedLimit [4]uint64

// sample is what this node counted in one second.
type sample struct {
	requests  pipeline.Second
	snapshot  *routes.Snapshot
	routes    []routeUsage // of snapshot.Routes
	limits    []limitUsage // of snapshot.Limits.All
	decisions map[string]uint64
	outages   outages
}

type routeUsage struct {
	requests, errors uint64
	fromCache        uint64 // requests that were answered from memory
	stale            uint64 // those of them that were stale because the upstream fails; other members do not report them
}

type limitUsage struct {
	used    float64 // used fraction of the emptiest bucket, 0 to 1
	denied  uint64
	waiting uint64
}

// usageMeter turns counters that only grow into values per second. It has the values of the last two samples.
type usageMeter struct {
	before, now map[string]uint64
	outages     outages // until the last sample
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
	s := &sample{requests: o.Pipeline.Stats.SnapshotAndReset(), snapshot: o.Pipeline.Snapshot(), decisions: map[string]uint64{}}
	for _, r := range s.snapshot.Routes {
		requests, errors := r.Metrics.Counts()
		fromCache, stale := r.Cache.Counts()
		s.routes = append(s.routes, routeUsage{
			requests: m.delta("requests "+r.Label, requests), errors: m.delta("errors "+r.Label, errors),
			fromCache: m.delta("from cache "+r.Label, fromCache), stale: m.delta("stale "+r.Label, stale),
		})
	}
	buckets := o.Limiter.Usage()
	for _, l := range s.snapshot.Limits.All {
		own, byIP := buckets[l.ID], buckets[l.ByIPID()]
		s.limits = append(s.limits, limitUsage{
			used:    max(own.Used, byIP.Used),
			denied:  m.delta("denied "+l.ID, own.Denied) + m.delta("denied "+l.ByIPID(), byIP.Denied),
			waiting: uint64(own.Waiting + byIP.Waiting),
		})
	}
	for source, count := range o.Limiter.Decisions() {
		if grown := m.delta("decisions "+source, count); grown > 0 {
			s.decisions[source] = grown
		}
	}
	m.outages = m.outages.next(s, o.Backends.Breakers(), o.Now())
	s.outages = m.outages
	return s
}

// nameHash identifies a route or limit in a status, also between members with different configurations. It has only 24
// bits, so that a status is short. If two names have the same hash, which is rare, the page mixes their numbers.
func nameHash(name string) uint64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // never fails
	return uint64(h.Sum32() >> 8)
}

// busiest returns what a status has room for.
func (s *sample) busiest() usage {
	out := usage{Decisions: s.decisions}
	for i, r := range s.routes {
		if r.requests > 0 {
			out.Routes = append(out.Routes, sharedRoute{nameHash(s.snapshot.Routes[i].Label), r.requests, r.errors, r.fromCache})
		}
	}
	for i, l := range s.limits {
		if used := uint64(l.used * 1000); used > 0 || l.denied > 0 {
			out.Limits = append(out.Limits, sharedLimit{nameHash(s.snapshot.Limits.All[i].ID), used, l.denied, l.waiting})
		}
	}
	out.Routes = highest(out.Routes, maxSharedRoutes, func(r sharedRoute) uint64 { return r[1] })
	out.Limits = highest(out.Limits, maxSharedLimits, func(l sharedLimit) uint64 { return 1000*min(l[2], 1e6) + l[1] })
	return out
}

// highest returns the n items with the highest score.
func highest[T any](items []T, n int, score func(T) uint64) []T {
	slices.SortStableFunc(items, func(a, b T) int { return cmp.Compare(score(b), score(a)) })
	return items[:min(len(items), n)]
}

// add adds what the other members report about a route.
func (r *routeUsage) add(statuses map[string]Status, self, label string) {
	hash := nameHash(label)
	for name, status := range statuses {
		i := slices.IndexFunc(status.Usage.Routes, func(r sharedRoute) bool { return r[0] == hash })
		if i >= 0 && name != self {
			r.requests += status.Usage.Routes[i][1]
			r.errors += status.Usage.Routes[i][2]
			r.fromCache += status.Usage.Routes[i][3]
		}
	}
}

// add adds what the other members report about a limit.
func (l *limitUsage) add(statuses map[string]Status, self, id string) {
	hash := nameHash(id)
	for name, status := range statuses {
		i := slices.IndexFunc(status.Usage.Limits, func(l sharedLimit) bool { return l[0] == hash })
		if i >= 0 && name != self {
			l.used = max(l.used, min(float64(status.Usage.Limits[i][1])/1000, 1))
			l.denied += status.Usage.Limits[i][2]
			l.waiting += status.Usage.Limits[i][3]
		}
	}
}
