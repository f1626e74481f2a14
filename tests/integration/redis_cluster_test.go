package integration

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	masters = 3
	slots   = 16384
)

// redisCluster is a Redis Cluster of three masters. The first one has a replica, which is last.
type redisCluster struct {
	t       *testing.T
	ports   []int
	servers []*harness.Redis
}

// startRedisCluster starts the servers. Each has the user "gateway", with only the documented rights.
func startRedisCluster(t *testing.T) *redisCluster {
	t.Helper()
	return startRedisClusterBehind(t, func(addr string) string { return addr })
}

// startRedisClusterBehind is like [startRedisCluster], but each server sends its clients to the address that announced
// returns for it, such as a relay's.
func startRedisClusterBehind(t *testing.T, announced func(addr string) string) *redisCluster {
	t.Helper()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")

	shards := &redisCluster{t: t}
	for range masters + 1 {
		ports := testutil.Ports(t, 2) // for clients and for the other servers
		_, announcedPort, _ := strings.Cut(announced(testutil.Loopback(ports[0])), ":")
		shards.ports = append(shards.ports, ports[0])
		shards.servers = append(shards.servers, harness.StartRedisServer(t, ports[0], "--cluster-enabled", "yes",
			"--cluster-port", strconv.Itoa(ports[1]), "--cluster-announce-ip", "127.0.0.1",
			"--cluster-announce-port", announcedPort,
			"--cluster-node-timeout", "600000", // only the test starts a failover
			"--repl-diskless-sync-delay", "0"))
	}

	shards.form()
	for _, server := range shards.servers {
		addRedisUser(t, server, testRights(t)+" "+documentedRights(t, rightsInCluster))
	}
	return shards
}

// form makes the servers one cluster.
func (c *redisCluster) form() {
	c.t.Helper()
	for i := range c.servers {
		c.do(i, "cluster", "set-config-epoch", i+1)
		if i < masters {
			c.do(i, "cluster", "addslotsrange", i*slots/masters, (i+1)*slots/masters-1)
		}
		if i > 0 {
			c.do(i, "cluster", "meet", "127.0.0.1", c.ports[0], c.ports[0]+1)
		}
	}

	first := c.id(0)
	testutil.Eventually(c.t, "the replica knows its master", func() bool {
		return c.servers[masters].Client.ClusterReplicate(c.t.Context(), first).Err() == nil
	})

	for _, server := range c.servers {
		testutil.Eventually(c.t, server.Addr+" sees the whole cluster", func() bool {
			info, err := server.Client.ClusterInfo(c.t.Context()).Result()
			return err == nil && strings.Contains(info, "cluster_state:ok") &&
				strings.Contains(info, fmt.Sprintf("cluster_known_nodes:%d\r", masters+1))
		})
	}
}

// do sends a command to one server.
func (c *redisCluster) do(server int, args ...any) *redis.Cmd {
	c.t.Helper()
	cmd := c.servers[server].Client.Do(c.t.Context(), args...)
	if err := cmd.Err(); err != nil {
		c.t.Fatalf("%v on %s: %v", args, c.servers[server].Addr, err)
	}
	return cmd
}

// id returns the name of a server in the cluster.
func (c *redisCluster) id(server int) string {
	c.t.Helper()
	return fmt.Sprint(c.do(server, "cluster", "myid").Val())
}

// slot returns the hash slot of a key.
func (c *redisCluster) slot(key string) int64 {
	c.t.Helper()
	slot, err := c.servers[0].Client.ClusterKeySlot(c.t.Context(), key).Result()
	if err != nil {
		c.t.Fatal(err)
	}
	return slot
}

// bucketOn returns a bucket of the limit that a given master has.
func (c *redisCluster) bucketOn(master int, limit *limiter.Limit) limiter.Bucket {
	c.t.Helper()
	for i := 0; ; i++ {
		bucket := limiter.Bucket{Limit: limit, Key: strconv.Itoa(i)}
		if int(c.slot("rate:"+bucketKey(bucket)))*masters/slots == master {
			return bucket
		}
	}
}

// clientConfig returns the settings of a client that knows two of the servers and has to find the others.
func (c *redisCluster) clientConfig() redisclient.Config {
	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeCluster
	config.Addrs = testutil.Addresses(c.ports[:2])
	config.TimeoutMS = noTimeout
	config.Username = "gateway"
	config.Password = "secret"
	return config
}

