package integration

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The export of the usage is what an operator bills. These tests check that it warns whenever requests may be missing,
// and only then.

// These are parts of the warnings in a list of the usage.
const (
	noWarning   = ""
	lostData    = "lost data or was replaced"
	evictedKeys = "evicted keys"
	notReported = "has not reported"
)

// countedCalls is a rate limit that only counts each user's requests.
const countedCalls = "{name: calls, key_by: user, quota: unlimited, per: month}"

// seller is two gateway processes that count the requests of customers. They reach Redis through a relay. They have no
// cluster key, because a bill must not depend on one.
type seller struct {
	t      *testing.T
	redis  *harness.Redis
	relay  *harness.Relay
	config harness.Config
	nodes  []*harness.Node
}

// newSeller returns a seller whose nodes are not started yet.
func newSeller(t *testing.T, redis *harness.Redis) *seller {
	t.Helper()
	shop := &seller{t: t, redis: redis, relay: harness.StartRelay(t, redis.Addr)}
	shop.config = limitConfig(shop.relay.Addr, countedCalls)
	shop.config.NoClusterKey = true
	return shop
}

// startSeller returns a running seller that has served 60 customers once each, and so has a bill of 60 requests.
func startSeller(t *testing.T, redis *harness.Redis) *seller {
	t.Helper()
	shop := newSeller(t, redis)
	shop.start()
	shop.serve60Requests()
	shop.expectBill(60, noWarning)
	return shop
}

// startRedisProcess starts a Redis that can save its data and have replicas.
func startRedisProcess(t *testing.T) *harness.Redis {
	t.Helper()
	harness.Require(t, "lost usage", "redis-server")
	return harness.StartRedisServer(t, testutil.Ports(t, 1)[0], "--repl-diskless-sync-delay", "0")
}

// start starts two new nodes.
func (s *seller) start() { s.nodes = harness.StartProcesses(s.t, 2, s.config) }

// stop stops all nodes. Each reports its usage first, if it can reach Redis.
func (s *seller) stop() {
	for _, node := range s.nodes {
		node.Stop()
	}
}

// serve60Requests sends one request for each of 60 customers, to the nodes in turn.
func (s *seller) serve60Requests() {
	s.t.Helper()
	for i := range 60 {
		node := s.nodes[i%len(s.nodes)]
		if got := getAs(s.t, node, fmt.Sprint("customer", i), noPlan).Status; got != http.StatusOK {
			s.t.Fatalf("got %d, want 200", got)
		}
	}
}

// replaceOldest starts a node, and stops the oldest one.
func (s *seller) replaceOldest() {
	config := s.config
	config.Bind = testutil.Loopback(testutil.Ports(s.t, 1)[0])
	config.Join = s.nodes[len(s.nodes)-1].Cluster().Own().Address

	fresh := harness.StartProcess(s.t, config.YAML())
	fresh.Token = config.Token
	s.nodes = append(s.nodes, fresh)
	harness.WaitForMembers(s.t, s.nodes)

	s.nodes[0].Stop()
	s.nodes = s.nodes[1:]
}

// replaceAllNodes is a rolling deployment. Each new node joins the cluster before an old one stops.
func (s *seller) replaceAllNodes() {
	for range len(s.nodes) {
		s.replaceOldest()
	}
}

// cutOffRedis closes the relay, and waits until the nodes have noticed.
func (s *seller) cutOffRedis() {
	s.relay.Close()
	harness.WaitForLocalLimits(s.t, s.nodes...)
}

// list returns a node's list of a period, once it knows that all nodes have Redis.
func (s *seller) list(node *harness.Node, period string) (list usageList) {
	s.t.Helper()
	harness.WaitForRedis(s.t, s.nodes...)
	testutil.Eventually(s.t, "all nodes have Redis", func() bool {
		list = listUsage(s.t, node, "top=all&period="+period)
		return !strings.Contains(list.Warning, "cannot reach Redis")
	})
	return list
}

