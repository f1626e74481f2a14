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

// A backend is avoided for minAvoidTime after its second server error in a row. The time doubles with each further
// error, up to maxAvoidTime.
const (
	minAvoidTime = 100 * time.Millisecond
	maxAvoidTime = 10 * time.Second
)

// history records how a backend has answered a route's latest requests.
type history struct {
	hasSucceeded atomic.Bool                 // the last response had a status below 400
	streak       atomic.Pointer[errorStreak] // nil unless the last response was a server error
}

// errorStreak describes a series of consecutive server errors.
type errorStreak struct {
	avoidTime    time.Duration // how long the backend was last avoided; 0 after the first error
	avoidedUntil time.Time
}

// isAvoided reports whether requests should stay away from the backend because of its recent errors. It calls now only
// if there were any.
func (h *history) isAvoided(now func() time.Time) bool {
	streak := h.streak.Load()
	return streak != nil && now().Before(streak.avoidedUntil)
}

// twoChoices implements balance: p2c, a variant of the power of two choices. It returns an index into candidates.
//
// The first choice is a random backend. The second choice comes from the backends whose last response was a success:
// it is their median by number of active requests. The first choice wins unless it is failing, or is busier than the
// second.
//
// In the textbook algorithm (Mitzenmacher, 2001), the second choice is random too. But a backend that answers 404 at
// once has no active requests, so it would win every comparison, and turn half an outage into a whole one.
func (f *Forwarder) twoChoices(candidates []*candidate) int {
	randomIndex := func() int { return int(f.rand() * float64(len(candidates))) }
	firstIndex := randomIndex()
	first := candidates[firstIndex]

	// Start at a random offset, so that ties are broken randomly.
	offset := randomIndex()
	type load struct{ index, active int }
	succeeding := make([]load, 0, stackCandidates)
	for n := range candidates {
		i := (n + offset) % len(candidates)
		if candidates[i].hasSucceeded.Load() {
			succeeding = append(succeeding, load{index: i, active: candidates[i].Conns.InUse()})
		}
	}

	if len(succeeding) == 0 {
		// Errors that all backends share say nothing about any one of them, so reset the streak. Otherwise, the first
		// backend to recover would get all requests.
		first.streak.Store(nil)
		return firstIndex
	}

	slices.SortStableFunc(succeeding, func(a, b load) int { return a.active - b.active })
	median := succeeding[(len(succeeding)-1)/2]
	if first.Conns.InUse() > median.active || first.isAvoided(f.now) {
		return median.index
	}
	return firstIndex
}

// recordAttempt records the duration of the last attempt, and reports its outcome to the circuit breaker and to p2c.
func (f *forwardCall) recordAttempt(c *candidate, ticket pool.Ticket) {
	elapsed := time.Since(f.began)
	took := elapsed - f.sentAfter
	f.result.Took += took
	if !f.last.Outcome.IsRejection() { // a backend that refuses connections must not look fast
		c.RecordLatency(took)
	}

	isAnswered := f.last.Outcome == transport.Answered
	isError := !isAnswered || f.last.Status >= fasthttp.StatusInternalServerError
	ticket.IsOutlier = isError && f.othersServeAll(c)
	result := c.Done(ticket, &f.last, elapsed)

	// The rest is for p2c, which needs no history if there is only one backend.
	hasFailed := result == breaker.Failure || result == breaker.PartialFailure
	isInconclusive := !hasFailed && !isAnswered
	if len(f.candidates.all) == 1 || isInconclusive {
		return
	}

	c.hasSucceeded.Store(!hasFailed && f.last.Status < fasthttp.StatusBadRequest)

	streak := c.streak.Load()
	switch {
	case result == breaker.Failure:
		// Leave this to the breaker. It needs to see several failures in a row to open, and then tells the other nodes.
	case !isError:
		c.streak.Store(nil)
	case streak == nil:
		c.streak.Store(&errorStreak{})
	case !c.isAvoided(f.now):
		// Errors do not count while the backend is avoided. Otherwise, one burst of bad requests would keep it idle for
		// seconds.
		avoidTime := min(max(2*streak.avoidTime, minAvoidTime), maxAvoidTime)
		c.streak.Store(&errorStreak{avoidTime: avoidTime, avoidedUntil: f.now().Add(avoidTime)})
	}
}

// othersServeAll reports whether the route spreads its requests evenly over c and other backends, and none of the
// others has recent failures. If so, c is to blame for its failures: a client that provokes failures would cause them
// on the other backends too. Backends that are down are left out of the comparison.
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
