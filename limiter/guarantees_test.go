package limiter_test

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
)

// The tests in this file check what a cluster guarantees about its limits. See "Limits under faults" in DESIGN.md.

// These describe the global limit of [overload].
const (
	rate  = 200 // a second
	burst = 200
)

// overload returns a load of 600 requests a second, spread evenly, for a global limit whose rate and burst are 200. It
// uses up the burst within half a second.
func overload() load {
	limit := perSecond(limiter.Limit{Rate: rate, Capacity: burst})
	return load{bucket: limiter.Bucket{Limit: limit}, perSecond: 3 * rate}
}

// The cluster admits the burst and the rate with few script calls, wherever the load arrives. The upper bound
// of the admissions is the limit itself. The lower one is slack for tokens that are still leased or unused at the end.
func TestClusterAdmitsLimit(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		limit     limiter.Limit // per second
		perSecond int           // requests that arrive
		spread    []float64

		wantAdmitted   int     // in 5 s: the burst plus five times the rate, or all requests if there are fewer
		wantMinRatio   float64 // of wantAdmitted
		wantMaxScripts int     // a second, after the first one; 66 is 20 for each of the three nodes, plus 10 %
	}{
		{
			name:           "even", // each node renews its lease about every 50 ms
			limit:          limiter.Limit{Rate: 1000, Capacity: 1000},
			perSecond:      3000,
			wantAdmitted:   6000,
			wantMinRatio:   .985,
			wantMaxScripts: 66,
		},
		{
			name:           "skewed",
			limit:          limiter.Limit{Rate: 1000, Capacity: 1000},
			perSecond:      3000,
			spread:         skewed(),
			wantAdmitted:   6000,
			wantMinRatio:   .985,
			wantMaxScripts: 66,
		},
		{
			name:           "below the limit",
			limit:          limiter.Limit{Rate: 1000, Capacity: 1000},
			perSecond:      950,
			spread:         skewed(),
			wantAdmitted:   5 * 950,
			wantMinRatio:   .985,
			wantMaxScripts: 66,
		},
		{
			name:           "small burst", // all leases together hold at most a quarter of it
			limit:          limiter.Limit{Rate: 1000, Capacity: 100},
			perSecond:      3000,
			spread:         skewed(),
			wantAdmitted:   5100,
			wantMinRatio:   .985,
			wantMaxScripts: 200, // leases of 100 / 4 / 3 = 8 tokens need 125; the rest is slack
		},
		{
			name:           "one address",
			limit:          limiter.Limit{Scope: limiter.ScopeIP, Rate: 1000, Capacity: 1000},
			perSecond:      3000,
			wantAdmitted:   6000,
			wantMinRatio:   .985,
			wantMaxScripts: 80, // as for "even", with more slack
		},
		{
			name:           "strict", // has no leases
			limit:          limiter.Limit{Rate: 100, Capacity: 100, Strict: true},
			perSecond:      300,
			spread:         skewed(),
			wantAdmitted:   600,
			wantMinRatio:   .99,
			wantMaxScripts: 300, // at most one for each request
		},
		{
			name:           "low rate", // too low for a lease, so each node asks for each token
			limit:          limiter.Limit{Rate: 10, Capacity: 10},
			perSecond:      200,
			wantAdmitted:   60,
			wantMinRatio:   .98,
			wantMaxScripts: 45, // 3 nodes × 10 tokens, and half as much again as slack
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				bucket := limiter.Bucket{Key: "192.0.2.1", Limit: perSecond(test.limit)}
				requests := load{bucket: bucket, perSecond: test.perSecond, spread: test.spread}

				cluster.send(requests, time.Second)
				scriptsBefore := cluster.redis.Scripts()
				cluster.send(requests, 4*time.Second)
				cluster.requests.Wait()

				want := about{requests: test.wantAdmitted, minRatio: test.wantMinRatio, maxRatio: 1.001}
				cluster.expectAdmittedSince(cluster.start, want)

				maxBurst := float64(test.limit.Capacity) * 1.001 // Redis rounds the stored times
				if got := cluster.largestBurstSince(cluster.start, float64(test.limit.Rate)); got > maxBurst {
					t.Errorf("the cluster admits a burst of %.0f above the rate, want at most %.0f", got, maxBurst)
				}
				if got := (cluster.redis.Scripts() - scriptsBefore) / 4; got > test.wantMaxScripts {
					t.Errorf("%d scripts per second, want at most %d", got, test.wantMaxScripts)
				}
			})
		})
	}
}

