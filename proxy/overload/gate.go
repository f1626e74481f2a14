package overload

import (
	"cmp"
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// orderLease is how long a limit holds without a new order. It is longer than the members need to notice that the
	// coordinator has failed.
	orderLease = 15 * time.Second

	// orderOverdue is how long a gate waits for the next order before it assumes that the coordinator has failed. It
	// then raises its limit once, see [Gate.tick].
	orderOverdue = 5 * TickInterval

	// minNewestFirst is the minimum time for which the queue switches to LIFO order after a waiting client has given
	// up.
	minNewestFirst = 500 * time.Millisecond

	// maxExempt is how many requests may exceed the limit while the overload is only suspected, see [Gate.dispatch].
	maxExempt = 12

	// sparePermits is a fixed margin in the initial limit after an alarm. A percentage alone would be too little at low
	// concurrency, where the number of requests fluctuates most.
	sparePermits = 4

	// An upstream counts as collapsed if collapseLost requests were [Lost] since its last response, and at least
	// collapseRunning are still running.
	collapseLost    = 4 * shortWindow
	collapseRunning = shortWindow
)

// Priority orders the queue. A request only starts while no request with a higher priority waits on its node.
type Priority int8

// The priorities. The zero value is Normal.
const (
	Low Priority = iota - 1
	Normal
	High
)

// Outcome is how a request has finished. It decides whether the request's latency is used as a sample.
type Outcome uint8

// The outcomes.
const (
	Answered     Outcome = iota // the latency is a valid sample
	Lost                        // the request has timed out, or its client has disconnected
	Inconclusive                // the latency is ignored; errors, for example, are often fast and would look healthy
)

// Request is one request at a gate. Its owner sets the exported fields.
type Request struct {
	// Caller names who has sent the request. The queue treats all callers of one priority equally.
	Caller string
	// Class is a hash of the caller and the route. The requests of one class are expected to take similar times.
	Class    uint8
	Priority Priority
	// MaxWait is how long the request can wait in the queue once experiments have confirmed the overload. If it is 0,
	// Timeout applies.
	MaxWait time.Duration
	// Timeout is how long the request can wait in the queue, whether or not the overload is confirmed.
	Timeout time.Duration

	arrived    time.Duration // when it was enqueued
	started    time.Duration // when it got its permit
	isEarly    bool          // see [earlyRequests]
	experiment int           // the experiment that measures this request, or 0 for none
	caller     *caller       // is nil if the request has started without a limit
	decide     func(admitted bool)

	// These are the request's elements in fairQueue.requests and caller.requests. Both are nil unless it is waiting.
	inQueue, inCaller *list.Element
}

// Settings are the settings of a gate. They can change while it is in use.
type Settings struct {
	// MaxQueued is how many requests can wait.
	MaxQueued int
	// Shadow is a dry run: the gate raises alarms and counts the requests above the limit, but lets them start. The
	// tuner is not involved, because its experiments would delay requests.
	Shadow bool
}

// Gate is the part of a [Controller] that admits the requests of one node to one upstream. It is safe for concurrent
// use, and requests take no lock while there is no limit.
//
// A request gets a permit from [Gate.Pass], or else from [Gate.Enqueue]. Then its owner calls [Gate.Release] once.
type Gate struct {
	// Requests use these fields without the lock.
	isLimited atomic.Bool
	running   inFlight
	early     earlyRequests // mu guards the fields that are not atomic
	latencies sampleRing    // of answered requests without a limit
	durations sampleRing    // how long each request has held its permit, whatever its outcome was
	lost      atomic.Int64  // [Lost] requests since the last latency sample, counted while there is no limit

	mu               sync.Mutex // guards the fields below
	settings         Settings
	detector         detector
	queue            fairQueue
	order            Order // the order in effect; its Limit is 0 if and only if there is no limit
	orderExpiry      time.Duration
	cohort           Cohort // this node's measurements for the current experiment
	usage            usage
	newestFirstUntil time.Duration // the queue is LIFO until then, because a waiting client has given up
	totals           Totals
}

