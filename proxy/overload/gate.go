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

	// orderOverdue is the time without an order after which a gate raises its limit, once.
	orderOverdue = 5 * TickInterval

	// minNewestFirst is the least time for which the queue serves the newest request first after a client has left.
	minNewestFirst = 500 * time.Millisecond

	// maxExempt is how many requests can run beyond the limit of an unconfirmed alarm.
	maxExempt = 12

	// sparePermits are added to the limit of an alarm, because small numbers of requests vary most.
	sparePermits = 4
)

// Priority orders the queue. A request only starts while no request with a higher priority waits on its node.
type Priority int8

// The priorities.
const (
	Low Priority = iota - 1
	Normal
	High
)

// Outcome is what the first byte of a response, or its absence, says about the upstream.
type Outcome uint8

// The outcomes.
const (
	Answered     Outcome = iota
	Lost                 // the request has timed out, or its client has left
	Inconclusive         // such as an error, which is often fast and would look like good latency
)

// Request is one request at a gate. Its owner sets the exported fields.
type Request struct {
	Caller   string
	Class    uint8 // a hash of caller and route; the requests of one class take similar times
	Priority Priority
	// MaxWait is how long the request can wait once the overload is proven. 0: as long as Timeout.
	MaxWait time.Duration
	// Timeout is how long the request can wait in any case.
	Timeout time.Duration

	arrived, started  time.Duration
	isEarly           bool    // see [earlyRequests]
	experiment        int     // to whose cohort the request belongs; 0: none
	caller            *caller // nil: the request has started without a limit
	decide            func(admitted bool)
	inQueue, inCaller *list.Element // nil: it does not wait
}

// Settings can change while a gate is in use.
type Settings struct {
	// MaxQueued is how many requests can wait.
	MaxQueued int
	// Shadow raises alarms and counts the requests above the limit, but lets them start. The tuner is not involved,
	// because its experiments would delay requests.
	Shadow bool
}

// Gate admits the requests of one node to one upstream. It is safe for concurrent use, and requests take no lock while
// there is no limit.
//
// A request gets a permit from [Gate.Pass], or else from [Gate.Enqueue]. Then its owner calls [Gate.Release] once.
type Gate struct {
	isLimited            atomic.Bool
	running              inFlight
	early                earlyRequests // mu guards what is not atomic
	latencies, durations sampleRing
	lost                 atomic.Int64 // requests without a limit, since the last sample

	mu        sync.Mutex // guards the fields below
	settings  Settings
	detector  detector
	queue     fairQueue
	order     Order // its Limit is 0 exactly while there is no limit
	orderEnds time.Duration
	cohort    Cohort
	usage     usage
	leftUntil time.Duration // until then, it counts that a waiting client has left
	totals    Totals
}

// Configure changes the settings.
func (g *Gate) Configure(now time.Duration, s Settings) {
	g.lock(now)
	defer g.mu.Unlock()
	if s.Shadow != g.settings.Shadow {
		g.apply(now, Order{})
	}
	g.settings = s
}

// Pass gives the request a permit and returns true, unless there is a limit.
func (g *Gate) Pass(now time.Duration, r *Request) bool {
	if g.isLimited.Load() {
		return false
	}
	r.started, r.isEarly = now, int64(g.running.count()) <= g.early.maxAhead.Load()
	if r.isEarly {
		g.early.running.add(now)
	}
	g.running.add(now)
	return true
}

// Enqueue calls decide once, now or later, unless the request leaves first. decide must not block or call the gate.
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

// Leave removes a request whose client has given up. It returns false if the request was decided before.
func (g *Gate) Leave(now time.Duration, r *Request) bool {
	g.lock(now)
	defer g.mu.Unlock()
	if r.inQueue == nil {
		return false
	}
	g.queue.remove(r)
	g.leftUntil = now + max(minNewestFirst, seconds(g.detector.duration.mean)/2)
	return true
}