// With a burst that holds only one request, the cluster admits what one exact bucket would.
func TestClusterAdmitsSmallBurst(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		limit     limiter.Limit // per second
		cost      int
		perSecond int // requests that arrive
	}{
		{name: "burst of 1", limit: limiter.Limit{Rate: 50, Capacity: 1}, cost: 1, perSecond: 150},
		{name: "cost of 9 in 10", limit: limiter.Limit{Rate: 1000, Capacity: 10}, cost: 9, perSecond: 3000},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				bucket := limiter.Bucket{Cost: test.cost, Limit: perSecond(test.limit)}

				cluster.send(load{bucket: bucket, perSecond: test.perSecond}, 2*time.Second)
				cluster.requests.Wait()

				// The ratios are slack.
				exact := cluster.admittedByExactBucket(bucket)
				cluster.expectAdmittedSince(cluster.start, about{requests: exact, minRatio: .95, maxRatio: 1.01})
			})
		})
	}
}

// Without Redis each node enforces its share of the limit. Neither the outage nor its end gives the
// clients a second burst, and all nodes return to Redis. The ratios around 1 are slack. So are the bursts of .1 and .4,
// which only need to be well below a whole one.
func TestClusterAdmitsLimitWithoutRedis(t *testing.T) {
	t.Parallel()
	kill := func(c *cluster) (end func()) {
		c.redis.Kill()
		return c.redis.Start
	}

	suspend := func(c *cluster) (end func()) {
		resumed := make(chan struct{})
		c.setFaults(faults{requests: func(request []byte) ([]byte, bool) {
			<-resumed
			return request, true
		}})
		return func() {
			c.setFaults(faults{})
			close(resumed) // Redis now runs the scripts that it received meanwhile
		}
	}

	slowDown := func(c *cluster) (end func()) {
		c.setFaults(faults{replies: fakeredis.Delay(5 * timeout())})
		return func() { c.setFaults(faults{}) }
	}

	fillMemory := func(c *cluster) (end func()) {
		c.redis.SetError("OOM command not allowed when used memory > 'maxmemory'.")
		return func() { c.redis.SetError("") }
	}

	tests := []struct {
		name        string
		beginOutage func(*cluster) (end func())
		spread      []float64

		wantMinRatio      float64 // of the rate, during the outage
		wantMaxBurstAfter float64
	}{
		{name: "killed", beginOutage: kill, wantMinRatio: .95, wantMaxBurstAfter: .4 * burst},
		{name: "stopped", beginOutage: suspend, wantMinRatio: .95, wantMaxBurstAfter: .4 * burst},
		{name: "slow", beginOutage: slowDown, wantMinRatio: .95, wantMaxBurstAfter: .4 * burst},
		{name: "out of memory", beginOutage: fillMemory, wantMinRatio: .95, wantMaxBurstAfter: .4 * burst},
		// The quietest node gets 30 requests a second for its share of 67. So only 82 % of the rate is admitted, and
		// the rest is in the bucket afterwards.
		{name: "killed, skewed load", beginOutage: kill, spread: skewed(), wantMinRatio: .75, wantMaxBurstAfter: burst},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				requests := overload()
				requests.spread = test.spread
				cluster.send(requests, 2*time.Second)

				down := time.Now()
				endOutage := test.beginOutage(cluster)
				cluster.send(requests, 5*time.Second)

				cluster.expectMode(limiter.ModeLocal)
				want := about{requests: 5 * rate, minRatio: test.wantMinRatio, maxRatio: 1.02}
				cluster.expectAdmittedSince(down, want)
				if got := cluster.largestBurstSince(down, rate); got > .1*burst {
					t.Errorf("the outage admits a burst of %.0f, want at most a tenth of %d", got, burst)
				}

				endOutage()
				up := time.Now()
				cluster.send(requests, 8*time.Second) // a node tries Redis again after at most maxBackoff, 5 s
				cluster.requests.Wait()

				cluster.expectMode(limiter.ModeRedis)
				if got := cluster.largestBurstSince(up, rate); got > test.wantMaxBurstAfter {
					t.Errorf("its end admits a burst of %.0f, want at most %.0f", got, test.wantMaxBurstAfter)
				}
			})
		})
	}
}

