package limiter

import (
	"cmp"
	"time"
)

// Bucket names the token bucket of one caller under one limit, and says how many tokens a request takes from it.
type Bucket struct {
	Limit *Limit // must be valid and not nil
	Key   string // the user, address or value that owns the bucket; empty for a global limit
	Cost  int    // the tokens to take; less than 1 counts as 1
	Plan  string // the plan of the request, if it has one; a quota records it, see [Terms]
}

// Source is what a decision is based on.
type Source uint8

// These are the sources of a decision.
const (
	SourceNone        Source = iota // there was no limit
	SourceRedis                     // a Redis call
	SourceLease                     // tokens that this node has leased
	SourceWriteBehind               // an earlier reply shows that a quota has plenty left
	SourceDeny                      // the deny cache: an earlier reply shows that the bucket is still empty
	SourceLocal                     // this node's share of the limit
	SourceOpen                      // on_redis_down: open
	SourceClosed                    // on_redis_down: closed
)

const sourceCount = int(SourceClosed) + 1

// String returns the name of the source in logs and metrics.
func (s Source) String() string {
	return [sourceCount]string{"none", "redis", "lease", "write_behind", "deny_cache", "local", "open", "closed"}[s]
}

// Fallback reports whether the decision was made without Redis.
func (s Source) Fallback() bool { return s >= SourceLocal }

// Decision is the result of [Limiter.Check].
type Decision struct {
	// Allowed reports whether the request is admitted. If so, all of its buckets were charged. Otherwise none was.
	Allowed bool

	// Limit is the limit that Unconfirmed, Remaining, RetryAfter and ResetAfter describe, or nil if there is none.
	//
	// For a rejected request, it is the limit that rejects the request for the longest time. For an admitted request,
	// it is the limit with the smallest part of its capacity left, but never a global limit.
	Limit *Limit

	// Waiter is not nil if an admitted request must wait in a queue. The caller must then call [Waiter.Wait] before it
	// starts the request.
	Waiter Waiter

	// Shadows are the shadow limits that would have rejected the request in this check.
	Shadows []*Limit

	// Source is what the decision is based on.
	Source Source

	// Unconfirmed reports that a quota has rejected the request only because Redis is unavailable. The quota may have
	// tokens left.
	Unconfirmed bool

	// Remaining is the number of tokens left. During a Redis outage, it counts only this node's share.
	Remaining int

	// RetryAfter is the time until the request would be admitted. It is 0 for an admitted request.
	RetryAfter time.Duration

	// ResetAfter is the time until the bucket is full. It is 0 for a concurrency limit, because request durations are
	// unknown.
	ResetAfter time.Duration

	// Took is how long the check took.
	Took time.Duration
}

// rejects reports whether the item's bucket had too few tokens. If the deny cache has rejected the query, Redis was not
// asked about the remaining items. Their results are unset, so they do not count as rejections.
func (q *query) rejects(it *item) bool {
	wasDecided := q.source != SourceDeny || it.decidedBy == byDenyCache
	return wasDecided && (!it.result.allowed || it.result.isOverdrawn)
}

// decision combines the results of the query's items into the decision for the caller.
func (q *query) decision() Decision {
	d := Decision{Allowed: q.allowed, Source: q.source}

	for i := range q.items {
		it := &q.items[i]
		switch {
		case !it.limit.IsEnforced():
			if q.rejects(it) && !it.limit.IsUnlimited {
				d.Shadows = append(d.Shadows, it.limit)
			}

		case q.allowed:
			// A global limit is not reported, because clients must not learn how much others use.
			if it.limit.Scope != ScopeGlobal && d.isTighter(it.limit, int(it.result.remaining)) {
				d.describe(it)
			}

		case q.rejects(it):
			if d.Limit == nil || it.result.retryAfter > d.RetryAfter {
				d.describe(it)
				d.RetryAfter = it.result.retryAfter
				d.Unconfirmed = it.result.unconfirmed
			}
		}
	}

	return d
}

// Join merges the decision of an earlier check of the same request into d, for a request whose buckets are checked in
// several steps. The earlier check must have admitted the request. If d admits it too, d then describes the limit that
// is closer to empty.
func (d *Decision) Join(earlier *Decision) {
	d.Took += earlier.Took
	d.Source = cmp.Or(d.Source, earlier.Source)

	if d.Allowed && earlier.Limit != nil && d.isTighter(earlier.Limit, earlier.Remaining) {
		d.Limit = earlier.Limit
		d.Remaining = earlier.Remaining
		d.ResetAfter = earlier.ResetAfter
	}
}

// isTighter reports whether a limit with this many tokens remaining is closer to empty than the limit that d describes.
// It returns true if d describes no limit yet.
func (d *Decision) isTighter(limit *Limit, remaining int) bool {
	return d.Limit == nil || partLeft(remaining, limit) < partLeft(d.Remaining, d.Limit)
}

// partLeft returns the remaining tokens as a fraction of the capacity, so that limits of different sizes can be
// compared.
func partLeft(remaining int, l *Limit) float64 { return float64(remaining) / float64(l.Capacity) }

// describe makes the decision report the item's limit.
func (d *Decision) describe(it *item) {
	d.Limit = it.limit
	d.Remaining = int(it.result.remaining)
	d.ResetAfter = it.result.resetAfter
}
