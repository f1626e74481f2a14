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

func startRedisCluster(t *testing.T) *redisCluster {
	t.Helper()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")

	c := &redisCluster{t: t}
	for range masters + 1 {
		ports := testutil.Ports(t, 2) // for clients and for the other servers
		c.ports = append(c.ports, ports[0])
		c.servers = append(c.servers, harness.StartRedisServer(t, ports[0], "--cluster-enabled", "yes",
			"--cluster-port", strconv.Itoa(ports[1]), "--cluster-announce-ip", "127.0.0.1",
			"--cluster-node-timeout", "600000", // only the test starts a failover
			"--repl-diskless-sync-delay", "0"))
	}

	c.form()
	for _, server := range c.servers {
		addRedisUser(t, server, testRights(t)+" "+documentedRights(t, rightsInCluster))
	}
	return c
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

func (c *redisCluster) id(server int) string {
	c.t.Helper()
	return fmt.Sprint(c.do(server, "cluster", "myid").Val())
}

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
		b := limiter.Bucket{Limit: limit, Key: strconv.Itoa(i)}
		if int(c.slot("rate:"+bucketKey(b)))*masters/slots == master {
			return b
		}
	}
}

// startLimiter runs a limiter that knows two of the servers and has to find the others.
func (c *redisCluster) startLimiter(t *testing.T, now func() time.Time) *testLimiter {
	t.Helper()
	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeCluster
	config.Addrs = testutil.Addresses(c.ports[:2])
	config.TimeoutMS = noTimeout
	config.Username = "gateway"
	config.Password = "secret"

	l := startLimiter(t, config, now)
	l.waitForRedis()
	return l
}

func TestRedisCluster(t *testing.T) {
	t.Parallel()
	c := startRedisCluster(t)
	for _, test := range []struct {
		name string
		run  func(t *testing.T, c *redisCluster)
	}{
		{name: "DenialIsChargedNowhere", run: testDenialIsChargedNowhere},
		{name: "TwoLimitersAdmitExactly", run: testTwoLimitersAdmitExactly},
		{name: "MissingScriptIsSentAgain", run: testMissingScriptIsSentAgain},
		{name: "LeasesSaveRoundTrips", run: testLeasesSaveRoundTrips},
		{name: "Lockout", run: testLockoutInCluster},
		{name: "SlotMoves", run: testSlotMoves},
		{name: "SlotIsHalfMoved", run: testSlotIsHalfMoved},
		{name: "MasterIsKilled", run: testMasterIsKilled}, // last: the master stays dead
	} {
		t.Run(test.name, func(t *testing.T) {
			own := *c
			own.t = t
			test.run(t, &own)
		})
	}
}

// A request with buckets on three masters passes only if none of them is empty. Otherwise the other buckets are
// refunded.
func testDenialIsChargedNowhere(t *testing.T, c *redisCluster) {
	const burst = 5
	l := c.startLimiter(t, nil)
	other := c.startLimiter(t, nil)

	for empty := range 1 << masters { // one bit for each master
		var buckets []limiter.Bucket
		for i := range masters {
			b := c.bucketOn(i, hourly(fmt.Sprintf("denial%d-%d", empty, i), burst))
			if empty&(1<<i) != 0 {
				other.allow(burst, b) // l has to find out
			}
			buckets = append(buckets, b)
		}

		if d := l.Check(t.Context(), buckets, nil); d.Source != limiter.SourceRedis || d.Allowed != (empty == 0) {
			t.Fatalf("empty buckets %03b: got %+v, want a decision by Redis, allowed %t", empty, d, empty == 0)
		}

		for i, b := range buckets {
			want := burst
			if empty&(1<<i) != 0 {
				want = 0
			} else if empty == 0 {
				want = burst - 1
			}
			testutil.Eventually(t, fmt.Sprintf("empty buckets %03b: bucket %d has %d tokens", empty, i, want),
				func() bool { return tokensLeft(t, c.servers[i], b) == want })
		}
	}
}

// The smaller of two buckets on different masters decides. The larger one is refunded for the denied requests.
func testTwoLimitersAdmitExactly(t *testing.T, c *redisCluster) {
	const small, large, workers, each = 50, 1000, 8, 20
	limiters := []*testLimiter{c.startLimiter(t, nil), c.startLimiter(t, nil)}
	b := []limiter.Bucket{c.bucketOn(0, hourly("small", small)), c.bucketOn(1, hourly("large", large))}

	var allowed atomic.Int64
	var all sync.WaitGroup
	for i := range workers {
		all.Go(func() { allowed.Add(int64(limiters[i%2].allow(each, b...))) })
	}
	all.Wait()

	if allowed.Load() != small {
		t.Fatalf("%d of %d requests passed, want %d", allowed.Load(), workers*each, small)
	}
	testutil.Eventually(t, "the tokens are refunded", func() bool {
		return tokensLeft(t, c.servers[1], b[1]) == large-small
	})
}

func testMissingScriptIsSentAgain(t *testing.T, c *redisCluster) {
	l := c.startLimiter(t, nil)
	b := []limiter.Bucket{c.bucketOn(0, hourly("script", 5)), c.bucketOn(2, hourly("script", 5))}

	for want := 4; want >= 0; want-- {
		for i := range masters {
			c.do(i, "script", "flush")
		}
		if d := l.Check(t.Context(), b, nil); d.Source != limiter.SourceRedis || d.Remaining != want {
			t.Fatalf("got %+v, want %d left, by Redis", d, want)
		}
	}
}