// When Redis hangs, few requests wait for it. The nodes use the tokens refilled during that wait, but none twice.
func TestClusterAdmitsLimitWhenRedisBeginsToHang(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		const rate, demand = 1000, 3000 // a second
		cluster := startCluster(t, size)
		bucket := limiter.Bucket{Limit: perSecond(limiter.Limit{Rate: rate, Capacity: rate})}
		requests := load{bucket: bucket, perSecond: demand}
		cluster.send(requests, 2*time.Second) // uses up the burst

		down := time.Now()
		cluster.setFaults(faults{requests: fakeredis.Lose})
		cluster.send(requests, 500*time.Millisecond) // the breakers open after about 300 ms
		cluster.requests.Wait()

		cluster.expectMode(limiter.ModeLocal)

		maxBurst := 1.1 * rate * timeout().Seconds() // the refill of one timeout, plus 10 %
		if got := cluster.largestBurstSince(down, rate); got > maxBurst {
			t.Errorf("the outage admits %.0f more than the rate, want at most %.0f", got, maxBurst)
		}

		// A node stops waiting for Redis once its first request has timed out.
		maxTimedOut := int(1.5 * demand * timeout().Seconds()) // the requests of one and a half timeouts
		if cluster.timedOut > maxTimedOut {
			t.Errorf("%d requests waited for the whole timeout, want at most %d", cluster.timedOut, maxTimedOut)
		}
	})
}

// stallRedis holds back the replies to a node for 1.5 timeouts, and returns after 1.2 of them. By then, one request has
// timed out, so the node considers Redis stalled. A second request is still waiting.
func (c *cluster) stallRedis(node *node) {
	releaseReplies := node.link.HoldReplies()
	time.AfterFunc(timeout()*3/2, releaseReplies)

	for range 2 {
		c.requests.Go(func() { c.serve(node, overload().bucket) })
		time.Sleep(timeout() * 3 / 5)
	}
}

// While Redis is stalled, a node decides ordinary requests at once. Limits that must be exact still wait, and get the
// reply of Redis if the stall is short.
func TestExactLimitsWaitForSilentRedis(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		period      time.Duration // of a rate of 200
		isStrict    bool
		onRedisDown string
		wantSource  limiter.Source
	}{
		{name: "ordinary", period: time.Second, wantSource: limiter.SourceLocal},
		{name: "strict", period: time.Second, isStrict: true, wantSource: limiter.SourceRedis},
		// A node skips the call only for as many tokens as busyTime (50 ms) refills, which is less than one here.
		{name: "low rate", period: time.Hour, wantSource: limiter.SourceRedis},
		{name: "open", period: time.Second, onRedisDown: limiter.DownOpen, wantSource: limiter.SourceRedis},
		{name: "closed", period: time.Second, onRedisDown: limiter.DownClosed, wantSource: limiter.SourceRedis},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				cluster := startCluster(t, 1)
				node := cluster.nodes[0]
				limit := &limiter.Limit{
					ID:          "own",
					Scope:       limiter.ScopeGlobal,
					Rate:        200,
					Capacity:    200,
					Period:      test.period,
					Strict:      test.isStrict,
					OnRedisDown: test.onRedisDown,
				}
				cluster.stallRedis(node)

				got := node.sendRequest(t, limiter.Bucket{Limit: limit})

				if !got.Allowed || got.Source != test.wantSource {
					t.Errorf("got %+v, want an admission by %s", got, test.wantSource)
				}
			})
		})
	}
}

