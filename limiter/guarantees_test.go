package limiter_test

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The tests in this file check what a cluster guarantees about its limits, using only the exported API. Several nodes
// share one Redis and run on the fake clock of a synctest bubble.

const size = 3 // nodes

// timeout is how long a check waits for Redis.
func timeout() time.Duration {
	return time.Duration(redisclient.DefaultConfig().TimeoutMS) * time.Millisecond
}

func even() []float64   { return []float64{1. / 3, 1. / 3, 1. / 3} }
func skewed() []float64 { return []float64{.8, .15, .05} }

// cluster is a set of nodes that know each other's mode, as they would through gossip.
type cluster struct {
	t        *testing.T
	redis    *limiter.FakeRedis
	nodes    []*node
	start    time.Time
	requests sync.WaitGroup
	arrivals []time.Time

	mu       sync.Mutex
	admitted []time.Time
	timedOut int // checks that waited for the whole timeout
	late     int // checks that took longer than the timeout
}

type node struct {
	limiter  atomic.Pointer[limiter.Limiter] // nil while the node is stopped
	link     *limiter.FakeRedis              // from this node to Redis
	isolated atomic.Bool                     // from its peers
	clock    *testutil.Clock
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	return newClusterOf(t, size)
}

func newClusterOf(t *testing.T, nodes int) *cluster {
	t.Helper()
	c := &cluster{t: t, redis: limiter.NewFakeRedis(t), start: time.Now()}
	for range nodes {
		c.nodes = append(c.nodes, &node{link: c.redis.Link(), clock: testutil.NewRunningClock()})
	}
	for i := range c.nodes {
		c.startNode(i)
		t.Cleanup(func() { c.stopNode(i) })
	}
	return c
}

// startNode starts node i, which must be stopped.
func (c *cluster) startNode(i int) {
	c.t.Helper()
	n := c.nodes[i]
	o := limiter.Options{
		Size: func() int { return c.peers(i, func(*limiter.Limiter) bool { return true }) + 1 },
		MembersWithoutRedis: func() int {
			return c.peers(i, func(peer *limiter.Limiter) bool { return peer.Mode() == limiter.ModeLocal })
		},
		Rand: rand.New(rand.NewPCG(uint64(i), 1)).Float64,
		Now:  n.clock.Now,
	}
	n.link.Use(&o)
	n.limiter.Store(limiter.New(o))
	synctest.Wait() // the connections are ready
}

// stopNode stops node i once it has responded to all requests.
func (c *cluster) stopNode(i int) {
	c.t.Helper()
	c.requests.Wait()
	c.nodes[i].limiter.Swap(nil).Close()
}

// peers counts the peers that node i sees and that meet a condition.
func (c *cluster) peers(i int, applies func(*limiter.Limiter) bool) int {
	n := 0
	for j, peer := range c.nodes {
		l := peer.limiter.Load()
		if j != i && l != nil && !peer.isolated.Load() && !c.nodes[i].isolated.Load() && applies(l) {
			n++
		}
	}
	return n
}

// load sends requests at a fixed rate for a given time. parts is their distribution over the nodes.
func (c *cluster) load(lasts time.Duration, perSecond int, parts []float64, b ...limiter.Bucket) {
	c.t.Helper()
	due := make([]float64, size)
	for range lasts / time.Millisecond {
		for i, share := range parts {
			for due[i] += float64(perSecond) * share / 1000; due[i] >= 1; due[i]-- {
				synctest.Wait() // otherwise the scheduler orders the requests and timeouts of one instant
				c.arrivals = append(c.arrivals, time.Now())
				c.requests.Go(func() { c.request(i, b) })
			}
		}
		time.Sleep(time.Millisecond)
	}
}

func (c *cluster) request(i int, b []limiter.Bucket) {
	start := time.Now()
	d := c.nodes[i].limiter.Load().Check(c.t.Context(), slices.Clone(b), nil)
	took := time.Since(start)
	if d.Waiter != nil && d.Waiter.Wait(c.t.Context()) != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if d.Allowed {
		c.admitted = append(c.admitted, time.Now())
	}
	if took >= timeout() {
		c.timedOut++
	}
	if took > timeout() {
		c.late++
	}
}

