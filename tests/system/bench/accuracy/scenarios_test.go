package accuracy

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	second = time.Second

	rate    = 1000     // tokens per second of the measured limits
	burst   = 1000     // tokens
	offered = 3 * rate // requests per second
)

// scenario is a load on a new cluster, what happens meanwhile, and the bounds of the metrics.
type scenario struct {
	name     string
	loads    []load // metrics are about the first one
	duration time.Duration
	events   []event // in order of time
	bounds   []bound // the rows of the table

	relayRedis bool   // nodes reach Redis through relays, which can inject faults
	noRedis    bool   // Redis is down from the start
	design     design // limits the requests instead of the gateway; nil: the gateway does
}

// event is something that happens to the cluster under load.
type event struct {
	at   time.Duration           // since the start of the load
	name string                  // names the moment before the event, for metrics; may be empty
	do   func(*benchenv.Cluster) // nil: only the moment matters
}

// Moments of a run.
const (
	begin         = "begin"
	end           = "end"
	redisDown     = "down"
	limitsLocally = "detected" // every node has noticed that Redis is down
	redisUp       = "up"
	faultBegins   = "fault"
	burstUsed     = "hot" // the burst is used up, and the nodes lease tokens
)

func scenarios() []scenario {
	return slices.Concat(healthyRedis(), redisOutages(), slowRedis(), lostState(), partitions(), otherDesigns())
}

// shortScenarios are small enough for a busy machine, and use everything that the others use.
func shortScenarios() []scenario {
	small := []load{{limit: limit{keyBy: "global", rate: 100, burst: 50}, rate: 600, clients: 1}}
	return []scenario{
		{
			name:     "short: healthy",
			loads:    small,
			duration: 2 * second,
			events:   afterBurst(),
			bounds:   []bound{admitted(within(.5, 2)), scriptsPerSecond(atMost(1000)), serverErrors()},
		},
		{
			name:       "short: Redis killed",
			loads:      small,
			duration:   4 * second,
			relayRedis: true,
			events: []event{
				{at: second, name: redisDown, do: killRedis},
				{at: second, do: waitForLocalLimits},
				{at: second, name: limitsLocally},
				{at: 2 * second, name: redisUp, do: startRedis},
			},
			bounds: []bound{
				admittedBetween(redisDown, redisUp, within(.5, 2)),
				serverErrors(),
				slowChecks(redisDown, redisUp),
				excessWhenDown(atMost(1)),
				excessWhenUp(atMost(2)),
			},
		},
		{
			name:     "short: fail open without Redis",
			loads:    small,
			duration: second,
			noRedis:  true,
			design:   failOpen,
			bounds:   []bound{admitted(within(1.5, 50))},
		},
		{
			name:     "short: a share of the limit without Redis",
			loads:    small,
			duration: second,
			noRedis:  true,
			design:   fixedShare,
			bounds:   []bound{admitted(within(.5, 1.1))},
		},
	}
}

// sharedBucket is one bucket for all clients, with a rate and a burst of 1,000.
func sharedBucket() limit { return limit{keyBy: "global", rate: rate, burst: burst} }

// overload offers three times the limit on one bucket.
func overload(l limit) []load { return []load{{limit: l, rate: offered, clients: 1}} }

// skewedOverload is like overload, but the nodes receive 80, 15 and 5 % of the requests.
func skewedOverload(l limit) []load {
	return []load{{limit: l, rate: offered, clients: 1, skewed: true}}
}

// afterBurst names the moment from which scriptsPerSecond counts.
func afterBurst() []event { return []event{{at: second, name: burstUsed}} }

