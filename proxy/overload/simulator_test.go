package overload

import (
	"cmp"
	"container/heap"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// This file simulates clients, nodes and an upstream in virtual time. All times are in seconds.

// scenario has a period of warm-up at half the capacity, and then the period that is measured. Functions of t get the
// time since the warm-up has ended.
type scenario struct {
	name         string
	warm, length float64

	// The upstream has an unbounded queue, and finishes requests whose clients have left.
	workers   int
	workersAt func(t float64) int                  // replaces workers
	speed     func(running int, t float64) float64 // of each request; nil: 1
	work      func(r *rand.Rand, isHeavy bool) float64
	capacity  float64 // requests per second
	streams   bool    // the header comes 0.2 s after the work has begun, which releases the permit
	errors    float64 // share of the requests that fail at once
	instant   float64 // load of one more caller, whose requests need no worker and do not count
	queued    int     // the upstream's backlog before the nodes start

	// One heavy caller sends the load that the light callers do not. Loads are fractions of the capacity.
	load, lightLoad, heavyWarmLoad float64
	loadAt                         func(t float64) float64 // a factor of at most 1 for the heavy caller
	lights                         int
	allEqual                       bool // there is no heavy caller
	heavyNames                     int  // how many identities the heavy caller uses
	lightPriority                  Priority
	connections                    int     // the heavy caller sends a request whenever one of these is free
	retries                        int     // at once, by all clients
	bypass                         float64 // load that does not pass the gateway
	timeout, heavyTimeout          float64

	nodes      int
	sticky     bool    // each caller stays with one node
	loss       float64 // of messages
	delay      float64 // of messages, at most; 0: 5 ms
	killAt     float64 // the coordinator fails, which the others notice 5 s later
	splitAt    float64 // from then on, each node is alone
	shadow     bool
	isPaired   bool    // a seed gives the same requests with and without shadow
	isHealthy  bool    // the upstream can do all the work
	usableLoad float64 // the mean load that could succeed, if that is below the capacity

	// Pass thresholds, in percent.
	minUseful, minLight float64
}

// result is the outcome of a scenario, in percent.
type result struct {
	useful   float64 // goodput, relative to the possible maximum
	light    float64 // successful requests of the light callers
	rejected float64
	messages int
	timeouts int // clients that gave up
}

type event struct {
	at float64
	do func()
}

type events []event

func (e events) Len() int           { return len(e) }
func (e events) Less(i, j int) bool { return e[i].at < e[j].at }
func (e events) Swap(i, j int)      { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)        { *e = append(*e, x.(event)) }

func (e *events) Pop() any {
	x := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return x
}

type job struct {
	Request
	gate                 *Gate // nil: the request bypasses the gateway
	work, sent, timeout  float64
	isHeavy, isAbandoned bool
	isReleased           bool
	then                 func(succeeded bool)
}

type simulator struct {
	scenario
	rand    *rand.Rand
	now     float64
	agenda  events
	network testutil.Network
	members []string // as the nodes see them
	alive   []string
	byName  map[string]*Controller

	backlog    []*job
	active     events  // by the progress at which they end
	progress   float64 // the work done so far for a request that has run from the start
	progressAt float64
	plan       int // invalidates earlier wake-ups of the upstream

	sentWork, usefulWork                               float64
	sent, succeeded, rejected, lightSent, lightSuccess float64
}

func simulate(sc scenario, seed uint64) result {
	s := &simulator{scenario: sc, rand: rand.New(rand.NewPCG(seed, 1)), byName: map[string]*Controller{}}
	s.startNodes()
	s.startClients()

	for s.agenda[0].at < s.warm+s.length+s.timeout+1 {
		e := heap.Pop(&s.agenda).(event)
		s.now = e.at
		e.do()
	}

	possible := s.sentWork
	if !s.isHealthy {
		const n = 20000
		meanWork := 0.0
		for range n {
			meanWork += s.work(s.rand, false) / n
		}
		possible = min(possible, s.capacity*meanWork*s.length*cmp.Or(s.usableLoad, 1))
	}

	return result{
		useful:   min(100*s.usefulWork/possible, 100),
		light:    100 * s.lightSuccess / s.lightSent,
		rejected: 100 * s.rejected / s.sent,
		messages: s.network.Sent(),
		timeouts: int(s.sent - s.succeeded - s.rejected),
	}
}

func (s *simulator) after(delay float64, do func()) { heap.Push(&s.agenda, event{s.now + delay, do}) }
func (s *simulator) clock() time.Duration           { return seconds(s.now) }

func (s *simulator) startNodes() {
	r := choose(s.isPaired, rand.New(rand.NewPCG(1, 2)), s.rand)
	s.network = testutil.Network{
		Rand:  r,
		Delay: func(_, _ string) time.Duration { return seconds(cmp.Or(s.delay, 0.005) * (0.2 + 0.8*r.Float64())) },
		After: func(delay time.Duration, do func()) { s.after(delay.Seconds(), do) },
	}
	s.network.SetLoss(s.loss)

	for i := range s.nodes {
		name := strconv.Itoa(i)
		s.members = append(s.members, name)
		s.byName[name] = NewController(name, "api")
		s.byName[name].Gate.Configure(0, Settings{MaxQueued: 2500, Shadow: s.shadow})
		s.after(s.rand.Float64()*TickInterval.Seconds(), func() { s.tick(name) })
	}
	s.alive = s.members

	if s.killAt > 0 {
		s.after(s.warm+s.killAt, func() {
			dead := Coordinator("api", s.members)
			s.alive = slices.DeleteFunc(slices.Clone(s.members), func(name string) bool { return name == dead })
			s.after(5, func() { s.members = s.alive })
		})
	}
}

func (s *simulator) tick(name string) {
	if !slices.Contains(s.alive, name) {
		return
	}
	s.after(TickInterval.Seconds(), func() { s.tick(name) })
	members := s.members
	if s.splitAt > 0 && s.now > s.warm+s.splitAt {
		members = []string{name}
	}
	for _, m := range s.byName[name].Tick(s.clock(), members) {
		s.network.Send(name, m.To, func() {
			if err := s.byName[m.To].Receive(s.clock(), m); err != nil {
				panic(err)
			}
		})
	}
}

func (s *simulator) startClients() {
	end := s.warm + s.length
	light := func() { s.call(1+s.rand.IntN(s.lights), s.retries) }
	heavy := func() {
		if s.loadAt == nil || s.now < s.warm || s.rand.Float64() < s.loadAt(s.now-s.warm) {
			s.call(0, s.retries)
		}
	}

	for range s.queued {
		s.runUpstream(&job{work: s.work(s.rand, false)})
	}
	s.poisson(s.instant, 0, end, s.sendInstant)
	s.poisson(s.bypass, s.warm, end, func() { s.runUpstream(&job{work: s.work(s.rand, false)}) })

	if s.allEqual {
		s.poisson(0.5, 0, s.warm, light)
		s.poisson(s.load, s.warm, end, light)
		return
	}

	s.poisson(s.lightLoad, 0, end, light)
	s.poisson(s.heavyWarmLoad, 0, s.warm, heavy)
	if s.connections == 0 {
		s.poisson(s.load-s.lightLoad, s.warm, end, heavy)
	}

	var loop func(bool)
	loop = func(bool) {
		if s.now < end {
			s.send(0, loop)
		}
	}
	for range s.connections {
		s.after(s.warm+0.1*s.rand.Float64(), func() { loop(true) })
	}
}

func (s *simulator) poisson(load, from, to float64, do func()) {
	if load <= 0 {
		return
	}
	var next func()
	next = func() {
		if s.now < to {
			do()
			s.after(s.rand.ExpFloat64()/(load*s.capacity), next)
		}
	}
	s.after(from+s.rand.ExpFloat64()/(load*s.capacity), next)
}

func (s *simulator) call(caller, retries int) {
	s.send(caller, func(succeeded bool) {
		if !succeeded && retries > 0 && s.now < s.warm+s.length {
			s.call(caller, retries-1)
		}
	})
}

// send does for one request what package pipeline does. Caller 0 is the heavy one.
func (s *simulator) send(caller int, then func(succeeded bool)) {
	j := &job{isHeavy: caller == 0, sent: s.now, timeout: s.timeout, then: then}
	j.work = s.work(s.rand, j.isHeavy)
	j.Priority = s.lightPriority

	node := s.rand.IntN(len(s.alive))
	if s.sticky {
		node = caller % len(s.alive)
	}

	if j.isHeavy {
		j.timeout = cmp.Or(s.heavyTimeout, s.timeout)
		j.Priority = Normal
		caller = -s.rand.IntN(max(s.heavyNames, 1))
	}

	j.gate = &s.byName[s.alive[node]].Gate
	j.Caller = strconv.Itoa(caller)
	j.Class = uint8(caller)
	j.Timeout = 2 * time.Minute

	fails := s.errors > 0 && s.rand.Float64() < s.errors
	if s.now >= s.warm && !fails {
		s.sent++
		if j.work < j.timeout {
			s.sentWork += j.work
		}
		if !j.isHeavy {
			s.lightSent++
		}
	}

	decide := func(admitted bool) {
		switch {
		case !admitted:
			j.isReleased = true
			s.rejected++
			s.after(0.001, func() { then(false) })
		case fails:
			s.after(0.001, func() { s.finish(j, Inconclusive) })
		default:
			s.runUpstream(j)
		}
	}
	s.enter(j, decide)

	s.after(j.timeout+0.5*s.rand.Float64(), func() { // a node notices within half a second that a client has left
		if j.isReleased {
			return
		}
		j.isAbandoned = true
		if j.gate.Leave(s.clock(), &j.Request) {
			then(false)
		} else if j.caller == nil || !j.gate.KeepsAbandoned() {
			s.finish(j, Lost)
		}
	})
}

func (s *simulator) sendInstant() {
	gate := &s.byName[s.alive[s.rand.IntN(len(s.alive))]].Gate
	j := &job{Request: Request{Caller: "instant", Class: 100, Timeout: time.Minute}, gate: gate, then: func(bool) {}}
	s.enter(j, func(admitted bool) {
		if admitted {
			s.after(0.001, func() { s.finish(j, Answered) })
		}
	})
}

func (s *simulator) enter(j *job, decide func(admitted bool)) {
	if j.gate.Pass(s.clock(), &j.Request) {
		decide(true)
	} else {
		j.gate.Enqueue(s.clock(), &j.Request, decide)
	}
}

func (s *simulator) finish(j *job, outcome Outcome) {
	if j.isReleased || j.gate == nil {
		return
	}
	j.isReleased = true
	j.gate.Release(s.clock(), &j.Request, choose(j.isAbandoned, Lost, outcome))

	succeeded := outcome == Answered && s.now-j.sent <= j.timeout
	if succeeded && j.sent >= s.warm {
		if s.now < s.warm+s.length || s.isHealthy {
			s.usefulWork += j.work
		}
		if !j.isHeavy {
			s.lightSuccess++
		}
		s.succeeded++
	}
	j.then(succeeded)
}

// runUpstream brings the upstream up to date, and adds a request unless that is nil.
func (s *simulator) runUpstream(add *job) {
	speed := func() float64 {
		if s.speed == nil || len(s.active) == 0 {
			return 1
		}
		return s.speed(len(s.active), s.progressAt-s.warm)
	}

	s.progress += (s.now - s.progressAt) * speed()
	s.progressAt = s.now

	if add != nil {
		s.backlog = append(s.backlog, add)
	}
	for len(s.active) > 0 && s.active[0].at <= s.progress+1e-9 {
		s.after(0.0005, heap.Pop(&s.active).(event).do)
	}

	workers := s.workers
	if s.workersAt != nil {
		workers = s.workersAt(s.now - s.warm)
	}
	for len(s.backlog) > 0 && len(s.active) < workers {
		j := s.backlog[0]
		s.backlog = s.backlog[1:]
		if s.streams {
			s.after(0.2*math.Exp(0.3*s.rand.NormFloat64()), func() { s.finish(j, Answered) })
		}
		heap.Push(&s.active, event{s.progress + j.work, func() { s.finish(j, Answered) }})
	}

	s.plan++
	if len(s.active) > 0 {
		plan := s.plan
		s.after(min(0.05, (s.active[0].at-s.progress)/speed()), func() {
			if plan == s.plan {
				s.runUpstream(nil)
			}
		})
	}
}