// since returns how many requests were admitted since a given time, excluding any that are still waiting.
func (c *cluster) since(from time.Time) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for _, at := range c.admitted {
		if !at.Before(from) {
			n++
		}
	}
	return n
}

// excess returns the largest number of requests above the rate in any interval since a given time.
func (c *cluster) excess(from time.Time, rate float64) float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	most := 0.
	excess := 0.
	last := from
	for _, at := range c.admitted {
		if at.Before(from) {
			continue
		}
		excess = max(excess-rate*at.Sub(last).Seconds(), 0) + 1
		most = max(most, excess)
		last = at
	}
	return most
}

// exact returns how many of the requests so far a single exact bucket would have admitted.
func (c *cluster) exact(l *limiter.Limit, cost int) (admitted int) {
	tokens := float64(l.Capacity)
	last := c.start
	for _, at := range c.arrivals {
		tokens = min(tokens+at.Sub(last).Seconds()*float64(l.Rate), float64(l.Capacity))
		last = at
		if tokens+1e-6 >= float64(cost) {
			tokens -= float64(cost)
			admitted++
		}
	}
	return admitted
}

// expectation is a number of admitted requests, with a tolerance.
type expectation struct {
	requests float64
	minRatio float64 // the lowest acceptable multiple of requests
	maxRatio float64 // the highest acceptable multiple of requests
}

// check compares a number of admitted requests with the expected one.
func (c *cluster) check(what string, got int, want expectation) {
	c.t.Helper()
	ratio := float64(got) / want.requests
	c.t.Logf("%s: admitted %d of %.0f: %.3f", what, got, want.requests, ratio)
	if ratio < want.minRatio || ratio > want.maxRatio {
		c.t.Errorf("%s: admitted %d of %.0f, which is %.3f, want %.3f to %.3f",
			what, got, want.requests, ratio, want.minRatio, want.maxRatio)
	}
	if c.late > 0 {
		c.t.Errorf("%s: %d checks took longer than the timeout", what, c.late)
	}
}

func limit(rate, burst int) *limiter.Limit {
	return &limiter.Limit{ID: "hot", Scope: limiter.ScopeGlobal, Rate: rate, Capacity: burst, Period: time.Second}
}

// The cluster admits the burst and the rate with few script calls, wherever the load arrives.
func TestClusterAdmitsLimit(t *testing.T) {
	t.Parallel()
	const seconds = 5

	type testCase struct {
		limit      *limiter.Limit
		perSecond  int       // requests that arrive
		parts      []float64 // their distribution over the nodes
		minRatio   float64   // see expectation
		maxScripts int       // per second
	}
	f := func(name string, tc testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				b := limiter.Bucket{Limit: tc.limit, Key: "192.0.2.1"}
				c.load(time.Second, tc.perSecond, tc.parts, b)
				before := c.redis.Scripts()
				c.load((seconds-1)*time.Second, tc.perSecond, tc.parts, b)
				c.requests.Wait()
				expected := float64(min(tc.limit.Capacity+tc.limit.Rate*seconds, tc.perSecond*seconds))
				c.check(name, c.since(c.start), expectation{requests: expected, minRatio: tc.minRatio, maxRatio: 1.001})

				most := float64(tc.limit.Capacity) * 1.001
				if got := c.excess(c.start, float64(tc.limit.Rate)); got > most {
					t.Errorf("in some period the cluster admits %.0f more than the rate, want at most %.0f", got, most)
				}
				if got := (c.redis.Scripts() - before) / (seconds - 1); got > tc.maxScripts {
					t.Errorf("%d scripts per second, want at most %d", got, tc.maxScripts)
				}
			})
		})
	}

	strict := limit(100, 100)
	strict.Strict = true
	address := limit(1000, 1000)
	address.Scope = limiter.ScopeIP

	f("even", testCase{limit: limit(1000, 1000), perSecond: 3000, parts: even(), minRatio: .985, maxScripts: 66})
	f("skewed", testCase{limit: limit(1000, 1000), perSecond: 3000, parts: skewed(), minRatio: .985, maxScripts: 66})
	f("below the limit", testCase{
		limit:      limit(1000, 1000),
		perSecond:  950,
		parts:      skewed(),
		minRatio:   .985,
		maxScripts: 66,
	})
	f("small burst", testCase{
		limit:      limit(1000, 100),
		perSecond:  3000,
		parts:      skewed(),
		minRatio:   .985,
		maxScripts: 200,
	})
	f("one address", testCase{limit: address, perSecond: 3000, parts: even(), minRatio: .985, maxScripts: 80})
	f("strict", testCase{limit: strict, perSecond: 300, parts: skewed(), minRatio: .99, maxScripts: 300})
	f("low rate", testCase{limit: limit(10, 10), perSecond: 200, parts: even(), minRatio: .98, maxScripts: 45})
}