// startLimiter runs a limiter, and returns when it uses the cluster.
func (c *redisCluster) startLimiter(t *testing.T) *testLimiter {
	t.Helper()
	rateLimiter := startLimiter(t, c.clientConfig())
	rateLimiter.waitForRedis()
	return rateLimiter
}

// Rate limits and lockouts work in a Redis Cluster, also while slots move or a master fails. The subtests run one after
// the other on the same cluster, because it takes seconds to form one.
func TestRedisCluster(t *testing.T) {
	t.Parallel()
	shards := startRedisCluster(t)

	tests := []struct {
		name string
		run  func(t *testing.T, shards *redisCluster)
	}{
		{name: "DenialIsChargedNowhere", run: testDenialIsChargedNowhere},
		{name: "TwoLimitersAdmitExactly", run: testTwoLimitersAdmitExactly},
		{name: "MissingScriptIsSentAgain", run: testMissingScriptIsSentAgain},
		{name: "LeasesSaveRoundTrips", run: testLeasesSaveRoundTrips},
		{name: "Lockout", run: testLockoutInCluster},
		{name: "SlotMoves", run: testSlotMoves},
		{name: "SlotIsHalfMoved", run: testSlotIsHalfMoved},
		{name: "MasterIsKilled", run: testMasterIsKilled}, // last: the master stays dead
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			own := *shards // reports its failures to the subtest
			own.t = t
			test.run(t, &own)
		})
	}
}

// A request with buckets on three masters passes only if none of them is empty. Otherwise the other buckets are
// refunded.
func testDenialIsChargedNowhere(t *testing.T, shards *redisCluster) {
	const burst = 5
	rateLimiter := shards.startLimiter(t)
	other := shards.startLimiter(t)

	// Try each combination of empty buckets. The number has one bit for each master.
	for empty := range 1 << masters {
		isEmpty := func(master int) bool { return empty&(1<<master) != 0 }
		wantAllowed := empty == 0

		var buckets []limiter.Bucket
		for master := range masters {
			bucket := shards.bucketOn(master, hourly(fmt.Sprintf("denial%d-%d", empty, master), burst))
			if isEmpty(master) {
				other.allow(burst, bucket) // the first limiter has to find out from Redis
			}
			buckets = append(buckets, bucket)
		}

		got := rateLimiter.Check(t.Context(), buckets, nil)
		if got.Source != limiter.SourceRedis || got.Allowed != wantAllowed {
			t.Fatalf("empty buckets %03b: got %+v, want a decision by Redis, allowed %t", empty, got, wantAllowed)
		}

		for master, bucket := range buckets {
			want := burst
			if isEmpty(master) {
				want = 0
			} else if wantAllowed {
				want = burst - 1
			}
			testutil.Eventually(t, fmt.Sprintf("empty buckets %03b: bucket %d has %d tokens", empty, master, want),
				func() bool { return tokensLeft(t, shards.servers[master], bucket) == want })
		}
	}
}

// The smaller of two buckets on different masters decides. The larger one is refunded for the denied requests.
func testTwoLimitersAdmitExactly(t *testing.T, shards *redisCluster) {
	const small, large, workers, each = 50, 1000, 8, 20 // 160 requests, between the two bursts
	limiters := []*testLimiter{shards.startLimiter(t), shards.startLimiter(t)}
	buckets := []limiter.Bucket{
		shards.bucketOn(0, hourly("small", small)),
		shards.bucketOn(1, hourly("large", large)),
	}

	var allowed atomic.Int64
	var all sync.WaitGroup
	for i := range workers {
		all.Go(func() { allowed.Add(int64(limiters[i%2].allow(each, buckets...))) })
	}
	all.Wait()

	if allowed.Load() != small {
		t.Fatalf("%d of %d requests passed, want %d", allowed.Load(), workers*each, small)
	}
	testutil.Eventually(t, "the tokens are refunded", func() bool {
		return tokensLeft(t, shards.servers[1], buckets[1]) == large-small
	})
}