// healthyRedis has no faults. Nodes lease tokens in batches unless a limit is strict, so they need few scripts.
func healthyRedis() []scenario {
	strict := limit{keyBy: "global", rate: rate, burst: burst, strict: true}
	global := limit{keyBy: "global", rate: rate, burst: burst, global: true}
	byIP := limit{keyBy: "ip", rate: rate, burst: burst}
	small := limit{keyBy: "ip", rate: 10, burst: 10}
	leases := []bound{admitted(within(.985, 1.001)), anyWindow(atMost(1)), scriptsPerSecond(atMost(85)), serverErrors()}
	return []scenario{
		{
			name:     "leases, even",
			loads:    overload(sharedBucket()),
			duration: 8 * second,
			events:   afterBurst(),
			bounds:   leases,
		},
		{
			name:     "leases, skewed",
			loads:    skewedOverload(sharedBucket()),
			duration: 8 * second,
			events:   afterBurst(),
			bounds:   leases,
		},
		{
			name:     "leases, global limit",
			loads:    overload(global),
			duration: 4 * second,
			events:   afterBurst(),
			bounds:   []bound{admitted(within(.985, 1.001)), scriptsPerSecond(atMost(85))},
		},
		{
			name:     "leases, one client address",
			loads:    overload(byIP),
			duration: 4 * second,
			events:   afterBurst(),
			bounds:   []bound{admitted(within(.985, 1.001)), scriptsPerSecond(atMost(85))},
		},
		{
			name:     "strict, even",
			loads:    overload(strict),
			duration: 5 * second,
			bounds:   []bound{admitted(within(.99, 1.001)), anyWindow(atMost(1)), scriptsPerRequest(unbounded)},
		},
		{
			name:     "strict, skewed",
			loads:    skewedOverload(strict),
			duration: 5 * second,
			bounds:   []bound{admitted(within(.99, 1.001)), anyWindow(atMost(1)), scriptsPerRequest(unbounded)},
		},
		{
			name:     "new client addresses only",
			loads:    []load{{limit: small, rate: 1000}},
			duration: 4 * second,
			bounds:   []bound{scriptsPerRequest(atMost(1.001)), serverErrors()},
		},
		{
			name:     "sixty client addresses",
			loads:    []load{{limit: small, rate: 1800, clients: 60}},
			duration: 4 * second,
			bounds:   []bound{admitted(within(.96, 1.001)), busiestClient(atMost(1))},
		},
		{
			name:     "burst of 1",
			loads:    []load{{limit: limit{keyBy: "global", rate: 50, burst: 1}, rate: 150, clients: 1}},
			duration: 5 * second,
			bounds:   []bound{admitted(atMost(1.001)), admittedOfExact(within(.95, 1.01))},
		},
		{
			name:     "cost near the burst",
			loads:    overload(limit{keyBy: "global", rate: rate, burst: 10, cost: 9}),
			duration: 4 * second,
			bounds:   []bound{admitted(atMost(1.001)), admittedOfExact(within(.95, 1.01))},
		},
		{
			// This is the heaviest load. So a node is most likely to miss the Redis timeout and to
			// limit locally for a moment, which costs some admissions.
			name:     "100 rejected client addresses beside a shared bucket",
			duration: 15 * second,
			events:   afterBurst(),
			loads: append(overload(sharedBucket()), load{
				limit:   limit{keyBy: "ip", rate: 1, per: "minute", burst: 1},
				rate:    2000,
				clients: 100,
			}),
			bounds: []bound{
				admitted(within(.985, 1.001)),
				scriptsPerSecond(atMost(85 + size*100)), // 85 for the leases, and 1 for each node and address
				serverErrors(),
				switchesToLocal(),
			},
		},
	}
}