// With a small burst the cluster admits what one exact bucket would.
func TestClusterAdmitsSmallBurst(t *testing.T) {
	t.Parallel()

	type testCase struct {
		limit     *limiter.Limit
		cost      int
		perSecond int // requests that arrive
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.cost), func(t *testing.T) {
			t.Helper()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(2*time.Second, tc.perSecond, even(), limiter.Bucket{Limit: tc.limit, Cost: tc.cost})
				c.requests.Wait()
				c.check("small burst", c.since(c.start), expectation{
					requests: float64(c.exact(tc.limit, tc.cost)),
					minRatio: .95,
					maxRatio: 1.01,
				})
			})
		})
	}

	f(testCase{limit: limit(50, 1), cost: 1, perSecond: 150})
	f(testCase{limit: limit(1000, 10), cost: 9, perSecond: 3000})
}

const (
	rate   = 200
	burst  = 200
	demand = 600 // requests per second
)

func hot() limiter.Bucket { return limiter.Bucket{Limit: limit(rate, burst)} }

// Without Redis each node enforces its share of the limit. Neither the outage nor its end gives the
// clients a second burst, and all nodes return to Redis.
func TestClusterAdmitsLimitWithoutRedis(t *testing.T) {
	t.Parallel()

	type testCase struct {
		parts       []float64 // the distribution of the requests over the nodes
		minRatio    float64   // during the outage, see expectation
		burstsAtEnd float64   // the most bursts above the rate when Redis returns
	}
	f := func(name string, tc testCase, begin func(*cluster) (end func())) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(2*time.Second, demand, tc.parts, hot())
				down := time.Now()
				end := begin(c)
				c.load(5*time.Second, demand, tc.parts, hot())
				c.check(name, c.since(down), expectation{requests: 5 * rate, minRatio: tc.minRatio, maxRatio: 1.02})
				if got := c.excess(down, rate); got > .1*burst {
					t.Errorf("the outage admits %.0f more than the rate, want at most a tenth of the burst", got)
				}
				c.expectMode(limiter.ModeLocal)
				end()
				up := time.Now()
				c.load(8*time.Second, demand, tc.parts, hot())
				c.requests.Wait()
				c.expectMode(limiter.ModeRedis)
				if got := c.excess(up, rate); got > tc.burstsAtEnd*burst {
					t.Errorf("the return of Redis admits %.0f more than the rate, want at most %.1f bursts",
						got, tc.burstsAtEnd)
				}
			})
		})
	}

	kill := func(c *cluster) func() { c.redis.Kill(); return c.redis.Start }
	f("killed", testCase{parts: even(), minRatio: .95, burstsAtEnd: .4}, kill)
	f("killed, skewed load", testCase{ // the bucket holds what some nodes did not use
		parts:       skewed(),
		minRatio:    .75,
		burstsAtEnd: 1,
	}, kill)
	f("stopped", testCase{parts: even(), minRatio: .95, burstsAtEnd: .4}, func(c *cluster) func() {
		resumed := make(chan struct{})
		c.faults(func(b []byte) ([]byte, bool) { <-resumed; return b, true }, nil)
		return func() {
			c.faults(nil, nil)
			close(resumed) // Redis now runs the scripts that it received meanwhile
		}
	})
	f("slow", testCase{parts: even(), minRatio: .95, burstsAtEnd: .4}, func(c *cluster) func() {
		c.faults(nil, func(b []byte) ([]byte, bool) { time.Sleep(5 * timeout()); return b, true })
		return func() { c.faults(nil, nil) }
	})
	f("out of memory", testCase{parts: even(), minRatio: .95, burstsAtEnd: .4}, func(c *cluster) func() {
		c.redis.SetError("OOM command not allowed when used memory > 'maxmemory'.")
		return func() { c.redis.SetError("") }
	})
}