// Redis forgets its scripts when it restarts. Each of five requests finds none, and is still charged exactly once.
func testMissingScriptIsSentAgain(t *testing.T, shards *redisCluster) {
	rateLimiter := shards.startLimiter(t)
	buckets := []limiter.Bucket{shards.bucketOn(0, hourly("script", 5)), shards.bucketOn(2, hourly("script", 5))}

	for want := 4; want >= 0; want-- {
		for i := range masters {
			shards.do(i, "script", "flush")
		}

		got := rateLimiter.Check(t.Context(), buckets, nil)
		if got.Source != limiter.SourceRedis || got.Remaining != want {
			t.Fatalf("got %+v, want %d left, by Redis", got, want)
		}
	}
}

// A limiter leases tokens, so that most requests need no round trip. The size of a lease depends on the requests per
// second, so its clock stands still.
func testLeasesSaveRoundTrips(t *testing.T, shards *redisCluster) {
	// Without leases, each check would run a script. Any bound far below that shows that leases are used.
	const checks, fewScripts = 1000, 200
	rateLimiter := startLimiterWithClock(t, shards.clientConfig(), testutil.NewClock(time.Now()).Now)
	rateLimiter.waitForRedis()
	bucket := shards.bucketOn(1, &limiter.Limit{
		ID:       "busy",
		Scope:    limiter.ScopeUser,
		Rate:     1000,
		Capacity: 10 * checks,
		Period:   time.Second,
	})

	before := shards.servers[1].Scripts()
	if got := rateLimiter.allow(checks, bucket); got != checks {
		t.Errorf("%d of %d requests passed, want all", got, checks)
	}
	if got := shards.servers[1].Scripts() - before; got > fewScripts {
		t.Errorf("%d scripts for %d requests, want at most %d", got, checks, fewScripts)
	}
}

// A bucket moves to another master and back while it is used. The server that says that a bucket has
// moved has not charged it, so the limiter may send the request to the other one.
func testSlotMoves(t *testing.T, shards *redisCluster) {
	const burst = 1_000_000
	rateLimiter := shards.startLimiter(t)
	bucket := shards.bucketOn(1, hourly("moving", burst))
	passed, byRedis := rateLimiter.decide(1, bucket) // creates the bucket

	// Send checks without a pause, until the bucket has moved from master 1 to master 2 and back.
	checks := 1
	moved := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for isMoving := true; isMoving; checks++ {
			select {
			case <-moved:
				isMoving = false // one more check, after the move
			default:
			}
			allowed, decided := rateLimiter.decide(1, bucket)
			passed += allowed
			byRedis += decided
		}
	}()

	shards.move("rate:"+bucketKey(bucket), 1, 2)
	shards.move("rate:"+bucketKey(bucket), 2, 1)
	close(moved)
	<-stopped

	charged := burst - tokensLeft(t, shards.servers[1], bucket)
	if passed != checks {
		t.Errorf("%d of %d requests passed, want all", passed, checks)
	}
	// A check that was decided locally may not have been charged yet. None may be charged twice.
	if charged < byRedis || charged > passed {
		t.Errorf("%d requests were charged, want from %d (decided by Redis) to %d (all)", charged, byRedis, passed)
	}
}

// An interrupted resharding leaves a slot on two masters. Only the callers of that slot are decided locally.
func testSlotIsHalfMoved(t *testing.T, shards *redisCluster) {
	rateLimiter := shards.startLimiter(t)
	stuck := shards.bucketOn(1, hourly("half-moved", 1000))
	other := shards.bucketOn(1, hourly("beside-half-moved", 1000))

	slot := shards.slot("rate:" + bucketKey(stuck))
	shards.do(2, "cluster", "setslot", slot, "importing", shards.id(1))
	shards.do(1, "cluster", "setslot", slot, "migrating", shards.id(2))
	defer shards.do(2, "cluster", "setslot", slot, "stable")
	defer shards.do(1, "cluster", "setslot", slot, "stable")

	// These 20 errors are four times as many as would otherwise mean an outage.
	if _, byRedis := rateLimiter.decide(4*redisclient.FailuresToOpen, stuck); byRedis > 0 {
		t.Fatalf("Redis has decided %d requests, so the slot causes no errors", byRedis)
	}
	if allowed, byRedis := rateLimiter.decide(1, other); allowed != 1 || byRedis != 1 {
		t.Errorf("of another caller's request, %d passed and Redis decided %d, want 1 and 1", allowed, byRedis)
	}

	// TRYAGAIN is the error of Redis for a slot that is half moved.
	log := rateLimiter.log.String()
	if strings.Contains(log, "redis unavailable") || strings.Count(log, "TRYAGAIN") != 1 {
		t.Errorf("got the log %s, want one line about the key and none about an outage", log)
	}
}

