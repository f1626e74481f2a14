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

	warmUp    time.Duration // 0: defaultWarmUp, so a millisecond stands for none
	length    time.Duration // 0: a minute
	countFrom time.Duration // the result leaves out earlier requests
}

// setting changes the route.
type setting func(*proxy.UpstreamConfig)

// traffic is a group of clients that send requests at random times. The first request is sent at from.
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
	from, to    time.Duration // a to of a millisecond ends the traffic with the warm-up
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

// percent returns the percentage of requests to which something applies.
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
	byTime := slices.Clone(r.outcomes)
	slices.SortFunc(byTime, func(a, b outcome) int { return cmp.Compare(a.took, b.took) })
	return byTime[len(byTime)*99/100].took
}

func (r result) String() string {
	return fmt.Sprintf("served %.1f %%, waited %.1f %%, load %.1f, at the backup %.1f, p99 %v, "+
		"at the first backend %.1f %%, named as slow %.1f %%",
		r.served(), r.waited(), r.load(), r.backupLoad(), r.p99().Round(time.Millisecond), r.firstShare(), r.named())
}

// check is a requirement for the result of a row.
type check func(t *testing.T, r row, got result)

// servedAtLeast requires a 200 for this percentage of the users' requests.
func servedAtLeast(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.served() < percent {
			t.Errorf("%.1f %% of the requests are served, want at least %g", got.served(), percent)
		}
	}
}

// loadAtMost limits how many attempts reach a backend for 100 requests. Retries raise that, and open breakers lower it.
func loadAtMost(attempts float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.load() > attempts {
			t.Errorf("got %.1f attempts for 100 requests, want at most %g", got.load(), attempts)
		}
	}
}

// waitedAtMost limits the percentage of requests that wait for a timeout, instead of being served or rejected at once.
func waitedAtMost(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.waited() > percent {
			t.Errorf("%.1f %% of the requests wait for a timeout, want at most %g", got.waited(), percent)
		}
	}
}

// p99AtMost limits the time that 99 % of the requests take.
func p99AtMost(limit time.Duration) check {
	return func(t *testing.T, _ row, got result) {
		if got.p99() > limit {
			t.Errorf("got a p99 of %v, want at most %v", got.p99(), limit)
		}
	}
}

// firstShareBetween bounds the percentage of requests that go to the first backend, which usually has the fault.
func firstShareBetween(low, high float64) check {
	return func(t *testing.T, _ row, got result) {
		if share := got.firstShare(); share < low || share > high {
			t.Errorf("the first backend gets %.1f %% of the requests, want %g to %g", share, low, high)
		}
	}
}

// eachShareAtLeast requires that each primary gets this percentage of the requests.
func eachShareAtLeast(percent float64) check {
	return func(t *testing.T, r row, got result) {
		for backend := range max(r.primaries, 1) {
			if share := got.share(backend); share < percent {
				t.Errorf("backend %d gets %.1f %% of the requests, want at least %g", backend, share, percent)
			}
		}
	}
}

// rejectedBetween bounds the percentage of requests that open breakers reject.
func rejectedBetween(low, high float64) check {
	return func(t *testing.T, _ row, got result) {
		rejected := got.percent(func(o outcome) bool { return o.isRejected })
		if rejected < low || rejected > high {
			t.Errorf("the breakers reject %.1f %% of the requests, want %g to %g", rejected, low, high)
		}
	}
}

// namedSlowAtLeast requires that the status names a slow backend at the end of this percentage of the requests.
func namedSlowAtLeast(percent float64) check {
	return func(t *testing.T, _ row, got result) {
		if got.named() < percent {
			t.Errorf("the status names a slow backend %.1f %% of the time, want at least %g", got.named(), percent)
		}
	}
}

// noneNamedSlow requires that the status never names a slow backend.
func noneNamedSlow(t *testing.T, _ row, got result) {
	if got.named() > 0 {
		t.Errorf("the status names a slow backend %.1f %% of the time, want never", got.named())
	}
}

// breakersStayClosed requires that no breaker of any node ever changes its state.
func breakersStayClosed(t *testing.T, _ row, got result) {
	if got.hasBreakerChanged {
		t.Error("want all breakers to stay closed")
	}
}

// staysOnPrimary requires that no request of a user reaches the backup.
func staysOnPrimary(t *testing.T, _ row, got result) {
	if got.backupLoad() > 0 {
		t.Errorf("%.1f attempts for 100 requests reach the backup, want none", got.backupLoad())
	}
}

// servedAsWithoutBreaker runs the row again with breaker: off, and requires that the breaker serves as many requests.
// It may lose those that arrive within tolerance.
func servedAsWithoutBreaker(tolerance time.Duration) check {
	return func(t *testing.T, r row, got result) {
		r.route = append(slices.Clone(r.route), func(c *proxy.UpstreamConfig) { c.Breaker.IsOff = true })
		want := r.measure(t)

		counted := cmp.Or(r.length, time.Minute) - r.countFrom
		toleratedPercent := 100 * tolerance.Seconds() / counted.Seconds()
		if got.served() < want.served()-toleratedPercent {
			t.Errorf("want as many requests to be served as with breaker: off, which has %s", want)
		}
	}
}