// When Redis hangs, few requests wait for it. The nodes use the tokens refilled during that wait, but none twice.
func TestClusterAdmitsLimitWhenRedisBeginsToHang(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		const rate, demand = 1000, 3000
		c := newCluster(t)
		b := limiter.Bucket{Limit: limit(rate, rate)}
		c.load(2*time.Second, demand, even(), b)
		down := time.Now()
		c.faults(fakeredis.Lose, nil)
		c.load(500*time.Millisecond, demand, even(), b)
		c.requests.Wait()
		c.expectMode(limiter.ModeLocal)
		if got, most := c.excess(down, rate), 1.1*rate*timeout().Seconds(); got > most {
			t.Errorf("the outage admits %.0f more than the rate, want at most %.0f", got, most)
		}
		if most := int(1.5 * demand * timeout().Seconds()); c.timedOut > most {
			t.Errorf("%d requests waited for the whole timeout, want at most %d", c.timedOut, most)
		}
	})
}

// Redis replies after a short stall. Exact limits wait for that, even if another request has just timed out.
func TestExactLimitsWaitForSilentRedis(t *testing.T) {
	t.Parallel()
	f := func(name string, change func(*limiter.Limit), want limiter.Source) {
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				c := newClusterOf(t, 1)
				own := limit(rate, burst)
				own.ID = "own"
				change(own)
				time.AfterFunc(timeout()*3/2, c.nodes[0].link.HoldReplies())
				for range 2 { // the first one times out, and the second one still waits
					c.requests.Go(func() { c.request(0, []limiter.Bucket{hot()}) })
					time.Sleep(timeout() * 3 / 5)
				}

				d := c.nodes[0].limiter.Load().Check(t.Context(), []limiter.Bucket{{Limit: own}}, nil)
				if d.Source != want || !d.Allowed {
					t.Errorf("got %+v, want an admission by %s", d, want)
				}
			})
		})
	}
	f("ordinary", func(*limiter.Limit) {}, limiter.SourceLocal)
	f("strict", func(l *limiter.Limit) { l.Strict = true }, limiter.SourceRedis)
	f("low rate", func(l *limiter.Limit) { l.Period = time.Hour }, limiter.SourceRedis)
	f("open", func(l *limiter.Limit) { l.OnRedisDown = limiter.DownOpen }, limiter.SourceRedis)
	f("closed", func(l *limiter.Limit) { l.OnRedisDown = limiter.DownClosed }, limiter.SourceRedis)
}

// During a short stall, a client uses half of its burst on one of three nodes. That is more than the share of this
// node.
func TestShortStallRejectsNoClientBelowItsLimit(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		c := newClusterOf(t, 3)
		own := limit(1000, 90)
		own.ID = "own"
		time.Sleep(2 * time.Second) // the first node learns of the others
		time.AfterFunc(timeout()*3/2, c.nodes[0].link.HoldReplies())
		for range 2 { // the first one times out, and the second one still waits
			c.requests.Go(func() { c.request(0, []limiter.Bucket{hot()}) })
			time.Sleep(timeout() * 3 / 5)
		}
		for i := range 45 {
			if d := c.nodes[0].limiter.Load().Check(t.Context(), []limiter.Bucket{{Limit: own}}, nil); !d.Allowed {
				t.Errorf("request %d: got %+v, want an admission", i+1, d)
			}
		}
	})
}

// With queueing, the cluster admits the rate before, during and after a Redis outage.
func TestClusterAdmitsLimitWithQueue(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		c := newCluster(t)
		l := limit(rate, rate/10)
		l.Wait = time.Second

		type phase struct {
			lasts    time.Duration
			minRatio float64 // of the admitted requests to the rate
			maxRatio float64
		}
		expectRate := func(p phase) {
			from := time.Now()
			c.load(p.lasts, demand, even(), limiter.Bucket{Limit: l})
			got := float64(c.since(from)) / (rate * p.lasts.Seconds())
			if got < p.minRatio || got > p.maxRatio {
				t.Errorf("admitted %.3f of the rate, want %.2f to %.2f", got, p.minRatio, p.maxRatio)
			}
		}

		expectRate(phase{lasts: time.Second, minRatio: 1, maxRatio: 1.11}) // and the burst
		expectRate(phase{lasts: 3 * time.Second, minRatio: .985, maxRatio: 1.001})
		c.redis.Kill()
		expectRate(phase{lasts: 5 * time.Second, minRatio: .95, maxRatio: 1.05})
		c.redis.Start()
		expectRate(phase{lasts: 6 * time.Second, minRatio: .95, maxRatio: 1.05})
		expectRate(phase{lasts: 2 * time.Second, minRatio: .985, maxRatio: 1.001})
		c.requests.Wait()
	})
}

