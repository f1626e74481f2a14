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

// These are parts of the warnings in a list of the usage.
const (
	noWarning   = ""
	lostData    = "lost data or was replaced"
	evictedKeys = "evicted keys"
	notReported = "has not reported"
)

const countedCalls = "key_by: user, quota: unlimited, per: month"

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
	s := &seller{t: t, redis: redis, relay: harness.StartRelay(t, redis.Addr)}
	s.config = callsConfig(s.relay.Addr, countedCalls)
	s.config.NoClusterKey = true
	return s
}

// startSeller returns a running seller that has served 60 customers once.
func startSeller(t *testing.T, redis *harness.Redis) *seller {
	t.Helper()
	s := newSeller(t, redis)
	s.start()
	s.serve()
	s.expectBill(60, noWarning)
	return s
}

// startRedisProcess starts a Redis that can save its data and have replicas.
func startRedisProcess(t *testing.T) *harness.Redis {
	t.Helper()
	harness.Require(t, "lost usage", "redis-server")
	return harness.StartRedisServer(t, testutil.Ports(t, 1)[0], "--repl-diskless-sync-delay", "0")
}

func (s *seller) start() { s.nodes = harness.StartProcesses(s.t, 2, s.config) }

func (s *seller) stop() {
	for _, n := range s.nodes {
		n.Stop()
	}
}