// During a short stall, a client uses half of its burst on one of three nodes. That is more than the share of this
// node, but no reason to reject the client.
func TestShortStallRejectsNoClientBelowItsLimit(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		node := cluster.nodes[0]
		bucket := limiter.Bucket{Limit: perSecond(limiter.Limit{ID: "own", Rate: 1000, Capacity: 90})}
		time.Sleep(2 * time.Second) // the cluster is idle and healthy at first

		cluster.stallRedis(node)

		for i := range 45 { // the share of a node is 90 / 3 = 30
			if got := node.sendRequest(t, bucket); !got.Allowed {
				t.Errorf("request %d: got %+v, want an admission", i+1, got)
			}
		}
	})
}

// With queueing, the cluster admits the rate before, during and after a Redis outage. The ratios around 1 are slack,
// which is wider while nodes may decide locally.
func TestClusterAdmitsLimitWithQueue(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		cluster := startCluster(t, size)
		limit := perSecond(limiter.Limit{Rate: rate, Capacity: rate / 10, Wait: time.Second})
		requests := load{bucket: limiter.Bucket{Limit: limit}, perSecond: 3 * rate}

		type phase struct {
			lasts              time.Duration
			minRatio, maxRatio float64 // of the admitted requests to the rate
		}
		sendAndExpect := func(p phase) {
			t.Helper()
			from := time.Now()
			cluster.send(requests, p.lasts)

			got := float64(cluster.admittedSince(from)) / (rate * p.lasts.Seconds())
			if got < p.minRatio || got > p.maxRatio {
				t.Errorf("admitted %.3f of the rate, want %.3f to %.3f", got, p.minRatio, p.maxRatio)
			}
		}

		// The first second includes the burst, which is a tenth of the rate.
		sendAndExpect(phase{lasts: time.Second, minRatio: 1, maxRatio: 1.11})
		sendAndExpect(phase{lasts: 3 * time.Second, minRatio: .985, maxRatio: 1.001})

		cluster.redis.Kill()
		sendAndExpect(phase{lasts: 5 * time.Second, minRatio: .95, maxRatio: 1.05})

		// The rate is exact again once all nodes have returned to Redis. Each tries that after at most maxBackoff,
		// which is 5 s.
		cluster.redis.Start()
		sendAndExpect(phase{lasts: 6 * time.Second, minRatio: .95, maxRatio: 1.05})
		sendAndExpect(phase{lasts: 2 * time.Second, minRatio: .985, maxRatio: 1.001})
		cluster.requests.Wait()
	})
}

// If some replies of Redis are late or break off, limits are less exact, but no check takes longer than the timeout.
// The cluster may admit 20 % less or 10 % more than the burst and 5 s of the rate. Neither bound is derived.
func TestClusterAdmitsLimitWithUnreliableRedis(t *testing.T) {
	t.Parallel()
	slow := fakeredis.Delay(20 * time.Millisecond) // within the timeout of 50 ms
	late := fakeredis.Delay(2 * timeout())
	breakOff := func(reply []byte) (transmitted []byte, open bool) { return reply[:len(reply)/2], false }

	tests := []struct {
		name        string
		probability float64
		fault       fakeredis.Fault
	}{
		{"45 percent slow", .45, slow},
		{"5 percent late", .05, late},
		{"20 percent late", .2, late},
		{"45 percent late", .45, late},
		{"half of the replies break off", .5, breakOff},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				cluster.send(overload(), time.Second)

				var mu sync.Mutex
				random := rand.New(rand.NewPCG(1, 2))
				cluster.setFaults(faults{replies: func(reply []byte) ([]byte, bool) {
					mu.Lock()
					strikes := random.Float64() < test.probability
					mu.Unlock()

					if strikes {
						return test.fault(reply)
					}
					return reply, true
				}})
				cluster.send(overload(), 4*time.Second)
				cluster.requests.Wait()

				cluster.expectAdmittedSince(cluster.start, about{requests: burst + 5*rate, minRatio: .8, maxRatio: 1.1})
			})
		})
	}
}