// faults applies faults to the links of all nodes.
func (c *cluster) faults(requests, replies fakeredis.Fault) {
	for _, n := range c.nodes {
		n.link.Requests(requests)
		n.link.Replies(replies)
	}
}

func (c *cluster) expectMode(mode string) {
	c.t.Helper()
	for i, n := range c.nodes {
		if got := n.limiter.Load().Mode(); got != mode {
			c.t.Errorf("node %d has mode %s, want %s", i, got, mode)
		}
	}
}

// If Redis responds to some calls too late, limits are less exact, but no check fails or takes longer.
func TestClusterAdmitsLimitWithUnreliableRedis(t *testing.T) {
	t.Parallel()
	f := func(name string, share float64, fault fakeredis.Fault) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(time.Second, demand, even(), hot())
				random := rand.New(rand.NewPCG(1, 2))
				mu := sync.Mutex{}
				c.faults(nil, func(b []byte) ([]byte, bool) {
					mu.Lock()
					strikes := random.Float64() < share
					mu.Unlock()
					if strikes {
						return fault(b)
					}
					return b, true
				})
				c.load(4*time.Second, demand, even(), hot())
				c.requests.Wait()
				c.check(name, c.since(c.start), expectation{requests: burst + 5*rate, minRatio: .8, maxRatio: 1.1})
			})
		})
	}
	late := func(b []byte) ([]byte, bool) { time.Sleep(20 * time.Millisecond); return b, true }
	f("5 percent late", .05, late)
	f("20 percent late", .2, late)
	f("45 percent late", .45, late)
	f("half of the replies break off", .5, func(b []byte) ([]byte, bool) { return b[:len(b)/2], false })
}

// If a reply is lost, Redis counts leased tokens that no node has. They must not add up until the bucket seems to be
// empty.
func TestClusterAdmitsLimitAfterManyLostReplies(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		c := newCluster(t)
		var replies atomic.Int64
		c.faults(nil, func(b []byte) ([]byte, bool) {
			if replies.Add(1)%15 == 0 {
				time.Sleep(20 * time.Millisecond)
			}
			return b, true
		})
		for range 8 {
			from := time.Now()
			c.load(5*time.Second, demand, even(), hot())
			c.check("5 seconds", c.since(from), expectation{requests: 5 * rate, minRatio: .85, maxRatio: 1.25})
		}
		c.requests.Wait()
	})
}

// Nodes that start during an outage enforce their part of the limit at once. Each restart gives the
// clients a new share of the burst.
func TestClusterAdmitsLimitWhenNodesRestartDuringOutage(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		c := newCluster(t)
		restart := func(i int) {
			c.stopNode(i)
			c.startNode(i)
		}
		c.redis.Kill()
		for i := range size {
			restart(i)
		}
		c.load(2*time.Second, demand, even(), hot())
		c.check("start", c.since(c.start), expectation{requests: burst + 2*rate, minRatio: .95, maxRatio: 1.02})
		restarted := time.Now()
		for i := range size {
			restart(i)
			c.load(2*time.Second, demand, even(), hot())
		}
		c.requests.Wait()
		c.check("restarts", c.since(restarted), expectation{requests: burst + 6*rate, minRatio: .8, maxRatio: 1.02})
	})
}

// Nodes refund their leases when they leave. Leaving and joining do not change what the cluster admits.
func TestClusterAdmitsLimitWhenNodesRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.load(2*time.Second, demand, even(), hot())
		for i := range c.nodes {
			c.stopNode(i)
			others := []float64{.5, .5, .5}
			others[i] = 0
			c.load(time.Second, demand, others, hot())
			c.startNode(i)
			c.load(time.Second, demand, even(), hot())
		}
		c.requests.Wait()
		c.check("restarts", c.since(c.start), expectation{requests: burst + 8*rate, minRatio: .95, maxRatio: 1.02})
		c.expectMode(limiter.ModeRedis)
	})
}

