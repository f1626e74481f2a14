package accuracy

import (
	"fmt"
	"math"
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
			bounds:   []bound{admitted(1, .5, 2), scriptsPerSecond(1000), serverErrors()},
		},
		{
			name:       "short: Redis killed",
			loads:      small,
			duration:   4 * second,
			relayRedis: true,
			events:     []event{{second, redisDown, killRedis}, {second, "", waitForLocalLimits}, {second, limitsLocally, nil}, {2 * second, redisUp, startRedis}},
			bounds:     []bound{admittedBetween(redisDown, redisUp, .5, 2), serverErrors(), slowChecks(redisDown, redisUp), excessWhenDown(1), excessWhenUp(2)},
		},
		{
			name:     "short: fail open without Redis",
			loads:    small,
			duration: second,
			noRedis:  true,
			design:   failOpen,
			bounds:   []bound{admitted(1, 1.5, 50)},
		},
		{
			name:     "short: a share of the limit without Redis",
			loads:    small,
			duration: second,
			noRedis:  true,
			design:   fixedShare,
			bounds:   []bound{admitted(1, .5, 1.1)},
		},
	}
}

func sharedBucket() limit { return limit{keyBy: "global", rate: rate, burst: burst} }

// overload offers three times the limit on one bucket.
func overload(l limit) []load { return []load{{limit: l, rate: offered, clients: 1}} }

func skewedOverload(l limit) []load {
	return []load{{limit: l, rate: offered, clients: 1, skewed: true}}
}

func afterBurst() []event { return []event{{second, burstUsed, nil}} }

func healthyRedis() []scenario {
	strict := sharedBucket()
	global := sharedBucket()
	byIP := sharedBucket()
	strict.strict = true
	global.global = true
	byIP.keyBy = "ip"
	small := limit{keyBy: "ip", rate: 10, burst: 10}
	leases := []bound{admitted(1, .985, 1.001), anyWindow(1), scriptsPerSecond(85), serverErrors()}
	return []scenario{
		{name: "leases, even", loads: overload(sharedBucket()), duration: 8 * second, events: afterBurst(), bounds: leases},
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
			bounds:   []bound{admitted(1, .985, 1.001), scriptsPerSecond(85)},
		},
		{
			name:     "leases, one client address",
			loads:    overload(byIP),
			duration: 4 * second,
			events:   afterBurst(),
			bounds:   []bound{admitted(1, .985, 1.001), scriptsPerSecond(85)},
		},
		{
			name:     "strict, even",
			loads:    overload(strict),
			duration: 5 * second,
			bounds:   []bound{admitted(1, .99, 1.001), anyWindow(1), shown(scriptsPerRequest(1))},
		},
		{
			name:     "strict, skewed",
			loads:    skewedOverload(strict),
			duration: 5 * second,
			bounds:   []bound{admitted(1, .99, 1.001), anyWindow(1), shown(scriptsPerRequest(1))},
		},
		{
			name:     "new client addresses only",
			loads:    []load{{limit: small, rate: 1000}},
			duration: 4 * second,
			bounds:   []bound{scriptsPerRequest(1.001), serverErrors()},
		},
		{
			name:     "sixty client addresses",
			loads:    []load{{limit: small, rate: 1800, clients: 60}},
			duration: 4 * second,
			bounds:   []bound{admitted(1, .96, 1.001), busiestClient(1)},
		},
		{
			name:     "burst of 1",
			loads:    []load{{limit: limit{keyBy: "global", rate: 50, burst: 1}, rate: 150, clients: 1}},
			duration: 5 * second,
			bounds:   []bound{admitted(1, -inf, 1.001), admittedOfExact(.95, 1.01)},
		},
		{
			name:     "cost near the burst",
			loads:    overload(limit{keyBy: "global", rate: rate, burst: 10, cost: 9}),
			duration: 4 * second,
			bounds:   []bound{admitted(1, -inf, 1.001), admittedOfExact(.95, 1.01)},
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
			bounds: []bound{admitted(1, .985, 1.001), scriptsPerSecond(85 + size*100), serverErrors(), switchesToLocal()},
		},
	}
}

