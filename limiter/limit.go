package limiter

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Kind is how the tokens of a limit are replenished.
type Kind uint8

// The kinds of limits.
const (
	TokenBucket Kind = iota // a rate: continuously
	Quota                   // all at once, when the next day, week or month begins
	Concurrency             // each permit when its request ends. Package semaphore enforces these limits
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
	maxRate        = 100_000         // per second and bucket; for higher rates, the stored time is too coarse
	maxQuota       = 100_000_000_000 // tokens in each window
	maxConcurrency = 10_000          // Redis keeps a list of the requests of each caller
	maxFillTime    = 366 * 24 * time.Hour
)

// Limit is a limit for the whole cluster. Limits with the same ID share their buckets, even after a reload. A Limit
// must not be changed after it was passed to [Limiter.Check].
type Limit struct {
	ID    string // part of the Redis keys
	Name  string // in response headers
	Scope string // global, user, ip, header or claim
	Kind  Kind
	// Capacity is the number of tokens that can be used at once: the burst of a token bucket, the quota of a window, or
	// the number of concurrent requests. At least 1.
	Capacity int

	Rate   int           // token bucket: tokens that are refilled in each Period, at least 1
	Period time.Duration // token bucket: at least 1 ms

	Window   string         // quota: day, week or month
	TimeZone *time.Location // quota: where the day begins; nil means UTC

	// CostFrom says where the real cost of a request comes from. It is known when the request ends; until then, an
	// estimate is reserved. Empty: the cost of the bucket is the real one. The limiter does not read the value, see
	// [Reservation.CommitCost].
	CostFrom string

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
	fail := func(path, format string, args ...any) { errs = append(errs, check.Errorf(path, format, args...)) }
	if !slices.Contains(scopes(), l.Scope) {
		fail("key_by", "must be one of global, user, ip, header:NAME, claim:NAME, got %q", l.Scope)
	}
	if !slices.Contains([]string{"", DownShare, DownClosed, DownOpen}, l.OnRedisDown) {
		fail("on_redis_down", "must be one of share, closed, open, got %q", l.OnRedisDown)
	}
	switch l.Kind {
	case TokenBucket:
		l.validateRate(fail)
	case Quota:
		if l.Capacity < 1 || l.Capacity > maxQuota {
			fail("quota", "must be from 1 to %d, got %d", maxQuota, l.Capacity)
		}
		if l.Window != Day && l.Window != Week && l.Window != Month {
			fail("per", "must be day, week or month for a quota, got %q", l.Window)
		}
	case Concurrency:
		if l.Capacity < 1 || l.Capacity > maxConcurrency {
			fail("concurrency", "must be from 1 to %d, got %d", maxConcurrency, l.Capacity)
		}
	}
	return errors.Join(errs...)
}

func (l Limit) validateRate(fail func(path, format string, args ...any)) {
	if l.Rate < 1 {
		fail("rps", "must be at least 1, got %d", l.Rate)
	}
	if l.Capacity < 1 {
		fail("burst", "must be at least 1, got %d", l.Capacity)
	}
	if l.Period < time.Millisecond {
		fail("per", "must be at least 1ms, got %s", l.Period)
	}
	if l.Rate < 1 || l.Capacity < 1 || l.Period < time.Millisecond {
		return // the rest would divide by them
	}
	if perSecond := float64(l.Rate) / l.Period.Seconds(); perSecond > maxRate {
		fail("rps", "must be at most %d per second, got %.0f", maxRate, perSecond)
	}
	if fill := float64(l.Capacity) / float64(l.Rate) * l.Period.Seconds(); fill > maxFillTime.Seconds() {
		fail("burst", "must fill within 366 days, got %d, which takes %.0f days", l.Capacity, fill/86400)
	}
}

// MaxNumber returns the largest valid Rate of a token bucket, or the largest valid Capacity of another limit.
func (l *Limit) MaxNumber() int {
	perPeriod := int(maxRate * l.Period.Seconds())
	return [...]int{TokenBucket: perPeriod, Quota: maxQuota, Concurrency: maxConcurrency}[l.Kind]
}

// ValidateCost returns an error if requests of this cost can never be admitted.
func (l Limit) ValidateCost(cost int) error {
	if cost < 1 || cost > l.Capacity {
		return check.Errorf("cost", "must be from 1 to the %s %d, got %d", [...]string{"burst", "quota", "concurrency"}[l.Kind], l.Capacity, cost)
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
		month = month + 1
		day = 0
	}
	end := time.Date(year, month, day+1, 0, 0, 0, 0, l.location())
	if end.Hour() == 23 { // daylight saving time skips midnight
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

func (l *Limit) location() *time.Location { return cmp.Or(l.TimeZone, time.UTC) }

// longestWindow returns the length of a day, a week or a long month.
func (l *Limit) longestWindow() time.Duration {
	switch l.Window {
	case Week:
		return 7 * 24 * time.Hour
	case Month:
		return 31 * 24 * time.Hour
	}
	return 24 * time.Hour
}

const (
	quotaClock = bucketTime(0)          // what the clock of a quota always shows, because time does not refill it
	tokenTime  = debt(time.Millisecond) // the emission interval of a quota; any value would do
)

// clock returns what the clock of a bucket shows.
func (l *Limit) clock(now instant) bucketTime {
	if l.Kind == TokenBucket {
		return bucketTime(now)
	}
	return quotaClock
}

// interval returns the emission interval: the debt of one token.
func (l *Limit) interval() debt {
	if l.Kind != TokenBucket {
		return tokenTime
	}
	return max((debt(l.Period)+debt(l.Rate)-1)/debt(l.Rate), 1) // rounded up
}

func (l *Limit) debtOf(n tokens) debt { return n.toDebt(l.interval()) }

// burstOffset returns the debt of an empty bucket.
func (l *Limit) burstOffset() debt { return l.interval() * debt(l.Capacity) }

// maxOffset returns the debt of the deepest overdraft. Queued and underestimated requests overdraw a bucket. A
// quota is only bounded by the largest possible quota, because a user can have two plans at the same time.
func (l *Limit) maxOffset() debt {
	switch {
	case l.Kind == Quota:
		return maxQuota * tokenTime
	case l.CostFrom != "":
		return 2*l.burstOffset() + debt(l.Wait)
	}
	return l.burstOffset() + debt(l.Wait)
}

// share returns interval and burstOffset for nodes that may use only n of all equal shares of the bucket. A request
// must fit even if that is less than its cost, or it could never be admitted.
func (l *Limit) share(n, all int, cost tokens) (interval, burstOffset debt) {
	interval, burstOffset = l.interval(), l.burstOffset()
	if n >= all {
		return interval, burstOffset
	}
	interval = interval.scale(float64(all) / float64(n))
	return interval, max(burstOffset, min(cost, tokens(l.Capacity)).toDebt(interval))
}