// Redis is down for ten seconds. Nodes check every 5 s at most whether it is back, so the load goes on
// for a little longer than that.
func redisOutages() []scenario {
	const down, up = 3 * second, 13 * second
	outage := func(stop, start func(*benchenv.Cluster)) []event {
		return []event{
			{at: down, name: redisDown, do: stop},
			{at: down, do: waitForLocalLimits},
			{at: down, name: limitsLocally},
			{at: up, name: redisUp, do: start},
		}
	}
	// While Redis is down, the nodes together admit at least this share of the rate, and at most 2 % more than all.
	duringOutage := func(least float64) []bound {
		return []bound{
			admittedBetween(redisDown, redisUp, within(least, 1.02)),
			serverErrors(),
			slowChecks(redisDown, redisUp),
			excessWhenDown(atMost(.05)),
		}
	}
	return []scenario{
		{
			name:     "Redis killed, even",
			loads:    overload(sharedBucket()),
			duration: 20 * second,
			events:   outage(killRedis, startRedis),
			bounds:   append(duringOutage(.95), excessWhenUp(atMost(.4))),
		},
		{
			// The cluster stays below the rate in this outage, so an exact bucket would be full at its end. The busy
			// node's share is charged; how much of the other two thirds is left depends on the order in which the nodes
			// return.
			name:     "Redis killed, skewed",
			loads:    skewedOverload(sharedBucket()),
			duration: 20 * second,
			events:   outage(killRedis, startRedis),
			bounds:   append(duringOutage(.80), excessWhenUp(atMost(.7)), anyWindow(atMost(1.25))),
		},
		{
			name:     "Redis paused, then it works off a backlog",
			loads:    overload(sharedBucket()),
			duration: 20 * second,
			events:   outage(pauseRedis, resumeRedis),
			bounds:   append(duringOutage(.95), excessWhenUp(atMost(.4))),
		},
		{
			name:     "start during an outage",
			loads:    overload(sharedBucket()),
			duration: 6 * second,
			noRedis:  true,
			bounds:   []bound{admitted(within(.95, 1.02)), serverErrors()},
		},
		{
			name:     "rolling restart during an outage",
			loads:    overload(sharedBucket()),
			duration: 11500 * time.Millisecond,
			events: []event{
				{at: 2 * second, name: redisDown, do: killRedis},
				{at: 3 * second, do: restartNode(0)},
				{at: 5 * second, do: restartNode(1)},
				{at: 7 * second, do: restartNode(2)},
				{at: 11 * second, name: redisUp}, // only ends the measured time; Redis stays down
			},
			bounds: []bound{
				admittedWithBursts(2, atMost(1.02)), // each restarted node begins with its share of the burst
				admittedBetween(redisDown, redisUp, within(.80, 1.13)),
				serverErrors(),
			},
		},
	}
}

// Redis responds, but late or incompletely.
func slowRedis() []scenario {
	faulty := func(name string, do func(*benchenv.Cluster), more ...bound) scenario {
		return scenario{
			name:       name,
			loads:      overload(sharedBucket()),
			duration:   5 * second,
			relayRedis: true,
			events:     []event{{at: second, name: faultBegins, do: do}},
			bounds: append([]bound{
				admitted(within(.80, 1.1)),
				serverErrors(),
				slowChecks(faultBegins, end),
			}, more...),
		}
	}
	return []scenario{
		faulty("5 % of Redis replies late", redisFault(harness.Slow, .05), failedCalls()),
		faulty("20 % of Redis replies late", redisFault(harness.Slow, .20), failedCalls()),
		faulty("45 % of Redis replies late", redisFault(harness.Slow, .45), failedCalls()),
		faulty("Redis replies cut in the middle", redisFault(harness.MidReply, .5), failedCalls()),
		faulty("Redis does not reply", redisFault(harness.Hang, 1), failedCalls()),
		faulty("Redis refuses connections", func(c *benchenv.Cluster) {
			for _, relay := range c.RedisRelays {
				relay.Close()
			}
		}),
	}
}

// Redis loses the buckets or cannot write them.
func lostState() []scenario {
	faulty := func(name string, do func(*benchenv.Cluster), bounds ...bound) scenario {
		return scenario{
			name:     name,
			loads:    overload(sharedBucket()),
			duration: 6 * second,
			events:   []event{{at: 2 * second, name: faultBegins, do: do}},
			bounds:   append(bounds, serverErrors()),
		}
	}
	return []scenario{
		faulty("FLUSHALL under load", flushRedis, admitted(within(.95, 1.05))),
		// Redis knows the age of keys in seconds only, so it may evict a bucket that is in use.
		faulty("eviction (allkeys-lru)", fillRedis, admitted(within(.95, 1.05)), evictedKeys()),
		faulty("out of memory (noeviction)", denyRedisMemory, admitted(within(.95, 1.02))),
	}
}

// One of three nodes is cut off. It may still use the tokens that it has leased: 2 % more than the rate.
func partitions() []scenario {
	isolated := func(name string, do func(*benchenv.Cluster), most float64) scenario {
		return scenario{
			name:       name,
			loads:      overload(sharedBucket()),
			duration:   9 * second,
			relayRedis: true,
			events:     []event{{at: 2 * second, name: faultBegins, do: do}},
			bounds:     []bound{admittedBetween(faultBegins, end, within(.95, most)), serverErrors()},
		}
	}
	fromRedis := func(c *benchenv.Cluster) { c.RedisRelays[size-1].SetFault(harness.Hang, 1) }
	fromPeers := func(c *benchenv.Cluster) { c.Gossip.Isolate(size - 1) }
	fromBoth := func(c *benchenv.Cluster) {
		fromPeers(c)
		fromRedis(c)
	}
	return []scenario{
		isolated("one node cut off from Redis", fromRedis, 1.02),
		isolated("one node cut off from its peers", fromPeers, 1.02),
		// The others cannot know that this node admits its share too.
		isolated("one node cut off from both", fromBoth, 1+1./size+.02),
	}
}