// serve sends one request for each of 60 customers.
func (s *seller) serve() {
	s.t.Helper()
	for i := range 60 {
		if got := callAs(s.t, s.nodes[i%len(s.nodes)], fmt.Sprint("customer", i), "", 1).Status; got != http.StatusOK {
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

func (s *seller) deploy() {
	for range len(s.nodes) {
		s.replaceOldest()
	}
}

func (s *seller) cutOffRedis() {
	s.relay.Close()
	harness.WaitForLocalLimits(s.t, s.nodes...)
}

// list returns a node's list of a period, once it knows that all nodes have Redis.
func (s *seller) list(n *harness.Node, period string) (list usageList) {
	s.t.Helper()
	harness.WaitForRedis(s.t, s.nodes...)
	testutil.Eventually(s.t, "all nodes have Redis", func() bool {
		list = listUsage(s.t, n, "top=all&period="+period)
		return !strings.Contains(list.Warning, "cannot reach Redis")
	})
	return list
}

// expectBill checks the sum of all requests and the warning on each node, and the exit code of the export.
func (s *seller) expectBill(wantRequests int, wantWarning string) {
	s.t.Helper()
	for _, n := range s.nodes {
		s.list(n, "current") // makes the node report its usage now
	}

	for _, n := range s.nodes {
		list := s.list(n, "current")

		requests := 0
		for _, caller := range list.Callers {
			requests += caller.Used
		}
		isWarned := strings.Contains(list.Warning, wantWarning) && (list.Warning == "") == (wantWarning == noWarning)
		if requests != wantRequests || !isWarned {
			s.t.Fatalf("got %d requests and the warning %q, want %d and %q", requests, list.Warning, wantRequests, wantWarning)
		}
	}

	wantCode := 3
	if wantWarning == noWarning {
		wantCode = 0
	}
	env := []string{"GATEWAY_ADMIN=" + s.nodes[0].Admin, "ADMIN_TOKEN=" + s.config.Token}
	if got := harness.Run(s.t, env, "limits", "usage", "calls", "--csv"); got.Code != wantCode {
		s.t.Errorf("got %+v, want the exit code %d", got, wantCode)
	}
}

// expectLastingBill restarts all nodes at once, so that only Redis can remember, and then checks the bill.
func (s *seller) expectLastingBill(wantRequests int, wantWarning string) {
	s.t.Helper()

	// The mode does not show that an outage is over, because a new node may never have noticed it.
	for _, n := range s.nodes {
		testutil.Eventually(s.t, "the node reaches Redis", func() bool {
			return n.AdminRequest(http.MethodGet, "/limits/calls?key=nobody", "").Status == http.StatusOK
		})
	}

	s.stop()
	s.start()
	s.expectBill(wantRequests, wantWarning)
}

func TestExportRaisesNoFalseAlarm(t *testing.T) {
	t.Parallel()
	s := newSeller(t, harness.StartRedis(t))

	// Redis is late for the first start.
	s.relay.Close()
	s.start()
	s.serve()
	harness.WaitForLocalLimits(t, s.nodes...)
	s.relay.Open()
	since := s.list(s.nodes[1], "current").CountingSince
	s.expectBill(60, noWarning)

	// A deployment loses nothing, and neither does one in an outage without requests.
	s.deploy()
	s.serve()
	s.expectBill(120, noWarning)
	s.cutOffRedis()
	s.deploy()
	s.relay.Open()
	s.expectLastingBill(120, noWarning)

	previous := s.list(s.nodes[0], "previous")
	if previous.Warning != "" || !previous.CountingSince.Equal(since) || time.Since(since) > time.Hour {
		t.Errorf("got the warning %q and the start %s, want none and %s", previous.Warning, previous.CountingSince, since)
	}
}

func TestExportWarnsOfAnEmptyRedis(t *testing.T) {
	t.Parallel()
	s := startSeller(t, harness.StartRedis(t))

	s.deploy()
	s.cutOffRedis()
	s.redis.Stop()
	s.redis.Start()
	s.relay.Open()

	s.expectLastingBill(0, lostData)
	if got := s.list(s.nodes[0], "previous").Warning; !strings.Contains(got, lostData) {
		t.Errorf("got %q for the previous month, want a warning", got)
	}
}

// No node that has seen the newer data is left when the backup appears.
func TestExportWarnsOfARestoredBackup(t *testing.T) {
	t.Parallel()
	s := startSeller(t, startRedisProcess(t))
	s.redis.Client.Save(t.Context())
	s.serve()
	s.expectBill(120, noWarning)

	s.cutOffRedis()
	s.deploy()
	s.redis.Stop()
	s.redis.Start()
	s.relay.Open()

	s.expectLastingBill(60, lostData)
}

// Redis comes back without the last requests, but with all counters that could reveal it.
func TestNodesRestoreWhatARestartHasLostUnnoticed(t *testing.T) {
	t.Parallel()
	s := startSeller(t, startRedisProcess(t))

	s.cutOffRedis()
	s.redis.Client.Del(t.Context(), s.redis.Client.Keys(t.Context(), "*customer*").Val()...)
	s.redis.Client.Save(t.Context())
	s.redis.Stop()
	s.redis.Start()
	s.relay.Open()

	testutil.Eventually(t, "all customers are back", func() bool { return len(s.list(s.nodes[0], "current").Callers) == 60 })
	s.expectBill(60, noWarning)
}

func TestExportWarnsOfADeploymentInAnOutage(t *testing.T) {
	t.Parallel()
	s := startSeller(t, harness.StartRedis(t))

	s.cutOffRedis()
	s.serve()
	s.deploy()
	s.relay.Open()

	s.expectLastingBill(60, notReported)
	if got := s.list(s.nodes[0], "previous").Warning; got != "" {
		t.Errorf("got %q for the previous month, which has lost nothing", got)
	}
}

func TestExportWarnsOfEvictions(t *testing.T) {
	t.Parallel()
	redis := startRedisProcess(t)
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
	s := startSeller(t, redis)

	s.deploy()
	s.cutOffRedis()
	evictAll()
	s.relay.Open()
	s.expectBill(0, evictedKeys)

	redis.Client.ConfigResetStat(t.Context())
	s.expectLastingBill(0, evictedKeys)
}

func TestExportAfterAMoveToAnotherRedis(t *testing.T) {
	t.Parallel()
	startReplica := func(s *seller) *harness.Redis {
		replica := startRedisProcess(s.t)
		host, port, _ := net.SplitHostPort(s.redis.Addr)
		replica.Client.Do(s.t.Context(), "replicaof", host, port)
		testutil.Eventually(s.t, "the replica has the data", func() bool {
			isUp := strings.Contains(replica.Info("replication"), "master_link_status:up")
			return isUp && strings.Contains(s.redis.Info("replication"), "state=online")
		})
		return replica
	}

	t.Run("an empty one, by a deployment", func(t *testing.T) {
		t.Parallel()
		s := startSeller(t, harness.StartRedis(t))

		s.config.Redis = harness.StartRedis(t).Addr
		s.deploy()

		s.expectLastingBill(0, lostData)
	})

	t.Run("a promoted replica, by a deployment", func(t *testing.T) {
		t.Parallel()
		s := startSeller(t, startRedisProcess(t))
		replica := startReplica(s)

		replica.Client.Do(t.Context(), "replicaof", "no", "one")
		s.config.Redis = replica.Addr
		s.replaceOldest()
		s.serve()
		s.replaceOldest()

		s.expectLastingBill(90, lostData)
	})

	t.Run("as documented", func(t *testing.T) {
		t.Parallel()
		s := startSeller(t, startRedisProcess(t))
		replica := startReplica(s)

		s.redis.Client.Do(t.Context(), "failover")
		testutil.Eventually(t, "the replica is the master", func() bool {
			return strings.Contains(replica.Info("replication"), "role:master")
		})
		s.serve()
		harness.WaitForLocalLimits(t, s.nodes...)
		s.relay.SetTarget(replica.Addr)
		s.redis.Stop()

		s.expectLastingBill(120, noWarning)
	})
}

func TestOneShardIsNotTakenForAllOfRedis(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")
	shard := harness.StartRedisCluster(t, 1)[0]
	shard.Configure("cluster-require-full-coverage", "no")

	n := startCalls(t, callsConfig(shard.Addr, countedCalls))
	callAs(t, n, "ann", "", 2)
	if got := listUsage(t, n, "").String(); got != "ann 2" {
		t.Errorf("got %s from the only shard, want ann 2", got)
	}

	// Take away the slot of ann's bucket, which no other call needs.
	bucket := shard.Client.Keys(t.Context(), "*ann*:count").Val()[0]
	shard.Client.ClusterDelSlots(t.Context(), int(shard.Client.ClusterKeySlot(t.Context(), bucket).Val()))

	if got := expectAdmin(t, n, "GET /limits/calls/usage", "", 503); !strings.Contains(got, "redis.mode") {
		t.Errorf("got %s, want the setting", got)
	}
}

func TestOneShardIsRecognizedWithoutInfo(t *testing.T) {
	t.Parallel()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")
	shard := harness.StartRedisCluster(t, 2)[0]
	shard.Client.Do(t.Context(), "acl", "setuser", "default", "-info")

	config := redisclient.DefaultConfig()
	config.Addrs = []string{shard.Addr}
	config.TimeoutMS = 10_000
	client, err := redisclient.New(config, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	err = client.ScanKeys(t.Context(), redisclient.KeyScan{})
	if err == nil || !strings.Contains(err.Error(), "redis.mode") {
		t.Errorf("got %v, want an error that names the setting", err)
	}
}

// No node runs while the shard is emptied.
func TestCountingSinceCoversEveryShard(t *testing.T) {
	t.Parallel()
	c := startRedisCluster(t)
	config := callsConfig(c.servers[0].Addr, countedCalls)
	config.RedisMore = inRedisCluster
	config.NoClusterKey = true

	countingSince := func() time.Time {
		n := startCalls(t, config)
		defer n.Stop()

		return listUsage(t, n, "").CountingSince
	}

	before := countingSince()
	for shard := range masters {
		time.Sleep(time.Until(before.Add(time.Second))) // the list has whole seconds
		c.do(shard, "flushall")

		after := countingSince()
		if !after.After(before) {
			t.Errorf("shard %d was emptied, but Redis still counts since %s", shard, after)
		}
		before = after
	}
}
