package overload

import (
	"sync/atomic"
	"time"
)

// These constants apply to the averages of the usual traffic, which only include ticks without a limit.
const (
	// minUsualTicks is how many ticks the averages need before they are used. If the node has started during a flood,
	// its first ticks show the flood and not the usual traffic.
	minUsualTicks = 25
	// maxUsualTicks is the averaging window. It is a minute, like the window of the latency baseline.
	maxUsualTicks = 600
)

// maxSlowdown caps earlyRequests.slowdown. The limit grows with the slowdown, so without a cap, an upstream that hangs
// would be sent every request that arrives.
const maxSlowdown = 10

// earlyRequests tells an upstream that has become slower from one that is overloaded.
//
// A request is "early" if it starts at about the usual concurrency, before requests have piled up. It meets no queue
// inside the upstream, so if it takes long, the upstream itself has become slower. By Little's law, the usual traffic
// then needs more permits by the same factor. For example, if 10 requests are usually running, and early requests take
// three times as long as usual, then 30 running requests are no sign of an overload. A lower limit would make clients
// wait for a healthy upstream.
type earlyRequests struct {
	maxAhead atomic.Int64 // a request is early if at most this many are running when it starts
	running  inFlight     // the early requests

	usualRunning  average       // how many requests are usually running, early or not
	usualDuration average       // in seconds
	normalAt      time.Duration // the latest tick whose responses had their usual latency
	slowdown      float64       // how many times longer than usual the early requests take, or 0 if that is not known
}

// learn updates the averages of the usual traffic. It is called at each tick without a limit. duration is the mean time
// for which a request holds its permit, in seconds.
func (e *earlyRequests) learn(running int, duration float64) {
	if duration == 0 { // no request has finished yet
		return
	}

	e.usualRunning.add(float64(running), maxUsualTicks)
	e.usualDuration.add(duration, maxUsualTicks)
	e.maxAhead.Store(int64(2*e.usualRunning.mean) + 1)
}

// measure updates e.slowdown. It uses the ages of the running early requests instead of their latencies, because a
// stalled upstream finishes no requests.
func (e *earlyRequests) measure(now time.Duration, hasNormalResponses bool) {
	if hasNormalResponses {
		e.normalAt = now
		e.slowdown = 0
	}
	if e.usualRunning.n < minUsualTicks {
		return
	}

	// If the early requests were already overdue when the other responses were last normal, they are just expensive
	// requests, and do not show that the upstream has become slower.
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

// explainedDemand returns how many concurrent requests the usual traffic would cause at the measured slowdown. Up to
// this number, they are no sign of an overload. The result is doubled as a margin, because the slowdown is measured on
// a few requests, some of which started before the upstream became slower.
func (e *earlyRequests) explainedDemand() float64 { return 2 * e.usualRunning.mean * e.slowdown }