// move moves the slot of a key from one master to another, as redis-cli does.
func (c *redisCluster) move(key string, from, to int) {
	slot := c.slot(key)
	c.do(to, "cluster", "setslot", slot, "importing", c.id(from))
	c.do(from, "cluster", "setslot", slot, "migrating", c.id(to))
	c.do(from, "migrate", "127.0.0.1", c.ports[to], key, 0, 60_000)
	for _, server := range []int{to, from, 0} {
		c.do(server, "cluster", "setslot", slot, "node", c.id(to))
	}
}

// The limiter uses Redis again only when all masters respond, not while one is missing.
func testMasterIsKilled(t *testing.T, shards *redisCluster) {
	rateLimiter := shards.startLimiter(t)
	buckets := []limiter.Bucket{
		shards.bucketOn(0, hourly("killed", 1000)),
		shards.bucketOn(1, hourly("alive", 1000)),
	}
	const replica = masters // the last server, which replicates the first

	checkOutage(t, rateLimiter, outage{
		begin: func() {
			inSameSlot := "rate:" + bucketKey(buckets[0]) + ":replicated"
			waitForReplica(t, shards.servers[0], inSameSlot)
			shards.servers[0].Stop()
		},
		end: func() {
			// Three good probes in a row would end an outage (probesToClose). These reach only the healthy masters,
			// so they must not.
			returns := rateLimiter.Metrics().Sum("gateway_limiter_mode_switches_total", `to="redis"`)
			probes := regexp.MustCompile(`cmdstat_incr:calls=\d+`) // a probe is an INCR
			for range 3 {
				before := probes.FindString(shards.servers[1].Info("commandstats"))
				testutil.Eventually(t, "the limiter uses the other masters", func() bool {
					return probes.FindString(shards.servers[1].Info("commandstats")) != before
				})
			}
			if rateLimiter.Metrics().Sum("gateway_limiter_mode_switches_total", `to="redis"`) != returns {
				t.Error("the limiter used Redis again while a master was missing")
			}

			shards.do(replica, "cluster", "failover", "takeover") // the replica replaces the dead master
		},
		servers: []*harness.Redis{shards.servers[replica], shards.servers[1]},
	}, buckets...)
}

// Calls for all shards travel in one batch, such as the usage that a stopping node reports. A dead master must fail
// only its own calls.
func TestFailedShardDoesNotFailOtherCalls(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")

	servers := harness.StartRedisCluster(t, masters,
		"--cluster-require-full-coverage", "no", // the other masters keep serving
		"--cluster-node-timeout", "3000") // ms until the others give up on a master
	healthy := servers[0]
	servers[2].Stop()
	testutil.Eventually(t, "the cluster has given up on its last master", func() bool {
		info := healthy.Client.ClusterInfo(t.Context()).Val()
		hasLostAThird := strings.Contains(info, "cluster_slots_fail:5462") // of 16,384 slots
		return hasLostAThird && strings.Contains(info, "cluster_state:ok")
	})

	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeCluster
	config.Addrs = []string{healthy.Addr}
	config.TimeoutMS = noTimeout

	// The key "a" belongs to the last master, and "b" to the first.
	script := redisclient.NewScript("return {1}")
	onFailed := script.NewCall(t.Context(), []any{"eval", script.Source, 1, "a"})
	onHealthy := script.NewCall(t.Context(), []any{"eval", script.Source, 1, "b"})
	newRedisClient(t, config).SendOnce(t.Context(), []redisclient.Call{onFailed, onHealthy})

	if err := onHealthy.Err(); err != nil {
		t.Errorf("the call for a healthy master has failed: %v", err)
	}
	if err := onFailed.Err(); !redisclient.WasNotExecuted(err) {
		t.Errorf("the call for the failed master got %v, want an error which says that it has not run", err)
	}
}