// Redis is down for ten seconds. Nodes check every 5 s at most whether it is back, so the load goes on
// for a little longer than that.
func redisOutages() []scenario {
	const down, up = 3 * second, 13 * second
	outage := func(name string, loads []load, least float64, stop, start func(*benchenv.Cluster), afterwards ...bound) scenario {
		return scenario{
			name:     name,
			loads:    loads,
			duration: 20 * second,
			events:   []event{{down, redisDown, stop}, {down, "", waitForLocalLimits}, {down, limitsLocally, nil}, {up, redisUp, start}},
			bounds:   append([]bound{admittedBetween(redisDown, redisUp, least, 1.02), serverErrors(), slowChecks(redisDown, redisUp), excessWhenDown(.05)}, afterwards...),
		}
	}
	return []scenario{
		outage("Redis killed, even", overload(sharedBucket()), .95, killRedis, startRedis, excessWhenUp(.4)),
		// The cluster stays below the rate in this outage, so an exact bucket would be full at its end. The busy node's
		// share is charged; how much of the other two thirds is left depends on the order in which the nodes return.
		outage("Redis killed, skewed", skewedOverload(sharedBucket()), .80, killRedis, startRedis, excessWhenUp(.7), anyWindow(1.25)),
		outage("Redis paused, then it works off a backlog", overload(sharedBucket()), .95, pauseRedis, resumeRedis, excessWhenUp(.4)),
		{
			name:     "start during an outage",
			loads:    overload(sharedBucket()),
			duration: 6 * second,
			noRedis:  true,
			bounds:   []bound{admitted(1, .95, 1.02), serverErrors()},
		},
		{
			name:     "rolling restart during an outage",
			loads:    overload(sharedBucket()),
			duration: 11500 * time.Millisecond,
			events:   []event{{2 * second, redisDown, killRedis}, {3 * second, "", restartNode(0)}, {5 * second, "", restartNode(1)}, {7 * second, "", restartNode(2)}, {11 * second, redisUp, nil}},
			// Each restarted node begins with its share of the burst.
			bounds: []bound{admitted(2, -inf, 1.02), admittedBetween(redisDown, redisUp, .80, 1.13), serverErrors()},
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
			events:     []event{{second, faultBegins, do}},
			bounds:     append([]bound{admitted(1, .80, 1.1), serverErrors(), slowChecks(faultBegins, end)}, more...),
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
			events:   []event{{2 * second, faultBegins, do}},
			bounds:   append(bounds, serverErrors()),
		}
	}
	return []scenario{
		faulty("FLUSHALL under load", flushRedis, admitted(1, .95, 1.05)),
		// Redis knows the age of keys in seconds only, so it may evict a bucket that is in use.
		faulty("eviction (allkeys-lru)", fillRedis, admitted(1, .95, 1.05), evictedKeys()),
		faulty("out of memory (noeviction)", func(c *benchenv.Cluster) { c.Redis.Configure("maxmemory-policy", "noeviction", "maxmemory", "1") }, admitted(1, .95, 1.02)),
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
			events:     []event{{2 * second, faultBegins, do}},
			bounds:     []bound{admittedBetween(faultBegins, end, .95, most), serverErrors()},
		}
	}
	fromRedis := func(c *benchenv.Cluster) { c.RedisRelays[size-1].SetFault(harness.Hang, 1) }
	fromPeers := func(c *benchenv.Cluster) { c.Gossip.Isolate(size - 1) }
	return []scenario{
		isolated("one node cut off from Redis", fromRedis, 1.02),
		isolated("one node cut off from its peers", fromPeers, 1.02),
		// The others cannot know that this node admits its share too.
		isolated("one node cut off from both", func(c *benchenv.Cluster) { fromPeers(c); fromRedis(c) }, 1+1./size+.02),
	}
}

// otherDesigns are measured for comparison, without bounds.
func otherDesigns() []scenario {
	measured := func(name string, d design, duration time.Duration, events []event, bounds ...bound) scenario {
		for i := range bounds {
			bounds[i] = shown(bounds[i])
		}
		return scenario{
			name:     "other design: " + name,
			loads:    overload(sharedBucket()),
			duration: duration,
			design:   d,
			events:   events,
			bounds:   bounds,
		}
	}
	healthy := func(name string, d design) scenario {
		return measured(name, d, 4*second, afterBurst(), admitted(1, 0, 0), scriptsPerSecond(0), serverErrors(), slowestResponse())
	}
	outage := func(name string, d design, stop, start func(*benchenv.Cluster)) scenario {
		return measured(name, d, 8*second, []event{{2 * second, redisDown, stop}, {2 * second, limitsLocally, nil}, {6 * second, redisUp, start}},
			admittedBetween(redisDown, redisUp, 0, 0), serverErrors(), slowestResponse(), excessWhenDown(0), excessWhenUp(0))
	}
	return []scenario{
		healthy("three redis_rate calls in a row", threeCalls),
		healthy("redis_rate pipelined", pipelined),
		outage("three redis_rate calls, Redis paused", threeCalls, pauseRedis, resumeRedis),
		outage("fail open, Redis killed", failOpen, killRedis, startRedis),
		outage("R/N each without Redis, Redis killed", fixedShare, killRedis, startRedis),
	}
}

var inf = math.Inf(1)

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
