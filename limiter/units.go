package limiter

import (
	"math"
	"time"
)

// These are the units of this package.
//
// A node and a bucket each have a clock, and [Limit.clock] converts between them. A rate's clock runs like the node's,
// and a quota's clock always shows 0. For a rate, a debt is therefore also the [time.Duration] until it is refilled.
type (
	// tokens is a number of tokens.
	tokens int

	// debt is an amount of missing tokens, expressed as the nanoseconds it takes to refill them. The debt of one token
	// is the emission interval, and the debt of an empty bucket is the burst offset. A refund is a negative debt.
	debt int64

	// instant is a point on the node's clock, in nanoseconds since the limiter was created. The zero value means never
	// or unknown.
	instant int64

	// bucketTime is a point on a bucket's clock, such as its TAT, in nanoseconds. The difference of two is a debt.
	bucketTime int64

	// unixMicros is a point on the Redis clock, in microseconds since 1970.
	unixMicros int64

	// position orders the queued requests of all nodes. It is the bucket's TAT after the request's charge, without
	// subtracting refunds, in Unix microseconds. So a later request always has a higher position.
	position int64
)

const (
	// maxTime is the largest debt or instant. It leaves room to add a few of them without overflowing an int64.
	maxTime = math.MaxInt64 / 8
	// microsecond is the unit in which Redis returns debts.
	microsecond = debt(time.Microsecond)
	// rounding is the largest rounding error of a debt that Redis returns.
	rounding = microsecond
)

func (t instant) add(d time.Duration) instant       { return t + instant(d) }
func (t instant) sub(earlier instant) time.Duration { return time.Duration(t - earlier) }

func (t bucketTime) add(d debt) bucketTime       { return t + bucketTime(d) }
func (t bucketTime) sub(earlier bucketTime) debt { return debt(t - earlier) }

// toDebt converts tokens to a debt at the given emission interval.
func (n tokens) toDebt(interval debt) debt { return interval.times(int(n)) }

// toTokens returns how many whole tokens the debt contains at the given emission interval. A negative debt has none.
func (d debt) toTokens(interval debt) tokens { return tokens(max(d+rounding, 0) / interval) }

// scale multiplies the debt by a factor and rounds up. The result is capped at maxTime.
func (d debt) scale(factor float64) debt {
	return debt(math.Min(math.Ceil(float64(d)*factor), maxTime))
}

// times multiplies the debt by n. For a positive n, the result is capped at maxTime.
func (d debt) times(n int) debt {
	if n > 0 && d > maxTime/debt(n) {
		return maxTime
	}
	return d * debt(n)
}
