package limiter

import (
	"cmp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Usage is how a limit is used, as far as this node knows.
type Usage struct {
	Used    float64 // used fraction of the emptiest bucket, 0 to 1
	Denied  uint64  // requests that the limit has rejected, or would have as a shadow limit
	Waiting int     // requests that are queued
}

// UsageSource returns callers of the limits that another package enforces.
type UsageSource func() []Caller

// AddUsage makes the callers of a source part of [Limiter.Usage] and [Limiter.Closest].
func (l *Limiter) AddUsage(source UsageSource) {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()
	l.store.sources = append(l.store.sources, source)
}

func (s *store) otherCallers() (all []Caller) {
	s.mu.Lock()
	sources := s.sources
	s.mu.Unlock()
	for _, source := range sources {
		all = append(all, source()...)
	}
	return all
}

// Usage returns how each limit is used, by ID.
func (l *Limiter) Usage() map[string]Usage {
	s, now, callers := l.store, l.now(), l.store.otherCallers()
	out := map[string]Usage{}
	s.mu.Lock()
	for id, g := range s.groups {
		out[id] = Usage{Used: g.emptiest.usedPart(now), Denied: g.denied}
	}
	for _, queue := range s.queues {
		callers = append(callers, Caller{Limit: queue[0].item.limit, Waiting: len(queue)})
	}
	s.mu.Unlock()
	for _, c := range callers {
		u := out[c.Limit.ID]
		u.Used, u.Waiting = max(u.Used, c.Used), u.Waiting+c.Waiting
		out[c.Limit.ID] = u
	}
	return out
}

// Caller is a user, address or value that has used much of a limit.
type Caller struct {
	Limit   *Limit
	Key     string  // as in [Bucket]; long ones are hashed
	Used    float64 // used fraction of the limit, 0 to 1
	Waiting int     // requests that are queued
}

const (
	maxClosest  = 20
	closestFrom = 0.5 // callers below this fraction of the limit are not listed
)

// Closest returns the callers that are closest to their limits, as far as this node knows.
func (l *Limiter) Closest() []Caller {
	now := l.now()
	all := slices.DeleteFunc(l.store.otherCallers(), func(c Caller) bool {
		return c.Used < closestFrom || c.Limit.Scope == ScopeGlobal
	})
	l.store.mu.Lock()
	for _, b := range l.store.closest {
		if used := b.usedPart(now); used >= closestFrom && (b.limit.Kind != Quota || now < b.windowEnd) {
			all = append(all, Caller{Limit: b.limit, Key: b.caller(l.prefix), Used: used})
		}
	}
	l.store.mu.Unlock()
	slices.SortStableFunc(all, func(a, b Caller) int { return cmp.Compare(b.Used, a.Used) })
	return all[:min(len(all), maxClosest)]
}

// caller returns the key of the caller, which is a part of the key in Redis.
func (b *bucket) caller(prefix string) string {
	key := b.key()[len(AppendKey(nil, prefix, b.limit.ID, "")) : len(b.key())-len("}")]
	if b.limit.Kind != TokenBucket {
		key = key[:strings.LastIndexByte(key, ':')]
	}
	return key
}

// usedPart returns the used fraction of a bucket, 0 to 1.
func (b *bucket) usedPart(now int64) float64 {
	if b == nil {
		return 0
	}
	return min(float64(b.usedTime(now))/float64(b.limit.burstOffset()), 1)
}

// countUsage notes how full the buckets of a decided query are.
func (s *store) countUsage(q *query, now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range q.items {
		it := &q.items[i]
		g, used := it.bucket.group, it.bucket.usedPart(now)
		if used >= g.emptiest.usedPart(now) {
			g.emptiest = it.bucket
		}
		if q.rejects(it) {
			g.denied++
		}
		if used >= closestFrom && it.limit.Scope != ScopeGlobal {
			s.closest = KeepClosest(s.closest, it.bucket, func(b *bucket) float64 { return b.usedPart(now) })
		}
	}
}

// KeepClosest adds a caller to a short list of the callers that have used most, if it belongs there, and
// returns the list.
func KeepClosest[T comparable](list []T, caller T, used func(T) float64) []T {
	if slices.Contains(list, caller) {
		return list
	}
	if len(list) < maxClosest {
		return append(list, caller)
	}
	if last := slices.MinFunc(list, func(a, b T) int { return cmp.Compare(used(a), used(b)) }); used(last) < used(caller) {
		list[slices.Index(list, last)] = caller
	}
	return list
}

// Decisions returns the number of checks by the name of their [Source].
func (l *Limiter) Decisions() map[string]uint64 {
	out := make(map[string]uint64, sourceCount)
	for source, seconds := range l.metrics.seconds {
		var m dto.Metric
		if histogram, ok := seconds.(prometheus.Metric); ok && histogram.Write(&m) == nil {
			out[Source(source).String()] = m.GetHistogram().GetSampleCount()
		}
	}
	return out
}
