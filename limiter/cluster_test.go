package limiter_test

import (
	"cmp"
	"math/rand/v2"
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

// This file simulates a cluster for the tests that use only the exported API. Several nodes share one Redis and run on
// the fake clock of a synctest bubble.

// size is the number of nodes in most tests.
const size = 3

// timeout is how long a check waits for Redis, which is 50 ms.
func timeout() time.Duration {
	return time.Duration(redisclient.DefaultConfig().TimeoutMS) * time.Millisecond
}

// perSecond returns a limit that refills Rate tokens a second, up to the burst of Capacity. Unless they are set, its ID
// is "hot" and it is global.
func perSecond(limit limiter.Limit) *limiter.Limit {
	limit.ID = cmp.Or(limit.ID, "hot")
	limit.Scope = cmp.Or(limit.Scope, limiter.ScopeGlobal)
	limit.Period = time.Second
	return &limit
}

// cluster is a set of nodes that know each other's mode, as they would through gossip.
type cluster struct {
	t        *testing.T
	redis    *limiter.FakeRedis
	nodes    []*node
	start    time.Time
	requests sync.WaitGroup // in progress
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

// sendRequest checks one request, which the cluster does not record.
func (n *node) sendRequest(t *testing.T, bucket limiter.Bucket) limiter.Decision {
	return n.limiter.Load().Check(t.Context(), []limiter.Bucket{bucket}, nil)
}

// startCluster starts a Redis and the given number of nodes, which run until the test ends. Most tests pass [size],
// which is 3.
func startCluster(t *testing.T, nodes int) *cluster {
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
	node := c.nodes[i]
	node.limiter.Store(limiter.New(limiter.Options{
		Redis: node.link.NewClient(),
		Size:  func() int { return 1 + c.countPeers(i, func(*limiter.Limiter) bool { return true }) },
		MembersWithoutRedis: func() int {
			return c.countPeers(i, func(peer *limiter.Limiter) bool { return peer.Mode() == limiter.ModeLocal })
		},
		Rand: rand.New(rand.NewPCG(uint64(i), 1)).Float64,
		Now:  node.clock.Now,
	}))
	synctest.Wait() // the connections are ready
}

// stopNode stops node i once the cluster has responded to all requests.
func (c *cluster) stopNode(i int) {
	c.t.Helper()
	c.requests.Wait()
	c.nodes[i].limiter.Swap(nil).Close()
}

// countPeers counts the peers that node i sees and that meet a condition.
func (c *cluster) countPeers(i int, applies func(*limiter.Limiter) bool) (count int) {
	for j, peer := range c.nodes {
		running := peer.limiter.Load()
		isVisible := j != i && running != nil && !peer.isolated.Load() && !c.nodes[i].isolated.Load()
		if isVisible && applies(running) {
			count++
		}
	}
	return count
}

// faults is what happens to the traffic between the nodes and Redis. With the zero value, nothing does.
type faults struct{ requests, replies fakeredis.Fault }

// setFaults applies faults to the links of all nodes.
func (c *cluster) setFaults(f faults) {
	for _, node := range c.nodes {
		node.link.Requests(f.requests)
		node.link.Replies(f.replies)
	}
}

// load is a steady stream of requests for one bucket.
type load struct {
	bucket    limiter.Bucket
	perSecond int
	spread    []float64 // the part of the requests that each of three nodes gets; a third by default
}

// skewed returns a spread with which the three nodes get 80, 15 and 5 % of the requests.
func skewed() []float64 { return []float64{.8, .15, .05} }

// send sends a load for the given time. The last requests may still be in progress when it returns.
func (c *cluster) send(requests load, lasts time.Duration) {
	c.t.Helper()
	spread := requests.spread
	if spread == nil {
		spread = []float64{1. / 3, 1. / 3, 1. / 3}
	}

	due := make([]float64, size)
	for range lasts / time.Millisecond {
		for i, part := range spread {
			for due[i] += float64(requests.perSecond) * part / 1000; due[i] >= 1; due[i]-- {
				synctest.Wait() // otherwise the scheduler orders the requests and timeouts of one instant
				c.arrivals = append(c.arrivals, time.Now())
				c.requests.Go(func() { c.serve(c.nodes[i], requests.bucket) })
			}
		}
		time.Sleep(time.Millisecond)
	}
}

// serve checks a request, waits in the queue if it must, and records the result.
func (c *cluster) serve(node *node, bucket limiter.Bucket) {
	start := time.Now()
	decision := node.sendRequest(c.t, bucket)
	took := time.Since(start)
	if decision.Waiter != nil && decision.Waiter.Wait(c.t.Context()) != nil {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if decision.Allowed {
		c.admitted = append(c.admitted, time.Now())
	}
	if took >= timeout() {
		c.timedOut++
	}
	if took > timeout() {
		c.late++
	}
}

// admittedSince returns how many requests were admitted since a given time, excluding any that are still waiting.
func (c *cluster) admittedSince(from time.Time) (count int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, at := range c.admitted {
		if !at.Before(from) {
			count++
		}
	}
	return count
}

// largestBurstSince returns the most requests that the cluster has admitted above the rate, in any interval since a
// given time.
func (c *cluster) largestBurstSince(from time.Time, rate float64) (largest float64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	excess := 0.
	last := from
	for _, at := range c.admitted {
		if at.Before(from) {
			continue
		}
		excess = max(excess-rate*at.Sub(last).Seconds(), 0) + 1
		largest = max(largest, excess)
		last = at
	}
	return largest
}

// admittedByExactBucket returns how many of the requests so far a single textbook token bucket would have admitted.
func (c *cluster) admittedByExactBucket(bucket limiter.Bucket) (admitted int) {
	cost := float64(max(bucket.Cost, 1))
	capacity := float64(bucket.Limit.Capacity)

	tokens := capacity
	last := c.start
	for _, at := range c.arrivals {
		tokens = min(tokens+at.Sub(last).Seconds()*float64(bucket.Limit.Rate), capacity)
		last = at
		if tokens+1e-6 >= cost {
			tokens -= cost
			admitted++
		}
	}
	return admitted
}

// about is a number of requests, with a tolerance. Unless a test derives a ratio, its distance from 1 is slack.
type about struct {
	requests int
	minRatio float64 // the lowest acceptable multiple of requests
	maxRatio float64 // the highest acceptable multiple of requests
}

// expectAdmittedSince checks that the requests admitted since a given time are within the ratios of [about], and that
// no check has ever taken longer than the timeout.
func (c *cluster) expectAdmittedSince(from time.Time, want about) {
	c.t.Helper()
	got := c.admittedSince(from)
	ratio := float64(got) / float64(want.requests)
	c.t.Logf("since %s: admitted %d of %d: %.3f", from.Sub(c.start), got, want.requests, ratio)

	if ratio < want.minRatio || ratio > want.maxRatio {
		c.t.Errorf("admitted %d of %d, which is %.3f, want %.3f to %.3f",
			got, want.requests, ratio, want.minRatio, want.maxRatio)
	}
	if c.late > 0 {
		c.t.Errorf("%d checks took longer than the timeout", c.late)
	}
}

// expectMode checks that all nodes use Redis, or that all use local limits.
func (c *cluster) expectMode(want string) {
	c.t.Helper()
	for i, node := range c.nodes {
		if got := node.limiter.Load().Mode(); got != want {
			c.t.Errorf("node %d has mode %s, want %s", i, got, want)
		}
	}
}