// If Redis loses the buckets or its clock steps, the nodes restore them, so clients do not get another burst.
func TestClusterAdmitsLimitWhenRedisLosesBuckets(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(*cluster)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(2*time.Second, demand, even(), hot())
				fault(c)
				c.load(3*time.Second, demand, even(), hot())
				c.requests.Wait()
				c.check(name, c.since(c.start), expectation{requests: burst + 5*rate, minRatio: .95, maxRatio: 1.03})
				c.expectMode(limiter.ModeRedis)
			})
		})
	}
	f("flush", func(c *cluster) { c.redis.FlushAll() })
	f("eviction", func(c *cluster) {
		for _, key := range c.redis.Keys() {
			c.redis.Del(key)
		}
	})
	f("clock an hour ahead", func(c *cluster) { c.redis.StepClock(time.Hour) })
	f("clock an hour behind", func(c *cluster) { c.redis.StepClock(-time.Hour) })
}

// The clock of a node has no influence on the limit.
func TestClusterAdmitsLimitWhenClockOfNodeSteps(t *testing.T) {
	t.Parallel()
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		t.Run(step.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(2*time.Second, demand, even(), hot())
				c.nodes[0].clock.Advance(step)
				c.load(3*time.Second, demand, even(), hot())
				c.requests.Wait()
				c.check(step.String(), c.since(c.start), expectation{
					requests: burst + 5*rate,
					minRatio: .95,
					maxRatio: 1.02,
				})
			})
		})
	}
}

// A node without Redis enforces its share of the limit, and the others subtract that share. They find out after five
// timeouts; until then, the share is admitted on top of the limit. If the node is also isolated from its peers, they
// never find out, and the excess continues.
func TestClusterAdmitsLimitWhenNodeIsIsolated(t *testing.T) {
	t.Parallel()

	type testCase struct {
		fromRedis bool
		fromPeers bool
		maxRatio  float64 // during the isolation, see expectation
	}
	f := func(name string, tc testCase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				c := newCluster(t)
				c.load(2*time.Second, demand, even(), hot())

				isolated := c.nodes[size-1]
				begin := time.Now()
				isolated.isolated.Store(tc.fromPeers)
				if tc.fromRedis {
					isolated.link.Requests(fakeredis.Lose)
				}
				c.load(5*time.Second, demand, even(), hot())
				c.check(name, c.since(begin), expectation{requests: 5 * rate, minRatio: .95, maxRatio: tc.maxRatio})
				unnoticed := 5 * timeout().Seconds() * rate / size
				if got := c.excess(begin, rate); !tc.fromPeers && got > .1*burst+unnoticed {
					t.Errorf("the cluster admits %.0f more than the rate, want at most a tenth of the burst and %.0f",
						got, unnoticed)
				}
				healed := time.Now()
				isolated.isolated.Store(false)
				isolated.link.Requests(nil)
				c.load(8*time.Second, demand, even(), hot())
				c.requests.Wait()
				c.check(name+", then healed", c.since(healed), expectation{
					requests: 8 * rate,
					minRatio: .95,
					maxRatio: 1.02,
				})
				c.expectMode(limiter.ModeRedis)
			})
		})
	}

	f("from Redis", testCase{fromRedis: true, maxRatio: 1.03})
	f("from its peers", testCase{fromPeers: true, maxRatio: 1.02})
	f("from both", testCase{fromRedis: true, fromPeers: true, maxRatio: 1 + 1./size + .02})
}

// Each client has its own bucket, and none gets more than its limit.
func TestClusterLimitsEachClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		l := &limiter.Limit{ID: "client", Scope: limiter.ScopeIP, Rate: 10, Capacity: 10, Period: time.Second}
		const seconds, clients = 3, 6
		admitted := make([]int, clients)
		for range seconds * 30 { // 30 requests per second and client
			for client := range clients {
				b := []limiter.Bucket{{Limit: l, Key: string(rune('a' + client))}}
				if c.nodes[client%size].limiter.Load().Check(t.Context(), b, nil).Allowed {
					admitted[client]++
				}
			}
			time.Sleep(time.Second / 30)
		}
		for client, got := range admitted {
			if most := l.Capacity + seconds*l.Rate; got > most || got < most-2 {
				t.Errorf("client %d: admitted %d, want %d", client, got, most)
			}
		}
	})
}