// Configure changes the settings. If Shadow changes, it lifts the limit.
func (g *Gate) Configure(now time.Duration, s Settings) {
	g.lock(now)
	defer g.mu.Unlock()

	if s.Shadow != g.settings.Shadow {
		g.apply(now, Order{})
	}
	g.settings = s
}

// Pass gives the request a permit and returns true, unless there is a limit. If it returns false, call [Gate.Enqueue].
func (g *Gate) Pass(now time.Duration, r *Request) bool {
	if g.isLimited.Load() {
		return false
	}

	r.started = now
	r.isEarly = int64(g.running.count()) <= g.early.maxAhead.Load()
	if r.isEarly {
		g.early.running.add(now)
	}
	g.running.add(now)
	return true
}

// Enqueue adds a request to the queue. It calls decide once, now or later, to say whether the request has got a permit
// or is rejected. If [Gate.Leave] removes the request first, decide is never called. decide must not block or call the
// gate.
func (g *Gate) Enqueue(now time.Duration, r *Request, decide func(admitted bool)) {
	g.lock(now)
	defer g.mu.Unlock()

	if !g.hasRoom() {
		g.totals.Queued++
	}

	r.arrived = now
	r.decide = decide
	g.queue.push(r)
	g.dispatch(now)

	if g.queue.len() > g.settings.MaxQueued {
		g.reject(g.queue.victim())
	}
}

// Leave removes a request whose client has given up. It returns false if the request was already admitted or rejected.
func (g *Gate) Leave(now time.Duration, r *Request) bool {
	g.lock(now)
	defer g.mu.Unlock()

	if r.inQueue == nil {
		return false
	}

	g.queue.remove(r)
	g.newestFirstUntil = now + max(minNewestFirst, seconds(g.detector.duration.mean)/2)
	return true
}