// expectBill checks the sum of all requests and the warning on each node, and the exit code of the export. That code is
// 3 with a warning, and otherwise 0.
func (s *seller) expectBill(wantRequests int, wantWarning string) {
	s.t.Helper()
	for _, node := range s.nodes {
		s.list(node, "current") // makes the node report its usage now
	}

	for _, node := range s.nodes {
		list := s.list(node, "current")

		requests := 0
		for _, caller := range list.Callers {
			requests += caller.Used
		}
		if requests != wantRequests {
			s.t.Fatalf("got %d requests and the warning %q, want %d requests", requests, list.Warning, wantRequests)
		}
		if !strings.Contains(list.Warning, wantWarning) || (wantWarning == noWarning && list.Warning != "") {
			s.t.Fatalf("got the warning %q, want %q", list.Warning, wantWarning)
		}
	}

	wantCode := 3 // the export has a warning
	if wantWarning == noWarning {
		wantCode = 0
	}
	env := adminEnv(s.nodes[0])
	if got := harness.Run(s.t, env, "limits", "usage", "calls", "--csv"); got.Code != wantCode {
		s.t.Errorf("got %+v, want the exit code %d", got, wantCode)
	}
}

// expectBillAfterRestart restarts all nodes at once, so that only Redis can remember, and then checks the bill.
func (s *seller) expectBillAfterRestart(wantRequests int, wantWarning string) {
	s.t.Helper()

	// The mode does not show that an outage is over, because a new node may never have noticed it.
	for _, node := range s.nodes {
		testutil.Eventually(s.t, "the node reaches Redis", func() bool {
			return node.AdminRequest(http.MethodGet, "/limits/calls?key=nobody", "").Status == http.StatusOK
		})
	}

	s.stop()
	s.start()
	s.expectBill(wantRequests, wantWarning)
}

// Outages and deployments that lose no request must not put a warning on the bill.
func TestExportRaisesNoFalseAlarm(t *testing.T) {
	t.Parallel()
	shop := newSeller(t, harness.StartRedis(t))

	// Redis is late for the first start.
	shop.relay.Close()
	shop.start()
	shop.serve60Requests()
	harness.WaitForLocalLimits(t, shop.nodes...)
	shop.relay.Open()
	since := shop.list(shop.nodes[1], "current").CountingSince
	shop.expectBill(60, noWarning)

	// A deployment loses nothing.
	shop.replaceAllNodes()
	shop.serve60Requests()
	shop.expectBill(120, noWarning)

	// Neither does a deployment in an outage without requests.
	shop.cutOffRedis()
	shop.replaceAllNodes()
	shop.relay.Open()
	shop.expectBillAfterRestart(120, noWarning)

	// Redis has been counting since the first start, which is no loss for the month before. That time has not moved,
	// and is recent; the hour is slack.
	previous := shop.list(shop.nodes[0], "previous")
	if previous.Warning != "" {
		t.Errorf("got the warning %q for the previous month, want none", previous.Warning)
	}
	if !previous.CountingSince.Equal(since) || time.Since(since) > time.Hour {
		t.Errorf("counting since %s, and at first since %s; want the start of this test", previous.CountingSince, since)
	}
}

// Redis restarts without its data. The nodes that served the 60 requests are gone, so nobody can restore them.
func TestExportWarnsOfAnEmptyRedis(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, harness.StartRedis(t))

	shop.replaceAllNodes()
	shop.cutOffRedis()
	shop.redis.Stop()
	shop.redis.Start()
	shop.relay.Open()

	shop.expectBillAfterRestart(0, lostData)
	// Redis would have had the previous month's counts too.
	if got := shop.list(shop.nodes[0], "previous").Warning; !strings.Contains(got, lostData) {
		t.Errorf("got %q for the previous month, want a warning", got)
	}
}

// Redis restarts from a backup that has 60 of 120 requests. No node that has seen the other 60 is left by then.
func TestExportWarnsOfARestoredBackup(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, startRedisProcess(t))
	shop.redis.Client.Save(t.Context()) // the backup, which Redis loads at its next start
	shop.serve60Requests()
	shop.expectBill(120, noWarning)

	shop.cutOffRedis()
	shop.replaceAllNodes()
	shop.redis.Stop()
	shop.redis.Start()
	shop.relay.Open()

	shop.expectBillAfterRestart(60, lostData)
}

