package proxy

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

const (
	// decayTime is the time in which a latency falls to 1/e, as in Finagle and Linkerd.
	decayTime = 10 * time.Second
	// minLatency is the lowest latency that p2c assumes. Differences below it are mostly noise.
	minLatency = 5 * time.Millisecond
	// maxRise is the factor by which one attempt can raise a latency. p2c ignores differences up to this factor.
	maxRise = 2
)

// peakEWMA is the latency of a backend on one route: it rises with slow responses, and decays exponentially, also
// without requests. So a backend that was avoided is tried again. Times are on the clock of [candidateSet.now].
//
// Unlike in Finagle, an attempt can at most double the latency that the backend had when the attempt began. A client
// with slow or failing requests therefore needs several of them in a row, and the later ones go to other backends.
type peakEWMA struct {
	// decayedAt is when the latency will have fallen to minLatency. This one number needs no lock.
	decayedAt atomic.Int64
	hasFailed atomic.Bool // the last response was a server error
}

// at returns the latency at a time. It is at least minLatency.
func (p *peakEWMA) at(now time.Duration) time.Duration {
	left := time.Duration(p.decayedAt.Load()) - now
	if left <= 0 {
		return minLatency
	}
	return time.Duration(float64(minLatency) * math.Exp(float64(left)/float64(decayTime)))
}

// raise sets the latency, unless it is already higher. Of two concurrent calls, one can be lost.
func (p *peakEWMA) raise(latency, now time.Duration) {
	if latency > p.at(now) {
		p.decayedAt.Store(int64(now) + int64(float64(decayTime)*math.Log(float64(latency)/float64(minLatency))))
	}
}

// now returns the age of the set, which is a monotonic clock.
func (set *candidateSet) now() time.Duration { return time.Since(set.created) }

// isCheaperThan compares the active requests of two backends, each multiplied by its penalty for being slower.
func (c *candidate) isCheaperThan(other *candidate, now time.Duration) bool {
	// With a lower power, a backend that is ten times slower would get 1 % of the requests, and so decide the p99.
	cost := func(c *candidate, ratio float64) float64 {
		penalty := max(ratio/maxRise, 1)
		return float64(c.Conns.InUse()+1) * penalty * penalty * penalty * penalty
	}
	ratio := float64(c.latency.at(now)) / float64(other.latency.at(now))
	return cost(c, ratio) < cost(other, 1/ratio)
}

// timing is the start of an attempt. It is zero if the attempt is not measured.
type timing struct {
	began      time.Duration
	maxLatency time.Duration // to which the attempt can raise the latency of its backend
}

func (f *forwardCall) startTiming(c *candidate) timing {
	if len(f.candidates.all) == 1 || f.config.Balance != balanceP2C {
		return timing{}
	}
	now := f.candidates.now()
	return timing{now, min(maxRise*c.latency.at(now), f.timeout)}
}

// recordAttempt tells the circuit breaker and p2c how the last attempt has ended.
func (f *forwardCall) recordAttempt(c *candidate, ticket pool.Ticket, t timing) {
	// Failures that the breaker counts are left to it. It needs several in a row to open, and then tells
	// the other nodes.
	if isCounted := c.Done(ticket, &f.last, time.Since(f.began)); isCounted || t.maxLatency == 0 {
		return
	}
	// Consecutive server errors count as slow, or a backend that fails at once would attract requests. Single ones do
	// not count: on a busy route, they would soon raise the latency of every backend to the timeout.
	isError := f.last.Outcome == transport.Answered && f.last.Status >= fasthttp.StatusInternalServerError
	hasFailed := c.latency.hasFailed.Load()
	if isError != hasFailed {
		c.latency.hasFailed.Store(isError)
	}
	if now := f.candidates.now(); isError && hasFailed {
		c.latency.raise(t.maxLatency, now)
	} else if !f.isUpload { // the duration of an upload depends on the client
		c.latency.raise(min(now-t.began, t.maxLatency), now)
	}
}