// If a reply misses the timeout, Redis may count leased tokens that no node has. They must not add up until the bucket
// seems to be empty.
func TestClusterAdmitsLimitAfterManyLostReplies(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		cluster := startCluster(t, size)
		var replies atomic.Int64
		cluster.setFaults(faults{replies: func(reply []byte) ([]byte, bool) {
			if replies.Add(1)%15 == 0 { // often, but never five in a row, which would open a breaker
				time.Sleep(2 * timeout())
			}
			return reply, true
		}})

		// For 40 s, which is as long as Redis counts a lease, the rate does not drop. The first round includes the
		// burst, so it can admit a fifth more. Beyond that, the ratios are slack.
		for range 8 {
			from := time.Now()
			cluster.send(overload(), 5*time.Second)
			cluster.expectAdmittedSince(from, about{requests: 5 * rate, minRatio: .85, maxRatio: 1.25})
		}
		cluster.requests.Wait()
	})
}

// Nodes that start during an outage enforce their part of the limit at once. Each restart gives the
// clients a new share of the burst.
func TestClusterAdmitsLimitWhenNodesRestartDuringOutage(t *testing.T) {
	fakeredis.WithFaults(t, func(t *testing.T) {
		cluster := startCluster(t, size)
		cluster.redis.Kill()

		// All nodes start without Redis.
		for i := range size {
			cluster.stopNode(i)
			cluster.startNode(i)
		}
		cluster.send(overload(), 2*time.Second)
		cluster.expectAdmittedSince(cluster.start, about{requests: burst + 2*rate, minRatio: .95, maxRatio: 1.02})

		// They restart one by one within 6 s. Their three new shares add up to one burst. That is the upper bound, plus
		// 2 %. The lower bound is loose: it is met even without the new shares.
		restarted := time.Now()
		for i := range size {
			cluster.stopNode(i)
			cluster.startNode(i)
			cluster.send(overload(), 2*time.Second)
		}
		cluster.requests.Wait()
		cluster.expectAdmittedSince(restarted, about{requests: burst + 6*rate, minRatio: .8, maxRatio: 1.02})
	})
}

// Leaving and joining do not change what the cluster admits: the burst and the rate, with 5 % of slack below and 2 %
// above.
func TestClusterAdmitsLimitWhenNodesRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, size)
		cluster.send(overload(), 2*time.Second)

		for i := range size {
			toOtherNodes := overload()
			toOtherNodes.spread = []float64{.5, .5, .5}
			toOtherNodes.spread[i] = 0

			cluster.stopNode(i)
			cluster.send(toOtherNodes, time.Second)
			cluster.startNode(i)
			cluster.send(overload(), time.Second)
		}
		cluster.requests.Wait()

		const seconds = 2 + 2*size // 2 at the start, and 2 for each restart
		cluster.expectAdmittedSince(cluster.start, about{requests: burst + seconds*rate, minRatio: .95, maxRatio: 1.02})
		cluster.expectMode(limiter.ModeRedis)
	})
}

// If Redis loses the buckets or its clock steps, the nodes restore them, so clients do not get another burst.
// That would make the ratio 1.17. The bounds around 1 are slack.
func TestClusterAdmitsLimitWhenRedisLosesBuckets(t *testing.T) {
	t.Parallel()
	f := func(name string, fault func(redis *limiter.FakeRedis)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				cluster.send(overload(), 2*time.Second)

				fault(cluster.redis)
				cluster.send(overload(), 3*time.Second)
				cluster.requests.Wait()

				want := about{requests: burst + 5*rate, minRatio: .95, maxRatio: 1.03}
				cluster.expectAdmittedSince(cluster.start, want)
				cluster.expectMode(limiter.ModeRedis)
			})
		})
	}

	f("flush", func(redis *limiter.FakeRedis) { redis.FlushAll() })
	f("eviction", func(redis *limiter.FakeRedis) {
		for _, key := range redis.Keys() {
			redis.Del(key)
		}
	})
	f("clock an hour ahead", func(redis *limiter.FakeRedis) { redis.StepClock(time.Hour) })
	f("clock an hour behind", func(redis *limiter.FakeRedis) { redis.StepClock(-time.Hour) })
}