// On a fresh server, the nodes start before the backup is restored. The export must not look as if Redis were new.
func TestRestoreOnAFreshServerKeepsCountingSince(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, startRedisProcess(t))
	since := shop.list(shop.nodes[0], "current").CountingSince
	shop.stop()
	shop.redis.Client.Save(t.Context()) // the backup, which Redis loads at its next start

	shop.redis.Client.FlushAll(t.Context())
	testutil.Eventually(t, "a second has passed", func() bool { return time.Since(since) > time.Second })
	shop.start()
	if got := shop.list(shop.nodes[0], "current").CountingSince; !got.After(since) {
		t.Fatalf("the empty Redis counts since %s, want a time after %s", got, since)
	}

	expectBackup := func() {
		t.Helper()
		for _, node := range shop.nodes {
			testutil.Eventually(t, "the node counts since the start of the backup", func() bool {
				var list usageList
				node.AdminRequest(http.MethodGet, "/limits/calls/usage", "").JSON(t, &list)
				return list.CountingSince.Equal(since)
			})
		}
	}
	shop.redis.Stop()
	shop.redis.Start()
	expectBackup()

	shop.expectBillAfterRestart(60, lostData)
	expectBackup()
}

// Redis comes back without the customers' counts, but with all the bookkeeping that would otherwise reveal a loss. The
// nodes still know the counts, and must write them again after any restart.
func TestNodesRestoreWhatARestartHasLostUnnoticed(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, startRedisProcess(t))

	shop.cutOffRedis()
	shop.redis.Client.Del(t.Context(), shop.redis.Client.Keys(t.Context(), "*customer*").Val()...)
	shop.redis.Client.Save(t.Context())
	shop.redis.Stop()
	shop.redis.Start()
	shop.relay.Open()

	testutil.Eventually(t, "all customers are back", func() bool {
		return len(shop.list(shop.nodes[0], "current").Callers) == 60
	})
	shop.expectBill(60, noWarning)
}

// The nodes serve 60 more requests without Redis, and are replaced by nodes without their state files. The bill has
// only the first 60, and says so.
func TestExportWarnsOfADeploymentInAnOutage(t *testing.T) {
	t.Parallel()
	shop := startSeller(t, harness.StartRedis(t))

	shop.cutOffRedis()
	shop.serve60Requests()
	shop.replaceAllNodes()
	shop.relay.Open()

	shop.expectBillAfterRestart(60, notReported)
	if got := shop.list(shop.nodes[0], "previous").Warning; got != "" {
		t.Errorf("got %q for the previous month, which has lost nothing", got)
	}
}

// Redis evicts the counts after the nodes that knew them have been replaced.
func TestExportWarnsOfEvictions(t *testing.T) {
	t.Parallel()
	redis := startRedisProcess(t)
	// With a limit of one byte, Redis evicts each key that has an expiry. Then 0 lifts the limit.
	evictAll := func() {
		redis.Configure("maxmemory-policy", "volatile-lru", "maxmemory", "1")
		testutil.Eventually(t, "Redis has evicted all that it can", func() bool {
			return len(redis.Client.Keys(t.Context(), "*customer*").Val()) == 0
		})
		redis.Configure("maxmemory", "0")
	}

	// What Redis has evicted before the first start is no reason for a warning.
	redis.Client.Set(t.Context(), "another program's customer", "", time.Hour)
	evictAll()
	shop := startSeller(t, redis)

	shop.replaceAllNodes()
	shop.cutOffRedis()
	evictAll()
	shop.relay.Open()
	shop.expectBill(0, evictedKeys) // all 60 requests are lost

	// The warning stays when the statistics of Redis no longer show the evictions.
	redis.Client.ConfigResetStat(t.Context())
	shop.expectBillAfterRestart(0, evictedKeys)
}