// KeepsAbandoned reports whether a request should continue and keep its permit although its client has disconnected.
// That is the case while a limit is enforced: most upstreams keep working on such a request, so freeing its permit
// would put more load on the upstream than the limit allows.
func (g *Gate) KeepsAbandoned() bool {
	if !g.isLimited.Load() {
		return false
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.settings.Shadow
}

// Release takes the permit back. Call it at the first byte of the response, or when it is clear that there will be none.
func (g *Gate) Release(now time.Duration, r *Request, outcome Outcome) {
	latency := now - r.started
	g.durations.put(r.Class, latency)
	if r.isEarly {
		g.early.running.remove(r.started)
	}

	// Fast path without a limit: store the result in lock-free buffers, which the next tick reads.
	if r.caller == nil && !g.isLimited.Load() {
		// A lost request gives no sample, because nobody knows how long it would have taken. If many are lost, the
		// detector notices that the running requests are old.
		if outcome == Answered {
			g.latencies.put(r.Class, latency)
		}
		if outcome == Lost {
			g.lost.Add(1)
		}
		// If a limit has begun just now and requests are waiting, the next tick gives the freed permit to one of them.
		g.running.remove(r.started)
		return
	}

	g.lock(now)
	defer g.mu.Unlock()

	result := g.observe(r, latency, outcome)
	if r.experiment != 0 && r.experiment == g.order.Experiment {
		g.cohort.add(result)
	}

	g.running.remove(r.started)
	if r.caller != nil {
		g.queue.release(r)
	}
	g.dispatch(now)
}

// observe passes the latency of a finished request to the detector, unless it is no valid sample. It returns the
// request's contribution to the totals of its [Cohort].
func (g *Gate) observe(r *Request, latency time.Duration, outcome Outcome) Cohort {
	// A lost request counts as a sample only if it has run for at least half the recent mean latency. A client that
	// disconnects sooner says nothing about the upstream.
	sample := latency.Seconds()
	wasLostLate := outcome == Lost && sample >= g.detector.latency.mean/2
	if outcome != Answered && !wasLostLate {
		return Cohort{Ended: 1}
	}

	excess := g.detector.observe(r.Class, sample)
	result := Cohort{
		Ended:         1,
		Samples:       1,
		Latency:       sample,
		Excess:        excess,
		ExcessSquared: excess * excess,
	}

	// Lost requests make the tuner lower the limit, so only count those that spent more time in the upstream than in
	// the queue. If the client's timeout was mostly used up in the queue, a lower limit would only lose more requests.
	queued := r.started - r.arrived
	if outcome == Lost && latency > queued {
		result.Lost = 1
	}
	return result
}

// tick does the periodic work of the gate. It checks for an overload, lifts an expired limit, rejects requests that
// have waited too long, and updates the averages of normal traffic. It returns the report for the tuner, or nil if no
// limit is enforced.
func (g *Gate) tick(now time.Duration) *Report {
	g.lock(now)
	defer g.mu.Unlock()

	// Collect the samples that requests have left since the last tick.
	d := &g.detector
	for class, latency := range g.latencies.drain() {
		d.observe(class, latency)
	}
	for _, duration := range g.durations.drain() {
		d.observeDuration(duration)
	}

	// Detect a collapse, in which every client times out. The detector misses that case: lost requests give no latency
	// samples, and they are canceled before they are old enough to look like a stall.
	isAlarming := d.isAlarming(g.running.count(), g.running.meanAge(now))
	if d.recent.n > 0 || g.order.Limit > 0 {
		g.lost.Store(0)
	} else if g.lost.Load() >= collapseLost && g.running.count() >= collapseRunning {
		isAlarming = true
		if d.samples == 0 { // overload protection is often turned on during an outage
			d.assumeBaseline()
		}
	}

	// Change the limit without the tuner: set it after an alarm, lift it when the order has expired, or raise it when
	// the next order is overdue.
	hasLimit := g.order.Limit > 0
	isFromTuner := g.order.ClusterLimit > 0 && !g.order.Suspected
	orderedAt := g.orderExpiry - orderLease
	switch {
	case isAlarming && (!hasLimit || g.settings.Shadow):
		g.apply(now, Order{Limit: g.currentLimit(), Suspected: true})
	case hasLimit && now > g.orderExpiry:
		g.apply(now, Order{})
	case isFromTuner && now > orderedAt+orderOverdue:
		// The coordinator may have failed, so raise the limit by two steps. One makes up for the failed node's share of
		// the cluster limit. The other undoes an experiment that may have gone below the upstream's capacity. The
		// initial limit after an alarm needs neither step, because it is above the capacity already.
		g.order.Limit = int(float64(g.order.Limit) / (stepFactor * stepFactor))
		g.order.ClusterLimit = 0
	}

	// While the overload is only suspected, the upstream may merely have become slower. Raise the limit to what the
	// usual traffic then needs.
	g.early.measure(now, d.hasNormalResponses())
	explained := g.early.explainedDemand()
	if g.order.Suspected && !g.settings.Shadow {
		g.order.Limit = max(g.order.Limit, int(explained)+sparePermits)
	}

	g.expire(now)
	g.dispatch(now)

	// Learn what is usual only while no limit is enforced, because a limit changes both latency and concurrency.
	running, demand := g.usage.meansAndReset()
	isTuned := g.order.Limit > 0 && !g.settings.Shadow
	if !isTuned {
		d.learn(now)
		g.early.learn(g.running.count(), d.duration.mean)
		d.running.add(float64(g.running.count()), 2*shortWindow)
	}
	d.recent = average{}

	if !isTuned {
		return nil
	}
	return &Report{
		Experiment: g.order.Experiment,
		Limit:      g.order.Limit,
		Cohort:     g.cohort,
		Running:    running,
		Demand:     demand,
		Explained:  explained,
		Callers:    float64(len(g.queue.callers)),
		Duration:   d.duration.mean,
		Spread:     d.spread(),
	}
}

// expire rejects the requests that have waited too long, and switches the queue between FIFO and LIFO order.
//
// Once waits get long, or clients give up, the clients of the oldest requests are the most likely to time out before
// they get a response. So the newest requests go first. That way, the gate need not know its clients' timeouts.
func (g *Gate) expire(now time.Duration) {
	newestFirst := now < g.newestFirstUntil
	isProven := g.order.Reject

	for e := g.queue.requests.Front(); e != nil; {
		r := e.Value.(*Request)
		e = e.Next() // before reject removes the element

		waited := now - r.arrived
		maxWait := cmp.Or(r.MaxWait, r.Timeout)
		if isProven && waited > maxWait/2 {
			newestFirst = true
		}
		if (isProven && waited > maxWait) || waited > r.Timeout {
			g.reject(r)
		}
	}

	g.queue.setNewestFirst(newestFirst)
}

// obey applies an order from the tuner. In shadow mode, it ignores the order.
func (g *Gate) obey(now time.Duration, o Order) {
	g.lock(now)
	defer g.mu.Unlock()

	if g.settings.Shadow {
		return
	}

	if o.Rebase && g.order.Limit > 0 {
		g.detector.rebase()
	}
	if o.Experiment > 0 && o.Limit == 0 {
		o.Limit = g.currentLimit()
	}
	g.apply(now, o)
}

// currentLimit returns the limit. If there is none, it returns a limit that keeps the concurrency about where it is.
func (g *Gate) currentLimit() int { return cmp.Or(g.order.Limit, withHeadroom(g.running.count())) }

// withHeadroom adds a margin for random fluctuation to a number of concurrent requests: 25 % plus sparePermits.
func withHeadroom(requests int) int { return requests*5/4 + sparePermits }

// apply puts an order into effect for orderLease.
func (g *Gate) apply(now time.Duration, o Order) {
	if o.Experiment != g.order.Experiment {
		g.cohort = Cohort{}
	}

	g.order = o
	g.orderExpiry = now + orderLease
	g.isLimited.Store(o.Limit > 0)
	g.dispatch(now)
}

// hasRoom reports whether the limit allows another request.
func (g *Gate) hasRoom() bool { return g.order.Limit == 0 || g.running.count() < g.order.Limit }

// dispatch starts as many waiting requests as the limit allows.
func (g *Gate) dispatch(now time.Duration) {
	for g.queue.len() > 0 {
		// While the overload is only suspected, long polls could hold all permits and keep everybody else from a
		// healthy upstream. So a caller without a running request may exceed the limit. A flood from many different
		// callers would get through in the same way, so the exemption covers only maxExempt requests, and stops when
		// the first experiment has a result.
		isExempt := g.order.Suspected &&
			g.queue.nextCaller().running == 0 &&
			g.running.count() < g.order.Limit+maxExempt
		if !g.hasRoom() && !isExempt && !g.settings.Shadow {
			return
		}

		r := g.queue.pop(now)
		r.started = now
		g.running.add(now)
		if g.order.Collect {
			r.experiment = g.order.Experiment
			g.cohort.Started++
		}
		r.decide(true)
	}
}

// reject removes a request from the queue, and tells its owner.
func (g *Gate) reject(r *Request) {
	g.queue.remove(r)
	g.totals.Rejected++
	r.decide(false)
}

// lock takes g.mu. It also brings g.usage up to date, before the caller changes the number of running or waiting
// requests.
func (g *Gate) lock(now time.Duration) {
	g.mu.Lock()
	g.usage.advance(now, g.running.count(), g.queue.len())
}

// usage computes the time-weighted means of the running and waiting requests, for the report to the tuner. Counting
// them only at each tick would miss the bursts in between.
type usage struct {
	at      time.Duration // when advance was last called
	span    float64       // the seconds that the two integrals cover
	running float64       // running requests times seconds
	demand  float64       // running and waiting requests times seconds
}

// advance adds the time since the last call, during which these numbers of requests were running and waiting.
func (u *usage) advance(now time.Duration, running, waiting int) {
	elapsed := max(now-u.at, 0) // goroutines read the clock before they get the lock

	u.at += elapsed
	u.span += elapsed.Seconds()
	u.running += elapsed.Seconds() * float64(running)
	u.demand += elapsed.Seconds() * float64(running+waiting)
}

// meansAndReset returns the mean numbers of requests since its last call.
func (u *usage) meansAndReset() (running, demand float64) {
	span := max(u.span, minDivisor)
	running = u.running / span
	demand = u.demand / span

	*u = usage{at: u.at}
	return running, demand
}

// minDivisor prevents a division by zero: it replaces a divisor of 0 seconds.
const minDivisor = 1e-9

// seconds converts a number of seconds to a duration.
func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
