package overload

import (
	"sync/atomic"
	"time"
)

// The usual traffic is a mean over ticks without a limit.
const (
	// minUsualTicks is how many ticks the mean needs. Fewer can all be part of a flood during which the node has started.
	minUsualTicks = 25
	// maxUsualTicks is the window of the mean. It is a minute, as for the baseline.
	maxUsualTicks = 600
)

// maxSlowdown keeps an upstream that hangs from getting all requests that arrive meanwhile.
const maxSlowdown = 10

// earlyRequests tell an upstream that has become slower from one that is overloaded.
//
// A request is early if it starts at about the usual concurrency. It meets no queue inside the upstream, so if it takes
// long, the upstream itself has become slower. By Little's law, the usual traffic then needs more permits by the same
// factor. For example, if 10 requests are usually running, and early requests take three times as long as usual, then
// 30 running requests are no sign of an overload. A lower limit would make clients wait for a healthy upstream.
type earlyRequests struct {
	maxAhead atomic.Int64 // the most requests that can be running when an early one starts
	running  inFlight     // the early requests

	usualRunning  average       // the number of all running requests
	usualDuration average       // in seconds
	normalAt      time.Duration // the latest tick whose responses had their usual latency
	slowdown      float64       // how many times longer than usual the early requests take, or 0 if that is not known
}

// learn adds a tick without a limit. duration is the mean time for which a request holds its permit, in seconds.
func (e *earlyRequests) learn(running int, duration float64) {
	if duration == 0 { // no request has finished yet
		return
	}

	e.usualRunning.add(float64(running), maxUsualTicks)
	e.usualDuration.add(duration, maxUsualTicks)
	e.maxAhead.Store(int64(2*e.usualRunning.mean) + 1)
}

// measure updates the slowdown. It uses the ages of running requests instead of latencies, because a stalled upstream
// gives no samples.
func (e *earlyRequests) measure(now time.Duration, hasNormalResponses bool) {
	if hasNormalResponses {
		e.normalAt = now
		e.slowdown = 0
	}
	if e.usualRunning.n < minUsualTicks {
		return
	}

	// If the early requests were already slow while the others were normal, they are merely expensive.
	age := e.running.meanAge(now)
	usual := e.usualDuration.mean
	sinceNormal := (now - e.normalAt + TickInterval).Seconds()
	if age > sinceNormal+2*usual {
		e.slowdown = 0
		return
	}

	// Once most early requests have finished, only the longest are left, and their age would exaggerate the slowdown.
	areRepresentative := int64(e.running.count()) > e.maxAhead.Load()/3
	if areRepresentative {
		e.slowdown = min(max(e.slowdown, age/usual), maxSlowdown)
	}
}

// explainedDemand returns how many requests can be in progress without an overload. It is twice what the usual traffic
// needs, because the slowdown is measured on a few requests, some of which started before the upstream became slower.
func (e *earlyRequests) explainedDemand() float64 { return 2 * e.usualRunning.mean * e.slowdown }
