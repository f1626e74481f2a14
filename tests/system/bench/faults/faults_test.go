package faults

import (
	"context"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const second = time.Second

// fault is something that happens to a cluster under load.
type fault struct {
	name       string
	inject     func(*testbed)
	tookEffect func(*testbed) bool // nil: it always does
	duration   time.Duration       // from inject to undo
	undo       func(*testbed)      // nil: the fault ends by itself
	guarantee  guarantee

	rate  int   // requests per second; 0: defaultRate
	needs setup // what the cluster needs for this fault
}

// setup is how a cluster differs from the usual one.
type setup struct {
	sentinels      bool // Redis has a replica and sentinels
	redisClock     bool // the clock of Redis can be changed
	nodeClock      bool // the clock of the last node can be changed
	traceCollector bool // all requests are traced
	fullLogDisk    bool // the last node cannot write its log
	fewDescriptors bool // the last node starts with a low limit of file descriptors
	manyUsers      bool // /free has only one upstream and the default breaker, and the load has many addresses
}

// guarantee is what must hold despite a fault. Besides, no request may be lost, no POST may reach an
// upstream twice, and the cluster must recover within recoveryTimeout.
type guarantee struct {
	failed       int           // requests at most
	onlyPosts    bool          // of those, none may be a GET
	onlyInFlight bool          // any number may fail, but only of those in flight when the fault begins
	reached      float64       // if set, any number may fail, but at most this share of them may reach an upstream
	stall        time.Duration // the slowest response
	admitted     float64       // at most, of what the rate limit allows
	fullBuckets  float64       // how often the limit begins with a full bucket: twice if Redis loses its data
}

// Most faults must not be noticed by clients: no request fails or takes more than a second. Local limits may admit 2 %
// more than Redis.
func unnoticed() guarantee { return guarantee{stall: second, admitted: 1.02, fullBuckets: 1} }

// While Redis responds late, nodes admit requests locally that they charge in Redis later.
func unnoticedWithLateRedis() guarantee {
	return guarantee{stall: second, admitted: 1.1, fullBuckets: 1}
}

// unnoticedWithLostData is like unnoticed, but each bucket is full a second time.
func unnoticedWithLostData() guarantee {
	return guarantee{stall: second, admitted: 1.02, fullBuckets: 2}
}

// After a failover, the nodes can return a second apart. The first one finds a refilled bucket that lacks the usage
// of the others. That gains a caller up to (N-1)/N² of the burst, which is the quarter that limiter/DESIGN.md allows.
func unnoticedWithStaggeredReturn() guarantee {
	return guarantee{stall: second, admitted: 1, fullBuckets: 1.25}
}

// faults returns all faults. Those of a node affect the last node, and those of an upstream the first of the two
// upstreams that share a route.
func faults() []fault {
	return slices.Concat(
		redisFaults(), nodeFaults(), partitions(), upstreamFaults(), otherFaults(), clockFaults(), operations(),
	)
}

// shortFaults are small enough for a busy machine.
func shortFaults() []fault {
	short := []fault{redisFaults()[0], upstreamFaults()[0]}
	for i := range short {
		short[i].rate = 60
		short[i].duration = second
	}
	return short
}

// redisFaults make Redis unusable for all nodes, which then limit locally.
func redisFaults() []fault {
	setFault := func(f harness.Fault, ratio float64) func(*testbed) {
		return func(t *testbed) { t.SetRedisFault(f, ratio) }
	}
	return []fault{
		{
			name:       "redis killed",
			duration:   6 * second,
			guarantee:  unnoticedWithLostData(),
			tookEffect: allLimitLocally,
			inject:     func(t *testbed) { t.Redis.Stop() },
			undo:       func(t *testbed) { t.Redis.Start() },
		},
		{
			name:       "redis paused",
			duration:   6 * second,
			guarantee:  unnoticed(),
			tookEffect: allLimitLocally,
			inject:     func(t *testbed) { t.Redis.Signal(syscall.SIGSTOP) },
			undo:       func(t *testbed) { t.Redis.Signal(syscall.SIGCONT) },
		},
		{
			name:       "redis slow",
			duration:   6 * second,
			guarantee:  unnoticedWithLateRedis(),
			tookEffect: allLimitLocally,
			inject:     setFault(harness.Slow, 1),
			undo:       setFault(harness.NoFault, 0),
		},
		{
			name:       "redis refuses connections",
			duration:   6 * second,
			guarantee:  unnoticed(),
			tookEffect: allLimitLocally,
			inject:     func(t *testbed) { forEach(t.RedisRelays, (*harness.Relay).Close) },
			undo:       func(t *testbed) { forEach(t.RedisRelays, (*harness.Relay).Open) },
		},
		{
			name:       "redis out of memory",
			duration:   6 * second,
			guarantee:  unnoticed(),
			tookEffect: allLimitLocally,
			inject:     func(t *testbed) { t.Redis.Configure("maxmemory-policy", "noeviction", "maxmemory", "1") },
			undo:       func(t *testbed) { t.Redis.Configure("maxmemory", "0") },
		},
		{
			// The fault ends when the sentinels have made the replica the master.
			name:       "redis fails over",
			needs:      setup{sentinels: true},
			guarantee:  unnoticedWithStaggeredReturn(),
			tookEffect: allLimitLocally,
			inject:     func(t *testbed) { t.Redis.Stop() },
		},
	}
}

// nodeFaults stop the last node, or take a resource from it.
func nodeFaults() []fault {
	return []fault{
		{
			// nginx reads no requests, so it cannot send any again, not even a GET.
			name:     "node killed",
			duration: 6 * second,
			guarantee: guarantee{
				onlyInFlight: true,
				stall:        second,
				admitted:     1.02,
				fullBuckets:  1,
			},
			inject: func(t *testbed) { t.Nodes[last].Kill() },
			undo:   func(t *testbed) { t.StartNode(last) },
		},
		{
			// The kernel still accepts connections for the node, so nginx keeps passing them on. Their requests wait.
			// Those that the node had begun get a 504 from it, if their timeout is over when it resumes.
			name:     "node paused for 10 s",
			duration: 10 * second,
			guarantee: guarantee{
				onlyInFlight: true,
				stall:        12 * second,
				admitted:     1.1,
				fullBuckets:  1,
			},
			inject: func(t *testbed) { t.Nodes[last].Signal(syscall.SIGSTOP) },
			undo:   func(t *testbed) { t.Nodes[last].Signal(syscall.SIGCONT) },
		},
		{
			// New connections wait behind the slow clients, of which the node accepts 64 at a time.
			name:      "node out of file descriptors",
			needs:     setup{fewDescriptors: true},
			duration:  8 * second,
			guarantee: guarantee{stall: 7 * second, admitted: 1.02, fullBuckets: 1},
			inject:    (*testbed).exhaustDescriptors,
			tookEffect: func(t *testbed) bool {
				_, responds := t.Status(last)
				return !responds
			},
			undo: func(t *testbed) { t.slowRequests.Wait() },
		},
		{
			name:       "disk full under a node's log",
			needs:      setup{fullLogDisk: true},
			duration:   6 * second,
			guarantee:  unnoticed(),
			inject:     func(*testbed) {}, // the disk is full from the start
			tookEffect: func(t *testbed) bool { return t.Nodes[last].Metrics().Sum("gateway_log_dropped_total") > 0 },
		},
	}
}

// partitions cut the last node off from Redis, from the other nodes, or from both.
func partitions() []fault {
	fromRedis := func(t *testbed) { t.RedisRelays[last].SetFault(harness.Hang, 1) }
	fromPeers := func(t *testbed) { t.Gossip.Isolate(last) }
	reconnect := func(t *testbed) {
		t.Gossip.Isolate(harness.NoNode)
		t.RedisRelays[last].SetFault(harness.NoFault, 0)
	}
	isAlone := func(t *testbed) bool {
		status, responds := t.Status(last)
		return responds && status.Members == 1
	}
	return []fault{
		{
			name:       "node cut off from redis",
			duration:   8 * second,
			guarantee:  unnoticed(),
			inject:     fromRedis,
			tookEffect: oneLimitsLocally,
			undo:       reconnect,
		},
		{
			name:       "node cut off from its peers",
			duration:   15 * second,
			guarantee:  unnoticed(),
			inject:     fromPeers,
			tookEffect: isAlone,
			undo:       reconnect,
		},
		{
			// The others cannot know that this node admits its share too.
			name:     "node cut off from both",
			duration: 15 * second,
			guarantee: guarantee{
				stall:       second,
				admitted:    1 + 1./size + .02,
				fullBuckets: 1,
			},
			inject: func(t *testbed) {
				fromRedis(t)
				fromPeers(t)
			},
			tookEffect: isAlone,
			undo:       reconnect,
		},
	}
}

// upstreamFaults make the first upstream fail. The gateway's retries and circuit breakers limit the damage.
func upstreamFaults() []fault {
	// The breakers of three nodes open after 7 failures, and up to 6 probes fail. The gateway sends GETs
	// to the other upstream, unless the response had begun. A third of the requests goes to the failing
	// upstream, a quarter of them POSTs. Those in flight fail too, and those sent before the breakers of
	// all nodes are open.
	const (
		opening  = 7 + 6
		stall    = 1500 * time.Millisecond
		inFlight = int(defaultRate / 3 * (responseTime + signalTime) / second)
		posts    = (inFlight + 3) / 4
		waiting  = defaultRate / 3 // in the second that the route waits for a response
		restarts = 6
	)
	// how is a query that harness.Upstream understands. moreFailures may happen besides those that open the breakers.
	failing := func(name, how string, moreFailures int) fault {
		return fault{
			name:       "upstream " + name,
			duration:   6 * second,
			tookEffect: breakerOpens,
			guarantee:  guarantee{failed: opening + moreFailures, stall: stall, admitted: 1.02, fullBuckets: 1},
			inject:     func(t *testbed) { t.Upstreams[0].Fail(how) },
			undo:       func(t *testbed) { t.Upstreams[0].Heal() },
		}
	}
	delay := "delay_ms=" + strconv.Itoa(int(responseTime.Milliseconds()))
	halfClosed := failing("half-closes connections after responses", "half_close=after&"+delay, 0)
	// The responses are complete, but a connection can be reused just before the upstream's FIN arrives
	// (RFC 9112, section 9.3.1). Then a GET is sent again, and a POST fails.
	halfClosed.guarantee = guarantee{failed: posts, onlyPosts: true, stall: second, admitted: 1.02, fullBuckets: 1}
	halfClosed.tookEffect = nil
	return []fault{
		{
			name:       "upstream refuses connections",
			duration:   6 * second,
			tookEffect: breakerOpens,
			guarantee:  guarantee{onlyInFlight: true, stall: stall, admitted: 1.02, fullBuckets: 1},
			inject:     func(t *testbed) { t.Upstreams[0].Stop() },
			undo:       func(t *testbed) { t.Upstreams[0].Start() },
		},
		failing("resets connections in the middle of responses", "reset=mid&"+delay, inFlight),
		failing("sends malformed responses", "malformed=1&"+delay, posts),
		// 3 s are more than the timeout_ms of the route, which is 1 s.
		failing("is slow", "delay_ms=3000", waiting), // without try_timeout_ms, no time is left for a retry
		failing("half-closes connections instead of responding", "half_close=1&"+delay, posts),
		halfClosed,
		{
			name:       "only upstream hangs for a minute, with 5,000 users",
			needs:      setup{manyUsers: true},
			duration:   time.Minute,
			guarantee:  guarantee{reached: 0.2, stall: stall, admitted: 1.02, fullBuckets: 1},
			inject:     func(t *testbed) { t.Upstreams[0].Fail("delay_ms=3000") },
			tookEffect: breakerOpens,
			undo:       func(t *testbed) { t.Upstreams[0].Heal() },
		},
		{
			name: "upstream restarts each second",
			guarantee: guarantee{
				failed:      restarts * posts,
				stall:       stall,
				admitted:    1.02,
				fullBuckets: 1,
			},
			inject: func(t *testbed) {
				for range restarts {
					t.Upstreams[0].Stop()
					time.Sleep(second / 2)
					t.Upstreams[0].Start()
					time.Sleep(second / 2)
				}
			},
		},
	}
}

// otherFaults affect components outside the request path.
func otherFaults() []fault {
	losesTraces := func(t *testbed) bool { return t.Nodes[last].Metrics().Sum("gateway_trace_spans_dropped_total") > 0 }
	isRejected := func(t *testbed) bool { return t.Nodes[last].Log.Line("config reload failed") != "" }
	restore := func(t *testbed) { t.Nodes[last].Replace(t.Configs[last].YAML()) }
	return []fault{
		{
			name:       "trace collector refuses connections",
			needs:      setup{traceCollector: true},
			duration:   8 * second,
			guarantee:  unnoticed(),
			inject:     func(t *testbed) { t.collector.Close() },
			tookEffect: losesTraces,
			undo:       func(t *testbed) { t.collector.Open() },
		},
		{
			name:       "trace collector does not respond",
			needs:      setup{traceCollector: true},
			duration:   8 * second,
			guarantee:  unnoticed(),
			inject:     func(t *testbed) { t.collector.SetFault(harness.Hang, 1) },
			tookEffect: losesTraces,
			undo:       func(t *testbed) { t.collector.SetFault(harness.NoFault, 0) },
		},
		{
			name:       "configuration invalid",
			duration:   4 * second,
			guarantee:  unnoticed(),
			tookEffect: isRejected,
			undo:       restore,
			inject:     func(t *testbed) { t.Nodes[last].Replace("routes: [nonsense\n") },
		},
		{
			name:       "configuration half-written",
			duration:   4 * second,
			guarantee:  unnoticed(),
			tookEffect: isRejected,
			inject: func(t *testbed) {
				text := t.changedConfig(last, 1)
				t.write(t.Nodes[last].File, text[:len(text)/2])
			},
			undo: func(t *testbed) { t.write(t.Nodes[last].File, t.Configs[last].YAML()) },
		},
		{
			name:      "configuration replaced by a symbolic link",
			duration:  4 * second,
			guarantee: unnoticed(),
			inject: func(t *testbed) {
				t.link("..v1", t.Configs[last].YAML())
				t.link("..v2", t.changedConfig(last, 1))
			},
			tookEffect: func(t *testbed) bool {
				return t.CountNodes(func(s benchenv.Status) bool { return s.Configs == 2 }) > 0
			},
			undo: func(t *testbed) { t.link("..v3", t.Configs[last].YAML()) },
		},
	}
}

// clockFaults set the wall clock of Redis or of the last node, and set it back after five seconds.
func clockFaults() []fault {
	redis := func(name string, change time.Duration) fault {
		return fault{
			// A bucket is full again when the clock jumps ahead.
			name:      name,
			needs:     setup{redisClock: true},
			duration:  5 * second,
			guarantee: unnoticedWithLostData(),
			inject:    func(t *testbed) { t.redisClock.set(t.TB, change) },
			tookEffect: func(t *testbed) bool {
				now, err := t.Redis.Client.Time(context.Background()).Result()
				return err == nil && time.Until(now).Round(time.Minute) == change
			},
			undo: func(t *testbed) { t.redisClock.set(t.TB, 0) },
		}
	}
	node := func(name string, change time.Duration) fault {
		return fault{
			name:      name,
			needs:     setup{nodeClock: true},
			duration:  5 * second,
			guarantee: unnoticed(),
			inject:    func(t *testbed) { t.nodeClock.Store(int64(change)) },
			undo:      func(t *testbed) { t.nodeClock.Store(0) },
		}
	}
	return []fault{
		redis("redis' clock an hour ahead", time.Hour),
		redis("redis' clock an hour behind", -time.Hour),
		node("a node's clock an hour ahead", time.Hour),
		node("a node's clock an hour behind", -time.Hour),
	}
}

// operations are not faults, but what operators do. No request may fail.
func operations() []fault {
	const rate, reloads = 1000, 40 // 20,000 requests in 20 s
	return []fault{
		{
			name:      "rolling restart",
			rate:      rate,
			duration:  20 * second,
			guarantee: unnoticed(),
			inject: func(t *testbed) {
				for i := range size {
					t.RestartNode(i)
					t.WaitUntilHealthy()
				}
			},
		},
		{
			name:      "forty reloads",
			rate:      rate,
			duration:  20 * second,
			guarantee: unnoticed(),
			inject: func(t *testbed) {
				for version := range reloads {
					for i := range size {
						t.Nodes[i].Replace(t.changedConfig(i, version+1))
					}
					time.Sleep(second / 2)
				}
			},
			undo: func(t *testbed) {
				for i := range size {
					t.Nodes[i].Replace(t.Configs[i].YAML())
				}
			},
		},
		{
			name:      "scale from 3 to 5 to 2",
			duration:  10 * second,
			guarantee: unnoticed(),
			inject: func(t *testbed) {
				for i := size; i < maxSize; i++ {
					t.StartNode(i)
				}
				t.Balancer.SetNodes(t.Addrs())
				t.WaitUntilHealthy()
				time.Sleep(3 * second)

				leaving := t.Nodes[2:]
				t.Nodes = t.Nodes[:2]
				for _, n := range leaving {
					n.Signal(syscall.SIGTERM)
				}
				for _, n := range leaving {
					n.ExitCode()
				}
				t.Balancer.SetNodes(t.Addrs())
			},
		},
	}
}

func forEach[T any](all []T, do func(T)) {
	for _, one := range all {
		do(one)
	}
}

func allLimitLocally(t *testbed) bool      { return t.CountNodes(limitsLocally) == len(t.Nodes) }
func oneLimitsLocally(t *testbed) bool     { return t.CountNodes(limitsLocally) > 0 }
func limitsLocally(s benchenv.Status) bool { return s.Limits == "local" }
func breakerOpens(t *testbed) bool {
	return t.CountNodes(func(s benchenv.Status) bool { return s.OpenBreakers > 0 }) > 0
}