// A limiter leases tokens, so that most requests need no round trip. The size of a lease depends on the requests per
// second, so its clock stands still.
func testLeasesSaveRoundTrips(t *testing.T, c *redisCluster) {
	const checks, fewScripts = 1000, 200
	start := time.Now()
	l := c.startLimiter(t, func() time.Time { return start })
	b := c.bucketOn(1, &limiter.Limit{
		ID:       "busy",
		Scope:    limiter.ScopeUser,
		Rate:     1000,
		Capacity: 10 * checks,
		Period:   time.Second,
	})

	before := c.servers[1].Scripts()
	if got := l.allow(checks, b); got != checks {
		t.Errorf("%d of %d requests passed, want all", got, checks)
	}
	if got := c.servers[1].Scripts() - before; got > fewScripts {
		t.Errorf("%d scripts for %d requests, want at most %d", got, checks, fewScripts)
	}
}

// A bucket moves to another master and back while it is used. The server that says that a bucket has
// moved has not charged it, so the limiter may send the request to the other one.
func testSlotMoves(t *testing.T, c *redisCluster) {
	const burst = 1_000_000
	l := c.startLimiter(t, nil)
	b := c.bucketOn(1, hourly("moving", burst))
	passed, byRedis := l.decide(1, b) // creates the bucket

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
			allowed, decided := l.decide(1, b)
			passed += allowed
			byRedis += decided
		}
	}()

	c.move("rate:"+bucketKey(b), 1, 2)
	c.move("rate:"+bucketKey(b), 2, 1)
	close(moved)
	<-stopped

	charged := burst - tokensLeft(t, c.servers[1], b)
	if charged < byRedis || charged > passed || passed != checks {
		t.Errorf("%d of %d requests passed, %d of them by Redis, and %d were charged", passed, checks, byRedis, charged)
	}
}

// An interrupted resharding leaves a slot on two masters. Only the callers of that slot are decided locally.
func testSlotIsHalfMoved(t *testing.T, c *redisCluster) {
	l := c.startLimiter(t, nil)
	stuck := c.bucketOn(1, hourly("half-moved", 1000))
	other := c.bucketOn(1, hourly("beside-half-moved", 1000))

	slot := c.slot("rate:" + bucketKey(stuck))
	c.do(2, "cluster", "setslot", slot, "importing", c.id(1))
	c.do(1, "cluster", "setslot", slot, "migrating", c.id(2))
	defer c.do(2, "cluster", "setslot", slot, "stable")
	defer c.do(1, "cluster", "setslot", slot, "stable")

	if _, byRedis := l.decide(4*redisclient.FailuresToOpen, stuck); byRedis > 0 {
		t.Fatalf("Redis has decided %d requests, so the slot causes no errors", byRedis)
	}
	if allowed, byRedis := l.decide(1, other); allowed != 1 || byRedis != 1 {
		t.Errorf("of another caller's request, %d passed and Redis decided %d, want 1 and 1", allowed, byRedis)
	}
	if log := l.log.String(); strings.Contains(log, "redis unavailable") || strings.Count(log, "TRYAGAIN") != 1 {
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
func testMasterIsKilled(t *testing.T, c *redisCluster) {
	l := c.startLimiter(t, nil)
	b := []limiter.Bucket{c.bucketOn(0, hourly("killed", 1000)), c.bucketOn(1, hourly("alive", 1000))}

	checkOutage(t, l, outage{
		begin: func() {
			waitForReplica(t, c.servers[0], "rate:"+bucketKey(b[0])+":replicated") // braces: in the same slot
			c.servers[0].Stop()
		},
		end: func() {
			returns := l.Metrics().Sum("gateway_limiter_mode_switches_total", `to="redis"`)
			probes := regexp.MustCompile(`cmdstat_incr:calls=\d+`)
			for range 3 {
				before := probes.FindString(c.servers[1].Info("commandstats"))
				testutil.Eventually(t, "the limiter uses the other masters", func() bool {
					return probes.FindString(c.servers[1].Info("commandstats")) != before
				})
			}
			if l.Metrics().Sum("gateway_limiter_mode_switches_total", `to="redis"`) != returns {
				t.Error("the limiter used Redis again while a master was missing")
			}

			c.do(masters, "cluster", "failover", "takeover")
		},
		servers: []*harness.Redis{c.servers[masters], c.servers[1]},
	}, b...)
}

// Calls for all shards travel in one batch, such as the usage that a stopping node reports.
func TestFailedShardDoesNotFailOtherCalls(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")

	servers := harness.StartRedisCluster(t, 3, "--cluster-require-full-coverage", "no", "--cluster-node-timeout", "3000")
	healthy := servers[0]
	servers[2].Stop()
	testutil.Eventually(t, "the cluster has given up on its last master", func() bool {
		info := healthy.Client.ClusterInfo(t.Context()).Val()
		return strings.Contains(info, "cluster_slots_fail:5462") && strings.Contains(info, "cluster_state:ok")
	})

	config := redisclient.DefaultConfig()
	config.Mode = redisclient.ModeCluster
	config.Addrs = []string{healthy.Addr}
	config.TimeoutMS = noTimeout

	onFailed := redisclient.NewCall(t.Context(), []any{"eval", "return {1}", 1, "a"})
	onHealthy := redisclient.NewCall(t.Context(), []any{"eval", "return {1}", 1, "b"})
	redisclient.SendOnce(t.Context(), newRedisClient(t, config), []redisclient.Call{onFailed, onHealthy})

	if err := onHealthy.Err(); err != nil {
		t.Errorf("the call for a healthy master has failed: %v", err)
	}
	if err := onFailed.Err(); !redisclient.WasNotExecuted(err) {
		t.Errorf("the call for the failed master got %v, want an error which says that it has not run", err)
	}
}