// otherDesigns are measured for comparison, without bounds.
func otherDesigns() []scenario {
	shownErrors := serverErrors()
	shownErrors.want = unbounded

	healthy := func(name string, design design) scenario {
		return scenario{
			name:     "other design: " + name,
			design:   design,
			loads:    overload(sharedBucket()),
			duration: 4 * second,
			events:   afterBurst(),
			bounds:   []bound{admitted(unbounded), scriptsPerSecond(unbounded), shownErrors, slowestResponse()},
		}
	}
	outage := func(name string, design design, events []event) scenario {
		return scenario{
			name:     "other design: " + name,
			design:   design,
			loads:    overload(sharedBucket()),
			duration: 8 * second,
			events:   events,
			bounds: []bound{
				admittedBetween(redisDown, redisUp, unbounded),
				shownErrors,
				slowestResponse(),
				excessWhenDown(unbounded),
				excessWhenUp(unbounded),
			},
		}
	}
	downForFourSeconds := func(stop, start func(*benchenv.Cluster)) []event {
		return []event{
			{at: 2 * second, name: redisDown, do: stop},
			{at: 2 * second, name: limitsLocally},
			{at: 6 * second, name: redisUp, do: start},
		}
	}
	return []scenario{
		healthy("three redis_rate calls in a row", threeCalls),
		healthy("redis_rate pipelined", pipelined),
		outage("three redis_rate calls, Redis paused", threeCalls, downForFourSeconds(pauseRedis, resumeRedis)),
		outage("fail open, Redis killed", failOpen, downForFourSeconds(killRedis, startRedis)),
		outage("R/N each without Redis, Redis killed", fixedShare, downForFourSeconds(killRedis, startRedis)),
	}
}

func flushRedis(c *benchenv.Cluster)  { c.FlushRedis() }
func killRedis(c *benchenv.Cluster)   { c.Redis.Stop() }
func startRedis(c *benchenv.Cluster)  { c.Redis.Start() }
func pauseRedis(c *benchenv.Cluster)  { c.Redis.Signal(syscall.SIGSTOP) }
func resumeRedis(c *benchenv.Cluster) { c.Redis.Signal(syscall.SIGCONT) }

func waitForLocalLimits(c *benchenv.Cluster) { harness.WaitForLocalLimits(c.TB, c.Nodes...) }

func restartNode(i int) func(*benchenv.Cluster) {
	return func(c *benchenv.Cluster) { c.RestartNode(i) }
}

// redisFault affects this ratio of the replies to every node.
func redisFault(fault harness.Fault, ratio float64) func(*benchenv.Cluster) {
	return func(c *benchenv.Cluster) { c.SetRedisFault(fault, ratio) }
}

// denyRedisMemory makes Redis refuse every write.
func denyRedisMemory(c *benchenv.Cluster) {
	c.Redis.Configure("maxmemory-policy", "noeviction", "maxmemory", "1")
}

// fillRedis writes 16 MB into a Redis that may use 8, so that it evicts keys.
func fillRedis(c *benchenv.Cluster) {
	c.Redis.Configure("maxmemory-policy", "allkeys-lru", "maxmemory", "8mb")
	value := strings.Repeat("x", 4096)
	for batch := range 256 {
		pipe := c.Redis.Client.Pipeline()
		for i := range 16 {
			pipe.Set(c.TB.Context(), fmt.Sprintf("filler:%d:%d", batch, i), value, 0)
		}
		if _, err := pipe.Exec(c.TB.Context()); err != nil {
			c.TB.Fatalf("cannot fill Redis: %v", err)
		}
		time.Sleep(10 * time.Millisecond) // Redis also has to respond to the nodes
	}
}
