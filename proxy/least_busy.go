package proxy

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// A backend is avoided after its second server error in a row. The time doubles with each further one.
const minAvoidTime, maxAvoidTime = 100 * time.Millisecond, 10 * time.Second

// track is how a backend has answered the last requests of a route.
type track struct {
	hasSucceeded atomic.Bool                 // the last response had a status below 400
	streak       atomic.Pointer[errorStreak] // nil: the last response was no server error
}

// errorStreak counts the server errors in a row.
type errorStreak struct {
	avoidTime    time.Duration // 0 after the first error
	avoidedUntil time.Time
}

func (t *track) isAvoided(now func() time.Time) bool {
	streak := t.streak.Load()
	return streak != nil && now().Before(streak.avoidedUntil)
}

// twoChoices is the setting p2c. The first choice is a random backend. It keeps the request unless it is failing, or
// busier than the second choice: the median, by active requests, of the backends whose last response was a success.
//
// The second choice of the textbook algorithm (Mitzenmacher, 2001) is random too. But a backend that answers 404 at once
// has no active requests, so it would win every comparison, and turn half an outage into a whole one.
func (f *Forwarder) twoChoices(candidates []*candidate) int {
	type load struct{ index, active int }
	random := func() int { return int(f.rand() * float64(len(candidates))) }
	first, offset := random(), random() // the offset breaks ties
	succeeding := make([]load, 0, 16)
	for i := range candidates {
		i = (i + offset) % len(candidates)
		if candidates[i].hasSucceeded.Load() {
			succeeding = append(succeeding, load{i, candidates[i].Conns.InUse()})
		}
	}
	if len(succeeding) == 0 {
		// Errors that all share say nothing about one. Otherwise, the first backend to recover would get all requests.
		candidates[first].streak.Store(nil)
		return first
	}
	slices.SortStableFunc(succeeding, func(a, b load) int { return a.active - b.active })
	median := succeeding[(len(succeeding)-1)/2]
	if c := candidates[first]; c.Conns.InUse() > median.active || c.isAvoided(f.now) {
		return median.index
	}
	return first
}

// recordAttempt tells the circuit breaker and p2c how the last attempt has ended, and records its duration.
func (f *forwardCall) recordAttempt(c *candidate, ticket pool.Ticket) {
	elapsed := time.Since(f.began)
	f.result.Took += elapsed - f.sentAfter
	if !f.last.Outcome.IsRefusal() { // a backend that refuses connections is not fast
		c.RecordLatency(elapsed - f.sentAfter)
	}

	isError := f.last.Outcome != transport.Answered || f.last.Status >= fasthttp.StatusInternalServerError
	ticket.IsOutlier = isError && f.othersServeAll(c)

	result := c.Done(ticket, &f.last, elapsed)
	hasFailed := result == breaker.Failure || result == breaker.PartialFailure
	if len(f.candidates.all) == 1 || (!hasFailed && f.last.Outcome != transport.Answered) {
		return // there is no choice, or the attempt says nothing about the backend
	}

	c.hasSucceeded.Store(!hasFailed && f.last.Status < fasthttp.StatusBadRequest)
	switch streak := c.streak.Load(); {
	case result == breaker.Failure: // the breaker needs several failures in a row to open, and then tells the other nodes
	case !isError:
		c.streak.Store(nil)
	case streak == nil:
		c.streak.Store(&errorStreak{})
	case !c.isAvoided(f.now): // otherwise, one burst of bad requests would keep a backend idle for seconds
		wait := min(max(2*streak.avoidTime, minAvoidTime), maxAvoidTime)
		c.streak.Store(&errorStreak{wait, f.now().Add(wait)})
	}
}

// othersServeAll reports whether the route spreads its requests evenly over c and other backends, and none of the others
// has failures. A request that provokes failures would reach them too, unless they are down.
func (f *forwardCall) othersServeAll(c *candidate) bool {
	if f.config.Balance == balanceHash || f.hasWeights || c.upstream.isBackup {
		return false
	}

	hasOthers := false
	for _, other := range f.candidates.all {
		if other == c || other.upstream.isBackup || !other.IsUp() {
			continue
		}
		if !other.ServesAll() {
			return false
		}
		hasOthers = true
	}
	return hasOthers
}
