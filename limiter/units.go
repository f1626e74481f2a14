package limiter

import (
	"math"
	"time"
)

// The units of this package. A node and a bucket each have a clock, and [Limit.clock] converts between them: the clock
// of a rate runs like the node's, and the clock of a quota always shows 0. For a rate, a debt is therefore also the
// [time.Duration] until it is refilled.
type (
	// tokens is a number of tokens.
	tokens int
	// debt is an amount of missing tokens, given as the nanoseconds in which they are refilled. The debt of one token is
	// the emission interval, and the debt of an empty bucket is the burst offset. A refund is a negative debt.
	debt int64
	// instant is a point on the node's clock, in nanoseconds since the limiter was created. 0 means never or unknown.
	instant int64
	// bucketTime is a point on a bucket's clock, such as its TAT, in nanoseconds. Two of them differ by a debt.
	bucketTime int64
	// unixMicros is a point on the Redis clock, in microseconds since 1970.
	unixMicros int64
	// position orders the queued requests of all nodes. It is the number that Redis stores for the bucket after a
	// request, in microseconds, and only grows.
	position int64
)

const (
	// maxTime is the largest debt or instant, so that sums of a few of them fit into an int64.
	maxTime = math.MaxInt64 / 8
	// microsecond is the unit of the debts that Redis returns, so they can be off by this rounding.
	microsecond, rounding = debt(time.Microsecond), debt(time.Microsecond)
)

func (t instant) add(d time.Duration) instant       { return t + instant(d) }
func (t instant) sub(earlier instant) time.Duration { return time.Duration(t - earlier) }
func (t bucketTime) add(d debt) bucketTime          { return t + bucketTime(d) }
func (t bucketTime) sub(earlier bucketTime) debt    { return debt(t - earlier) }

func (n tokens) toDebt(interval debt) debt   { return interval.times(int(n)) }
func (d debt) toTokens(interval debt) tokens { return tokens(max(d+rounding, 0) / interval) }

func (d debt) scale(by float64) debt { return debt(math.Min(math.Ceil(float64(d)*by), maxTime)) }

func (d debt) times(n int) debt {
	if n > 0 && d > maxTime/debt(n) {
		return maxTime
	}
	return d * debt(n)
}
