package limiter

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// Kind is how the tokens of a limit come back.
type Kind uint8

// The kinds of limits.
const (
	TokenBucket Kind = iota // continuously
	Quota                   // all at once, when the next day, week or month begins
	Concurrency             // each one when its request ends
)

// Values of [Limit.Window].
const (
	Day   = "day"
	Week  = "week" // from Monday to Sunday
	Month = "month"
)

// Values of [Limit.Scope].
const (
	ScopeGlobal = "global" // one bucket for all requests
	ScopeUser   = "user"   // one for each authenticated user
	ScopeIP     = "ip"     // one for each client address
	ScopeHeader = "header" // one for each value of a header
	ScopeClaim  = "claim"  // one for each value of a claim of the token
)

// Values of [Limit.OnRedisDown].
const (
	DownShare  = "share"  // the node enforces its share of the limit
	DownClosed = "closed" // all requests are rejected
	DownOpen   = "open"   // all requests are admitted
)

const (
	maxRate        = 100_000         // per second and bucket; for higher rates, the stored time is not exact enough
	maxQuota       = 100_000_000_000 // tokens in each window
	maxConcurrency = 10_000          // Redis keeps a list of the requests of each caller
	maxIDLen       = 256
	maxFillTime    = 366 * 24 * time.Hour
)

// Limit is a limit for the whole cluster. Limits with the same ID share their buckets, also after a reload. A Limit must not
// be changed after it was passed to [Limiter.Check].
type Limit struct {
	ID    string // 1 to 256 bytes
	Name  string // in response headers
	Scope string // global, user, ip, header or claim
	Kind  Kind
	// Capacity is the number of tokens that can be used at once: the burst of a token bucket, the quota of a window, or the
	// number of parallel requests. At least 1.
	Capacity int

	Rate   int           // token bucket: tokens that are refilled in each Period, at least 1
	Period time.Duration // token bucket: at least 1 ms

	Window   string         // quota: day, week or month
	TimeZone *time.Location // quota: where the day begins; nil means UTC

	// CostFrom says where the real cost of a request comes from. It is known when the request ends; until then, an estimate
	// is reserved. Empty: the cost of the bucket is the real one. The limiter does not read the value, see [Reservation.CommitCost].
	CostFrom string
	// Failures counts only requests that have failed, for example because of a wrong password: their cost is 1, that of others 0. Without
	// Redis, each node allows the whole limit, so that nobody is locked out after fewer failures. Needs CostFrom.
	Failures bool
	// Block is for how long a caller is rejected after too many failures, see [Limiter.CountFailure]. Only for token buckets.
	Block time.Duration

	// Wait is how long a request waits in a queue instead of being rejected. Not for quotas.
	Wait time.Duration
	// Strict takes every token from Redis when it is needed. Otherwise, nodes lease tokens.
	Strict bool
	// Shadow rejects no request. See [Decision.Shadow].
	Shadow bool
	// OnRedisDown is share, closed or open. Empty means share.
	OnRedisDown string
}

// Validate returns all errors. They name the keys of the configuration.
func (l Limit) Validate() error {
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if l.ID == "" || len(l.ID) > maxIDLen {
		fail("id: must be 1 to %d bytes, got %d", maxIDLen, len(l.ID))
	}
	if !slices.Contains(scopes(), l.Scope) {
		fail("key_by: must be one of global, user, ip, header:NAME, claim:NAME, got %q", l.Scope)
	}
	if !slices.Contains([]string{"", DownShare, DownClosed, DownOpen}, l.OnRedisDown) {
		fail("on_redis_down: must be one of share, closed, open, got %q", l.OnRedisDown)
	}
	switch l.Kind {
	case TokenBucket:
		l.validateRate(fail)
	case Quota:
		if l.Capacity < 1 || l.Capacity > maxQuota {
			fail("quota: must be from 1 to %d, got %d", maxQuota, l.Capacity)
		}
		if l.Window != Day && l.Window != Week && l.Window != Month {
			fail("per: must be day, week or month for a quota, got %q", l.Window)
		}
	case Concurrency:
		if l.Capacity < 1 || l.Capacity > maxConcurrency {
			fail("concurrency: must be from 1 to %d, got %d", maxConcurrency, l.Capacity)
		}
	}
	return errors.Join(errs...)
}

func (l Limit) validateRate(fail func(format string, args ...any)) {
	if l.Rate < 1 {
		fail("rps: must be at least 1, got %d", l.Rate)
	}
	if l.Capacity < 1 {
		fail("burst: must be at least 1, got %d", l.Capacity)
	}
	if l.Period < time.Millisecond {
		fail("per: must be at least 1ms, got %s", l.Period)
	}
	if l.Rate < 1 || l.Capacity < 1 || l.Period < time.Millisecond {
		return // the rest would divide by them
	}
	if perSecond := float64(l.Rate) / l.Period.Seconds(); perSecond > maxRate {
		fail("rps: must be at most %d per second, got %.0f", maxRate, perSecond)
	}
	if fill := float64(l.Capacity) / float64(l.Rate) * l.Period.Seconds(); fill > maxFillTime.Seconds() {
		fail("burst: must fill within 366 days, got %d, which takes %.0f days", l.Capacity, fill/86400)
	}
}

