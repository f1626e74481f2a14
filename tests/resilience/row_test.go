package resilience

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	second        = time.Second
	defaultWarmUp = 10 * second
)

// row is a scenario of [TestBreakerWithACrowd]. First, only the users send requests, for warmUp. All other times are
// measured from the end of that, and an end of 0 means the end of the row.
type row struct {
	primaries int // 0: one
	hasBackup bool
	capacity  capacity
	handshake time.Duration
	idleNodes int
	route     []setting // by default, timeout_ms is 3000 and there are no retries

	users  traffic   // the result describes their requests
	surge  traffic   // further users, unless it has no rate
	others []traffic // they are not counted
	faults []fault

	warmUp    time.Duration // 0: defaultWarmUp
	length    time.Duration // 0: a minute
	countFrom time.Duration
}

// setting changes the route.
type setting func(*proxy.UpstreamConfig)

// traffic is a group of clients that send requests at random times.
type traffic struct {
	rate        float64 // requests per second; 0: 30
	burst       int     // how many requests arrive together; 0: one
	addresses   int     // 0: 5,000
	isOneURL    bool
	postShare   float64
	reply       reply         // 0: a 200 after about 40 ms
	longShare   float64       // of the requests take a hundred times as long
	brokenShare float64       // of the requests go to one URL that responds with 502
	patience    time.Duration // see request
	nodes       []int         // see request
	from, to    time.Duration
}

// result describes the requests of the users.
type result struct {
	outcomes          []outcome
	hasBreakerChanged bool
}

// measure runs the row with several seeds, and returns all outcomes together.
func (r row) measure(t *testing.T) (got result) {
	r.warmUp = cmp.Or(r.warmUp, defaultWarmUp)
	r.length = cmp.Or(r.length, time.Minute)

	for seed := range testutil.Size[uint64](1, 5) {
		s, isCounted := r.plan(seed)
		outcomes, final := s.run(t)
		got.hasBreakerChanged = got.hasBreakerChanged || final.hasBreakerChanged
		for i, outcome := range outcomes {
			if isCounted(s.requests[i]) {
				got.outcomes = append(got.outcomes, outcome)
			}
		}
	}

	if len(got.outcomes) == 0 {
		t.Fatal("the users have sent no requests")
	}
	return got
}

// plan returns the scenario for one seed, and a function that selects the requests for the result.
func (r row) plan(seed uint64) (s scenario, isCounted func(request) bool) {
	s = scenario{
		seed:      seed,
		route:     newRoute(cmp.Or(r.primaries, 1), r.hasBackup),
		capacity:  r.capacity,
		handshake: r.handshake,
		idleNodes: r.idleNodes,
	}
	s.route.TimeoutMS = 3000
	for _, change := range r.route {
		change(&s.route)
	}

	for _, f := range r.faults {
		f.from += r.warmUp
		f.to = r.warmUp + cmp.Or(f.to, r.length)
		s.faults = append(s.faults, f)
	}

	const userGroup = 0
	random := rand.New(rand.NewPCG(seed, 0))
	add := func(group int, clients traffic) {
		clients.from += r.warmUp
		clients.to = r.warmUp + cmp.Or(clients.to, r.length)
		s.requests = append(s.requests, clients.draw(random, group)...)
	}

	r.users.from = -r.warmUp
	add(userGroup, r.users)
	if r.surge.rate > 0 {
		add(userGroup, r.surge)
	}
	for i, others := range r.others {
		add(userGroup+1+i, others)
	}
	slices.SortStableFunc(s.requests, func(a, b request) int { return cmp.Compare(a.at, b.at) })

	return s, func(req request) bool {
		return req.client.As4()[1] == userGroup && req.at >= r.warmUp+r.countFrom
	}
}

// draw returns the requests of a group of clients.
func (c traffic) draw(random *rand.Rand, group int) (requests []request) {
	burst := cmp.Or(c.burst, 1)
	burstsPerSecond := cmp.Or(c.rate, 30) / float64(burst)

	for at := c.from; at < c.to; at += poissonGap(random, burstsPerSecond) {
		for i := range burst {
			r := request{
				at:       at + time.Duration(i)*time.Microsecond,
				client:   clientAddress(group, random.IntN(cmp.Or(c.addresses, 5000))),
				method:   "GET",
				path:     fmt.Sprintf("/%d/%d", group, len(requests)),
				reply:    cmp.Or(c.reply, drawUsualReply(random)),
				patience: c.patience,
				nodes:    c.nodes,
			}
			if c.isOneURL {
				r.path = fmt.Sprintf("/%d", group)
			}
			if random.Float64() < c.postShare {
				r.method = "POST"
			}
			if c.longShare > 0 && random.Float64() < c.longShare {
				r.reply.takes *= 100
			}
			if c.brokenShare > 0 && random.Float64() < c.brokenShare {
				r.path = "/broken"
				r.reply = errorReply(502)
			}
			requests = append(requests, r)
		}
	}
	return requests
}