// Each seller has a bill of 60 requests when it moves. Only the documented way loses none, and gets no warning.
func TestExportAfterAMoveToAnotherRedis(t *testing.T) {
	t.Parallel()
	startReplica := func(shop *seller) *harness.Redis {
		replica := startRedisProcess(shop.t)
		host, port, _ := net.SplitHostPort(shop.redis.Addr)
		replica.Client.Do(shop.t.Context(), "replicaof", host, port)
		testutil.Eventually(shop.t, "the replica has the data", func() bool {
			isUp := strings.Contains(replica.Info("replication"), "master_link_status:up")
			return isUp && strings.Contains(shop.redis.Info("replication"), "state=online")
		})
		return replica
	}

	t.Run("an empty one, by a deployment", func(t *testing.T) {
		t.Parallel()
		shop := startSeller(t, harness.StartRedis(t))

		shop.config.Redis = harness.StartRedis(t).Addr
		shop.replaceAllNodes()

		shop.expectBillAfterRestart(0, lostData)
	})

	t.Run("a promoted replica, by a deployment", func(t *testing.T) {
		t.Parallel()
		shop := startSeller(t, startRedisProcess(t))
		replica := startReplica(shop)

		// Halfway through the deployment, each node has another master. The old one gets 30 of the 60 new requests.
		// Promotes it, while the old master still accepts writes.
		replica.Client.Do(t.Context(), "replicaof", "no", "one")
		shop.config.Redis = replica.Addr
		shop.replaceOldest()
		shop.serve60Requests()
		shop.replaceOldest()

		shop.expectBillAfterRestart(60+30, lostData)
	})

	t.Run("as documented", func(t *testing.T) {
		t.Parallel()
		shop := startSeller(t, startRedisProcess(t))
		replica := startReplica(shop)

		// The old master becomes read-only, so the nodes keep the next 60 requests until the address has moved.
		shop.redis.Client.Do(t.Context(), "failover")
		testutil.Eventually(t, "the replica is the master", func() bool {
			return strings.Contains(replica.Info("replication"), "role:master")
		})
		shop.serve60Requests()
		harness.WaitForLocalLimits(t, shop.nodes...)
		shop.relay.SetTarget(replica.Addr)
		shop.redis.Stop()

		shop.expectBillAfterRestart(60+60, noWarning)
	})
}

// A node without redis.mode: cluster talks to one shard. That works while the shard has all slots. Otherwise the list
// would lack the callers on the other shards, so it must fail and name the setting.
func TestOneShardIsNotTakenForAllOfRedis(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")
	shard := harness.StartRedisCluster(t, 1)[0]
	shard.Configure("cluster-require-full-coverage", "no") // keeps it serving when a slot is missing

	node := startNodeWithRedis(t, limitConfig(shard.Addr, countedCalls))
	sendRequests(t, node, 2, "ann", noPlan)
	expectUsage(t, node, "ann 2")

	// Take away the slot of ann's bucket, which no other call needs.
	bucket := shard.Client.Keys(t.Context(), "*ann*:count").Val()[0]
	shard.Client.ClusterDelSlots(t.Context(), int(shard.Client.ClusterKeySlot(t.Context(), bucket).Val()))

	expectContains(t, "the error", expectAdmin(t, node, "GET /limits/calls/usage", "", 503), "redis.mode")
}

// A client in standalone mode must refuse to list the keys of one of two shards, even if it may not ask INFO whether
// the server is part of a cluster.
func TestOneShardIsRecognizedWithoutInfo(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")
	shard := harness.StartRedisCluster(t, 2)[0]
	setRedisUser(t, shard, "default -info") // takes INFO away from the default user
	client := newRedisClient(t, redisAt(shard.Addr))

	err := client.ScanKeys(t.Context(), redisclient.KeyScan{})

	if err == nil || !strings.Contains(err.Error(), "redis.mode") {
		t.Errorf("got %v, want an error that names the setting", err)
	}
}

// If any shard is emptied while no node runs, the list must say that Redis has been counting only since then.
func TestCountingSinceCoversEveryShard(t *testing.T) {
	t.Parallel()
	shards := startRedisCluster(t)
	config := limitConfig(shards.servers[0].Addr, countedCalls)
	config.RedisMore = inRedisCluster
	config.NoClusterKey = true // a bill must not depend on one

	// countingSince runs a node just long enough to ask it.
	countingSince := func() time.Time {
		node := startNodeWithRedis(t, config)
		defer node.Stop()

		return listUsage(t, node, "").CountingSince
	}

	before := countingSince()
	for shard := range masters {
		time.Sleep(time.Until(before.Add(time.Second))) // the list has whole seconds
		shards.do(shard, "flushall")

		after := countingSince()
		if !after.After(before) {
			t.Errorf("shard %d was emptied, but Redis still counts since %s", shard, after)
		}
		before = after
	}
}