// ValidateCost returns an error if requests of this cost can never be admitted.
func (l Limit) ValidateCost(cost int) error {
	if cost < 1 || cost > l.Capacity {
		return fmt.Errorf("cost: must be from 1 to the %s %d, got %d", [...]string{"burst", "quota", "concurrency"}[l.Kind], l.Capacity, cost)
	}
	return nil
}

// WindowEnd returns the end of the day, week or month that contains now.
func (l *Limit) WindowEnd(now time.Time) time.Time {
	now = now.In(l.location())
	year, month, day := now.Date()
	switch l.Window {
	case Week:
		day += (int(time.Sunday-now.Weekday()) + 7) % 7 // the next Sunday, or today
	case Month:
		month, day = month+1, 0
	}
	end := time.Date(year, month, day+1, 0, 0, 0, 0, l.location())
	if end.Hour() == 23 { // summer time begins, and there is no midnight
		end = end.Add(time.Hour)
	}
	return end
}

// appendWindow appends the name of the day, week or month, such as 2026-12-17, 2026-W51 or 2026-12.
func (l *Limit) appendWindow(to []byte, now time.Time) []byte {
	now = now.In(l.location())
	switch l.Window {
	case Week:
		year, week := now.ISOWeek()
		return fmt.Appendf(to, "%d-W%02d", year, week)
	case Month:
		return now.AppendFormat(to, "2006-01")
	}
	return now.AppendFormat(to, "2006-01-02")
}

func (l *Limit) location() *time.Location {
	if l.TimeZone == nil {
		return time.UTC
	}
	return l.TimeZone
}

// Times describe how full a bucket is: a token is the time in which it is refilled. This is also used for limits whose tokens do
// not come back with time. Their tokens last tokenTime, and their clock stands still.
const tokenTime = int64(time.Millisecond)

// clock returns the time by which the bucket is refilled.
func (l *Limit) clock(now int64) int64 {
	if l.Kind == TokenBucket {
		return now
	}
	return 0
}

// interval returns the time in which one token is refilled, in nanoseconds.
func (l *Limit) interval() int64 {
	if l.Kind != TokenBucket {
		return tokenTime
	}
	return max((int64(l.Period)+int64(l.Rate)-1)/int64(l.Rate), 1)
}

// fillTime returns the time in which an empty bucket is refilled, in nanoseconds.
func (l *Limit) fillTime() int64 { return l.interval() * int64(l.Capacity) }

// longestFillTime returns the same for the lowest possible level. It is below zero if requests wait, or if one has cost more than was
// reserved.
// For a quota, it is that of the highest quota, because a user can have two plans at the same time.
func (l *Limit) longestFillTime() int64 {
	switch {
	case l.Kind == Quota:
		return maxQuota * tokenTime
	case l.CostFrom != "":
		return 2*l.fillTime() + int64(l.Wait) + int64(l.Block)
	}
	return l.fillTime() + int64(l.Wait)
}

// failures returns the limit of failed requests, after which the bucket of this one is blocked.
func (l *Limit) failures() *Limit {
	own := *l
	own.ID, own.CostFrom, own.Strict, own.Block, own.OnRedisDown = l.FailuresID(), "", true, 0, DownShare
	return &own
}

// FailuresID is the ID under which [Limiter.CountFailure] counts.
func (l *Limit) FailuresID() string { return "failures:" + l.ID }

// part returns interval and fillTime for nodes that may use only a part of the bucket: 1/3 is one of three. A request
// must fit even if that part is smaller than its cost, or it could never be admitted.
func (l *Limit) part(part, parts, cost int) (interval, fillTime int64) {
	interval, fillTime = l.interval(), l.fillTime()
	if part >= parts {
		return interval, fillTime
	}
	interval = scale(interval, float64(parts)/float64(part))
	return interval, max(fillTime, times(interval, min(cost, l.Capacity)))
}

// maxTime is the longest time for calculations. Sums of a few of them fit into an int64.
const maxTime = math.MaxInt64 / 8

func scale(t int64, by float64) int64 { return int64(math.Min(math.Ceil(float64(t)*by), maxTime)) }

func times(t int64, n int) int64 {
	if n > 0 && t > maxTime/int64(n) {
		return maxTime
	}
	return t * int64(n)
}

// Bucket is what a request is charged to.
type Bucket struct {
	Limit  *Limit // not nil, and valid
	Key    string // user, address or value; empty for a global limit
	Cost   int    // tokens; less than 1 counts as 1
	NoWait bool   // the request is rejected if it would have to wait for its turn

	item int // index in the query
}

// Source is what a decision is based on.
type Source uint8

// The sources of a decision.
const (
	SourceNone   Source = iota // there was no limit
	SourceRedis                // a call of Redis
	SourceLease                // tokens that this node has leased
	SourceDeny                 // an earlier response of Redis: the bucket is still empty
	SourceLocal                // this node alone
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
	// Waiter is set if an admitted request must wait in a queue. The caller must then call [Waiter.Wait]. nil: the request can start.
	Waiter *Waiter
	// Shadow is the first shadow limit that would have rejected the request. nil: there is none.
	Shadow *Limit
	// Source is what the decision is based on.
	Source Source
	// Remaining is the number of tokens left. Without Redis, it is that of this node.
	Remaining int
	// RetryAfter is the time until the request would be admitted. 0 if it is.
	RetryAfter time.Duration
	// ResetAfter is the time until the bucket is full. It is 0 for parallel requests, because nobody knows when they end.
	ResetAfter time.Duration
	// Took is the duration of the check.
	Took time.Duration
}