// The clock of a node has no influence on the limit: the cluster admits the burst and 5 s of the rate. The ratios are
// slack.
func TestClusterAdmitsLimitWhenClockOfNodeSteps(t *testing.T) {
	t.Parallel()
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		t.Run(step.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				cluster.send(overload(), 2*time.Second)

				cluster.nodes[0].clock.Advance(step)
				cluster.send(overload(), 3*time.Second)
				cluster.requests.Wait()

				want := about{requests: burst + 5*rate, minRatio: .95, maxRatio: 1.02}
				cluster.expectAdmittedSince(cluster.start, want)
			})
		})
	}
}

// A node without Redis enforces its share of the limit, and the others subtract that share. They find out after five
// timeouts; until then, the share is admitted on top of the limit. If the node is also isolated from its peers, they
// never find out, and the excess continues: a third of the rate. The other margins (2 to 5 %, a tenth of the burst)
// are slack.
func TestClusterAdmitsLimitWhenNodeIsIsolated(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name                 string
		fromRedis, fromPeers bool
		wantMaxRatio         float64 // of the rate, during the isolation
	}{
		{name: "from Redis", fromRedis: true, wantMaxRatio: 1.03},
		{name: "from its peers", fromPeers: true, wantMaxRatio: 1.02},
		{name: "from both", fromRedis: true, fromPeers: true, wantMaxRatio: 1.02 + 1./size},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			fakeredis.WithFaults(t, func(t *testing.T) {
				cluster := startCluster(t, size)
				node := cluster.nodes[size-1]
				cluster.send(overload(), 2*time.Second)

				cutOff := time.Now()
				node.isolated.Store(test.fromPeers)
				if test.fromRedis {
					node.link.Requests(fakeredis.Lose)
				}
				cluster.send(overload(), 5*time.Second)

				want := about{requests: 5 * rate, minRatio: .95, maxRatio: test.wantMaxRatio}
				cluster.expectAdmittedSince(cutOff, want)
				if !test.fromPeers {
					maxBurst := .1*burst + 5*timeout().Seconds()*rate/size // the node's share for five timeouts
					if got := cluster.largestBurstSince(cutOff, rate); got > maxBurst {
						t.Errorf("the cluster admits %.0f more than the rate, want at most %.0f", got, maxBurst)
					}
				}

				healed := time.Now()
				node.isolated.Store(false)
				node.link.Requests(nil)
				cluster.send(overload(), 8*time.Second) // the node tries Redis again after at most maxBackoff, 5 s
				cluster.requests.Wait()

				cluster.expectAdmittedSince(healed, about{requests: 8 * rate, minRatio: .95, maxRatio: 1.02})
				cluster.expectMode(limiter.ModeRedis)
			})
		})
	}
}

// Each client has its own bucket, and none gets more than its limit.
func TestClusterLimitsEachClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := startCluster(t, size)
		limit := perSecond(limiter.Limit{Scope: limiter.ScopeIP, Rate: 10, Capacity: 10})
		clients := []string{"a", "b", "c", "d", "e", "f"} // two on each node

		admitted := map[string]int{}
		for range 3 * 30 { // each client sends 30 requests a second for 3 s
			for i, client := range clients {
				if cluster.nodes[i%size].sendRequest(t, limiter.Bucket{Key: client, Limit: limit}).Allowed {
					admitted[client]++
				}
			}
			time.Sleep(time.Second / 30)
		}

		// The last request comes before the 3 s are over, so a client gets a little less. The 2 allows for that.
		want := 40 // a burst of 10, and 10 a second for 3 s
		for _, client := range clients {
			if got := admitted[client]; got < want-2 || got > want {
				t.Errorf("client %s: admitted %d, want %d or up to 2 less", client, got, want)
			}
		}
	})
}