// KeepsAbandoned reports whether a request should continue and keep its permit although its client has left. Most
// upstreams finish such requests, and under a limit that work must be counted.
func (g *Gate) KeepsAbandoned() bool {
	if !g.isLimited.Load() {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.settings.Shadow
}

// Release takes the permit back at the first byte of the response, or when it is clear that there will be none.
func (g *Gate) Release(now time.Duration, r *Request, outcome Outcome) {
	latency := now - r.started
	g.durations.put(r.Class, latency)
	if r.isEarly {
		g.early.running.remove(r.started)
	}
	if r.caller == nil && !g.isLimited.Load() {
		// Nobody knows how long a lost request would have taken. If there are many, the running ones are old.
		if outcome == Answered {
			g.latencies.put(r.Class, latency)
		}
		if outcome == Lost {
			g.lost.Add(1)
		}
		g.running.remove(r.started) // if a limit begins at this moment, the next tick hands the permit on
		return
	}
	g.lock(now)
	defer g.mu.Unlock()
	result := Cohort{Ended: 1}
	// A client that hangs up early says nothing about the upstream.
	if seconds := latency.Seconds(); outcome == Answered || (outcome == Lost && seconds >= g.detector.latency.mean/2) {
		excess := g.detector.observe(r.Class, seconds)
		result = Cohort{Ended: 1, Samples: 1, Latency: seconds, Excess: excess, ExcessSquared: excess * excess}
		// If the client has spent most of its patience at the gate, a lower limit would only lose more requests.
		if outcome == Lost && latency > r.started-r.arrived {
			result.Lost = 1
		}
	}
	if r.experiment != 0 && r.experiment == g.order.Experiment {
		g.cohort.add(result)
	}
	g.running.remove(r.started)
	if r.caller != nil {
		g.queue.release(r)
	}
	g.dispatch(now)
}

// tick raises the alarm and ends waits. It returns the report for the tuner, or nil if that needs none.
func (g *Gate) tick(now time.Duration) *Report {
	g.lock(now)
	defer g.mu.Unlock()
	d := &g.detector
	for class, latency := range g.latencies.drain() {
		d.observe(class, latency)
	}
	for _, duration := range g.durations.drain() {
		d.observeDuration(duration)
	}

	isAlarming := d.isAlarming(g.running.count(), g.running.meanAge(now))
	// After a collapse there are no samples, and no request gets old, because its client leaves.
	if d.recent.n > 0 || g.order.Limit > 0 {
		g.lost.Store(0)
	} else if g.lost.Load() >= 4*shortWindow && g.running.count() >= shortWindow {
		isAlarming = true
		if d.samples == 0 { // protection is often turned on during an outage
			d.assumeBaseline()
		}
	}
	switch hasLimit := g.order.Limit > 0; {
	case isAlarming && (!hasLimit || g.settings.Shadow):
		g.apply(now, Order{Limit: g.presentLimit(), Suspected: true})
	case hasLimit && now > g.orderEnds:
		g.apply(now, Order{})
	case g.order.ClusterLimit > 0 && !g.order.Suspected && now > g.orderEnds-orderLease+orderOverdue:
		// The coordinator may have failed. One step up replaces its share, and one ends an experiment below
		// the capacity. The limit of an alarm is above the capacity already.
		g.order.Limit = int(float64(g.order.Limit) / (stepFactor * stepFactor))
		g.order.ClusterLimit = 0
	}
	g.early.measure(now, d.hasNormalResponses())
	explained := g.early.explainedDemand()
	if g.order.Suspected && !g.settings.Shadow {
		g.order.Limit = max(g.order.Limit, int(explained)+sparePermits)
	}
	g.expire(now)
	g.dispatch(now)

	running, demand := g.usage.meansAndReset()
	isTuned := g.order.Limit > 0 && !g.settings.Shadow
	if !isTuned {
		d.learn(now)
		g.early.learn(g.running.count(), d.duration.mean)
		d.running.add(float64(g.running.count()), 2*shortWindow)
	}
	d.recent = (average{})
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

// expire rejects the requests that have waited too long, and chooses the order of the others. Once waits get long, or
// clients give up, the oldest requests are the least likely to be of use. So the gate need not know their timeouts.
func (g *Gate) expire(now time.Duration) {
	newestFirst := now < g.leftUntil
	for e := g.queue.requests.Front(); e != nil; {
		r := e.Value.(*Request)
		e = e.Next()
		waited := now - r.arrived
		maxWait := cmp.Or(r.MaxWait, r.Timeout)
		newestFirst = newestFirst || (g.order.Reject && waited > maxWait/2)
		if (g.order.Reject && waited > maxWait) || waited > r.Timeout {
			g.reject(r)
		}
	}
	g.queue.setNewestFirst(newestFirst)
}

// obey follows an order of the tuner.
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
		o.Limit = g.presentLimit()
	}
	g.apply(now, o)
}

// presentLimit returns the limit, or else one that keeps the concurrency about where it is.
func (g *Gate) presentLimit() int { return cmp.Or(g.order.Limit, withHeadroom(g.running.count())) }

// withHeadroom returns how far a number of requests can rise by chance.
func withHeadroom(requests int) int { return requests*5/4 + sparePermits }

func (g *Gate) apply(now time.Duration, o Order) {
	if o.Experiment != g.order.Experiment {
		g.cohort = Cohort{}
	}
	g.order = o
	g.orderEnds = now + orderLease
	g.isLimited.Store(o.Limit > 0)
	g.dispatch(now)
}

func (g *Gate) hasRoom() bool { return g.order.Limit == 0 || g.running.count() < g.order.Limit }

// dispatch starts as many waiting requests as the limit allows.
func (g *Gate) dispatch(now time.Duration) {
	for g.queue.len() > 0 {
		// While the alarm can be false, long polls must not keep everybody else from a healthy upstream. The exemption
		// is small and ends with the first result, because a flood from many callers passes in the same way.
		isExempt := g.order.Suspected && g.queue.turns.callers[0].running == 0 &&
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

func (g *Gate) reject(r *Request) {
	g.queue.remove(r)
	g.totals.Rejected++
	r.decide(false)
}

// lock takes the mutex, and accounts for the time since it was last held.
func (g *Gate) lock(now time.Duration) {
	g.mu.Lock()
	g.usage.advance(now, g.running.count(), g.queue.len())
}

// usage integrates the numbers of requests over time. A count at each tick would miss the bursts in between.
type usage struct {
	at                    time.Duration
	span, running, demand float64
}

func (u *usage) advance(now time.Duration, running, waiting int) {
	elapsed := max(now-u.at, 0) // goroutines read the clock before they get the lock
	u.at += elapsed
	u.span += elapsed.Seconds()
	u.running += elapsed.Seconds() * float64(running)
	u.demand += elapsed.Seconds() * float64(running+waiting)
}

func (u *usage) meansAndReset() (running, demand float64) {
	span := max(u.span, 1e-9)
	running = u.running / span
	demand = u.demand / span
	*u = usage{at: u.at}
	return running, demand
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
