package limiter

import (
	"cmp"
	"time"
)

// Bucket is what a request is charged to.
type Bucket struct {
	Limit *Limit // not nil, and valid
	Key   string // user, address or value; empty for a global limit
	Cost  int    // tokens; less than 1 counts as 1
}

// Source is what a decision is based on.
type Source uint8

// The sources of a decision.
const (
	SourceNone   Source = iota // there was no limit
	SourceRedis                // a Redis call
	SourceLease                // tokens that this node has leased
	SourceDeny                 // an earlier response of Redis: the bucket is still empty
	SourceLocal                // the share of this node
	SourceOpen                 // on_redis_down: open
	SourceClosed               // on_redis_down: closed
)

const sourceCount = int(SourceClosed) + 1

// String returns the name in logs and metrics.
func (s Source) String() string {
	return [sourceCount]string{"none", "redis", "lease", "deny_cache", "local", "open", "closed"}[s]
}

// Fallback reports whether the decision was made without Redis.
func (s Source) Fallback() bool { return s >= SourceLocal }

// Decision is the result of [Limiter.Check].
type Decision struct {
	// Allowed reports whether the request is admitted. If so, all its buckets were charged, otherwise none.
	Allowed bool
	// Limit is the limit that rejects the request for the longest time or, if it is admitted, the one with the fewest
	// tokens left. The global limit is not reported then. The fields below describe this limit. nil: there is none.
	Limit *Limit
	// Waiter is set if an admitted request must wait in a queue. The caller must then call [Waiter.Wait]. nil: the
	// request can start.
	Waiter Waiter
	// Shadow is the first shadow limit that would have rejected the request. nil: there is none.
	Shadow *Limit
	// Source is what the decision is based on.
	Source Source
	// Unconfirmed reports that a quota has rejected the request only because Redis is unavailable. It may
	// have tokens left.
	Unconfirmed bool
	// Remaining is the number of tokens left. Without Redis, it counts the share of this node.
	Remaining int
	// RetryAfter is the time until the request would be admitted. 0 if it is.
	RetryAfter time.Duration
	// ResetAfter is the time until the bucket is full. It is 0 for a concurrency limit, because request
	// durations are unknown.
	ResetAfter time.Duration
	// Took is the duration of the check.
	Took time.Duration
}

// rejects reports whether this item has too few tokens. If one of them is known to be empty, the others are
// not decided.
func (q *query) rejects(it *item) bool {
	return !it.result.allowed && (q.source != SourceDeny || it.decidedBy == byDenyCache)
}

// decision returns the result for the caller.
func (q *query) decision() Decision {
	d := Decision{Allowed: q.allowed, Source: q.source}
	for i := range q.items {
		it := &q.items[i]
		switch {
		case it.limit.Shadow:
			if q.rejects(it) && d.Shadow == nil {
				d.Shadow = it.limit
			}
		case q.allowed:
			hasFewest := d.Limit == nil || partLeft(int(it.result.remaining), it.limit) < partLeft(d.Remaining, d.Limit)
			if hasFewest && it.limit.Scope != ScopeGlobal { // clients must not learn how much others use
				d.describe(it)
			}
		case q.rejects(it) && (d.Limit == nil || it.result.retryAfter > d.RetryAfter):
			d.describe(it)
			d.RetryAfter = it.result.retryAfter
			d.Unconfirmed = it.result.unconfirmed
		}
	}
	return d
}

// Join merges in an earlier decision that admitted the same request to other buckets.
func (d *Decision) Join(earlier *Decision) {
	d.Took += earlier.Took
	d.Shadow, d.Source = cmp.Or(d.Shadow, earlier.Shadow), cmp.Or(d.Source, earlier.Source)
	if d.Allowed && earlier.Limit != nil && (d.Limit == nil || partLeft(earlier.Remaining, earlier.Limit) < partLeft(d.Remaining, d.Limit)) {
		d.Limit = earlier.Limit
		d.Remaining = earlier.Remaining
		d.ResetAfter = earlier.ResetAfter
	}
}

// partLeft makes limits with different bursts comparable.
func partLeft(remaining int, l *Limit) float64 { return float64(remaining) / float64(l.Capacity) }

func (d *Decision) describe(it *item) {
	d.Limit, d.Remaining, d.ResetAfter = it.limit, int(it.result.remaining), it.result.resetAfter
}
