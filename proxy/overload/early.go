package overload

import (
	"sync/atomic"
	"time"
)

// The usual traffic is the mean of these numbers of ticks without a limit.
const (
	minUsualTicks = 25  // fewer can all be part of a flood in which the node has started
	maxUsualTicks = 600 // a minute, as for the baseline
)

// maxSlowdown keeps an upstream that hangs from getting all requests that arrive meanwhile.
const maxSlowdown = 10

// earlyRequests are those that started at about the usual concurrency. They met no queue inside the upstream, so if
// they take long, the upstream itself has become slower. By Little's law, the usual traffic then needs as many times
// more permits, and a limit below that would make clients wait for a healthy upstream.
type earlyRequests struct {
	maxAhead atomic.Int64 // running requests at which a new one is still early
	running  inFlight

	usualRunning, usualDuration average
	normalAt                    time.Duration // the latest tick whose responses had their usual latency
	slowdown                    float64       // how many times longer than usual the early requests take
}

// learn adds a tick without a limit. duration is the mean time for which a request holds its permit, in seconds.
func (e *earlyRequests) learn(running int, duration float64) {
	if duration == 0 { // no request has ended yet
		return
	}
	e.usualRunning.add(float64(running), maxUsualTicks)
	e.usualDuration.add(duration, maxUsualTicks)
	e.maxAhead.Store(int64(2*e.usualRunning.mean) + 1)
}

// measure updates the slowdown. It takes ages instead of latencies, because a stalled upstream gives no samples.
func (e *earlyRequests) measure(now time.Duration, hasNormalResponses bool) {
	if hasNormalResponses {
		e.normalAt = now
		e.slowdown = 0
	}
	age := e.running.meanAge(now)
	usual := e.usualDuration.mean
	switch {
	case e.usualRunning.n < minUsualTicks:
	case age > (now-e.normalAt+TickInterval).Seconds()+2*usual: // they were slow before the others, so they are expensive
		e.slowdown = 0
	case int64(e.running.count()) > e.maxAhead.Load()/3: // later, only the longest are left
		e.slowdown = min(max(e.slowdown, age/usual), maxSlowdown)
	}
}

// explainedDemand returns how many requests can be in progress without an overload. It is twice what the usual traffic
// needs, because the slowdown comes from a few requests, some of which started before it.
func (e *earlyRequests) explainedDemand() float64 { return 2 * e.usualRunning.mean * e.slowdown }