// drawUsualReply returns a success whose time has a log-normal distribution with a mean of 40 ms.
func drawUsualReply(random *rand.Rand) reply {
	const sigma = 0.3
	factor := math.Exp(sigma*random.NormFloat64() - sigma*sigma/2)
	return reply{status: 200, takes: time.Duration(factor * float64(40*time.Millisecond))}
}

// per100 returns the sum of a value for 100 requests.
func (r result) per100(value func(outcome) int) float64 {
	sum := 0
	for _, o := range r.outcomes {
		sum += value(o)
	}
	return 100 * float64(sum) / float64(len(r.outcomes))
}

func (r result) percent(applies func(outcome) bool) float64 {
	return r.per100(func(o outcome) int {
		if applies(o) {
			return 1
		}
		return 0
	})
}

func (r result) served() float64 { return r.percent(func(o outcome) bool { return o.isServed }) }

// waited is the percentage of requests that took as long as a timeout, of which the shortest is 2 s for connecting.
func (r result) waited() float64 {
	return r.percent(func(o outcome) bool { return o.took >= 2*second })
}

// load is the number of attempts that reach a backend, for 100 requests.
func (r result) load() float64 { return r.per100(func(o outcome) int { return o.attempts }) }

func (r result) backupLoad() float64 {
	return r.per100(func(o outcome) int { return o.backupAttempts })
}

// share is the percentage of requests that a backend gets.
func (r result) share(backend int) float64 {
	address := addressOf(backend)
	return r.percent(func(o outcome) bool { return o.backend == address })
}

func (r result) firstShare() float64 { return r.share(0) }

// named is the percentage of requests at whose end the status names a slow backend.
func (r result) named() float64 { return r.percent(func(o outcome) bool { return o.sawSlow }) }

func (r result) p99() time.Duration {
	byTime := slices.SortedFunc(slices.Values(r.outcomes), func(a, b outcome) int { return cmp.Compare(a.took, b.took) })
	return byTime[len(byTime)*99/100].took
}

func (r result) String() string {
	return fmt.Sprintf("served %.1f %%, waited %.1f %%, load %.1f, at the backup %.1f, p99 %v, "+
		"at the first backend %.1f %%, named as slow %.1f %%",
		r.served(), r.waited(), r.load(), r.backupLoad(), r.p99().Round(time.Millisecond), r.firstShare(), r.named())
}

// check is a requirement for the result of a row.
type check func(t *testing.T, r row, got result)

func servedAtLeast(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.served() < percent {
			t.Errorf("want at least %g %% of the requests to be served", percent)
		}
	}
}

func loadAtMost(attempts float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.load() > attempts {
			t.Errorf("want at most %g attempts for 100 requests", attempts)
		}
	}
}

func waitedAtMost(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.waited() > percent {
			t.Errorf("want at most %g %% of the requests to wait for a timeout", percent)
		}
	}
}

func p99AtMost(limit time.Duration) check {
	return func(t *testing.T, _ row, got result) {
		if got.p99() > limit {
			t.Errorf("want a p99 of at most %v", limit)
		}
	}
}

func firstShareBetween(low, high float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.firstShare() < low || got.firstShare() > high {
			t.Errorf("want the first backend to get %g to %g %% of the requests", low, high)
		}
	}
}

func eachShareAtLeast(percent float64) check {
	return func(t *testing.T, r row, got result) {
		for backend := range r.primaries {
			if got.share(backend) < percent {
				t.Errorf("backend %d gets %.1f %% of the requests, want at least %g", backend, got.share(backend), percent)
			}
		}
	}
}

func refusedBetween(low, high float64) check {
	return func(t *testing.T, _ row, got result) {
		refused := got.percent(func(o outcome) bool { return o.isRefused })
		if refused < low || refused > high {
			t.Errorf("the breakers refuse %.1f %% of the requests, want %g to %g", refused, low, high)
		}
	}
}

func namedAtLeast(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.named() < percent {
			t.Errorf("want the status to name a slow backend for at least %g %% of the time", percent)
		}
	}
}

func isNotNamed(t *testing.T, _ row, got result) {
	if got.named() > 0 {
		t.Error("want the status to name no slow backend")
	}
}

func breakersStayClosed(t *testing.T, _ row, got result) {
	if got.hasBreakerChanged {
		t.Error("want all breakers to stay closed")
	}
}

func staysOnPrimary(t *testing.T, _ row, got result) {
	if got.backupLoad() > 0 {
		t.Error("want no request to reach the backup")
	}
}

// servedAsWithoutBreaker allows the breaker to lose the requests that arrive in the given time.
func servedAsWithoutBreaker(tolerance time.Duration) check {
	return func(t *testing.T, r row, got result) {
		r.route = append(slices.Clone(r.route), func(c *proxy.UpstreamConfig) { c.Breaker.IsOff = true })
		want := r.measure(t)

		counted := cmp.Or(r.length, time.Minute) - r.countFrom
		if got.served() < want.served()-100*tolerance.Seconds()/counted.Seconds() {
			t.Errorf("want as many requests to be served as with breaker: off, which has %s", want)
		}
	}
}
