package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startRedisWithHiddenShards starts a Redis that serves all keys at one address, but refuses a script with keys in
// several hash slots, as Azure Managed Redis does. A Redis Cluster with one master behaves like that.
func startRedisWithHiddenShards(t *testing.T) *harness.Redis {
	t.Helper()
	requireRedisSetting(t, "Redis Cluster", "cluster-port")
	return harness.StartRedisCluster(t, 1)[0]
}

// waitForAdviceOnShards waits until the node has given up on Redis, and its status says what to write.
func waitForAdviceOnShards(t *testing.T, node *harness.Node) {
	t.Helper()
	harness.WaitForLocalLimits(t, node)
	testutil.Eventually(t, "the status has the advice", func() bool {
		status, _ := harness.Command(adminEnv(node), "status").CombinedOutput() // it exits with 1 if degraded
		return strings.Contains(string(status), `redis.key_prefix: "{gateway}"`)
	})
}

// The calls of a single limit succeed. They must not hide that others fail, such as those that report the usage.
func TestStatusSaysWhatToWriteForHiddenShards(t *testing.T) {
	t.Parallel()
	node := startNode(t, limitConfig(startRedisWithHiddenShards(t).Addr, "{quota: 1000000, per: month}"))
	go harness.Load{URLs: []string{node.URL("/a")}, Rate: 50}.Run(t.Context())

	waitForAdviceOnShards(t, node)
}

// The user in Redis has only the rights that the documentation lists for this prefix.
func TestLimitsAreExactWithHiddenShardsAndBraces(t *testing.T) {
	t.Parallel()
	redis := startRedisWithHiddenShards(t)
	const forThisServer = " +cluster|nodes" // unlike a proxy, it says in INFO that it is a cluster
	addRedisUser(t, redis, documentedRights(t, rightsOfGateway)+" "+documentedRights(t, rightsWithBraces)+forThisServer)

	config := limitConfig(redis.Addr, `
      - {name: calls, key_by: user, quota: 20, per: month}
      - {name: daily, key_by: user, quota: 100, per: day}
      - {name: rate, key_by: global, rps: 1000, wait_ms: 1000}`)
	config.RedisMore = `username: gateway, password: secret, key_prefix: "{gateway}"`
	nodes := harness.StartCluster(t, 2, config)
	harness.WaitForRedis(t, nodes...)

	expectServedOutOf30(t, nodes, "ann", noPlan, 20)
	expectServedOutOf30(t, nodes, "bob", noPlan, 20)

	expectUsage(t, nodes[0], "ann 20, bob 20")
	for _, node := range nodes {
		if line := node.Log.Line(`"level":"warn"`, "redis"); line != "" {
			t.Errorf("a node warns: %s", line)
		}
	}
}

// A provider can add shards to a Redis that is in use.
func TestStatusSaysWhatToWriteIfShardsAppearLater(t *testing.T) {
	t.Parallel()
	sharded := startRedisWithHiddenShards(t)
	address := harness.StartRelay(t, harness.StartRedis(t).Addr)

	// The calls of the second route keep succeeding.
	node := startNodeWithRedis(t, nodeConfig(address.Addr, `
routes:
  - {path: /two, respond: {}, rate_limit: [{name: a, key_by: ip, rps: 5}, {name: b, key_by: global, rps: 5}]}
  - {path: /one, respond: {}, rate_limit: {key_by: ip, rps: 5}}`))
	testutil.Eventually(t, "a probe has succeeded", func() bool { return hasProbed(t, address.Addr) })

	address.SetTarget(sharded.Addr)
	address.Close()
	address.Open()
	go harness.Load{URLs: []string{node.URL("/two"), node.URL("/one"), node.URL("/one")}, Rate: 30}.Run(t.Context())

	waitForAdviceOnShards(t, node)
}

// hasProbed reports whether a node has written its probe counter to the Redis at addr.
func hasProbed(t *testing.T, addr string) bool {
	t.Helper()
	return len(newRedisClient(t, redisAt(addr)).Keys(t.Context(), "*probes:*").Val()) > 0
}

// These are the replies of Redis Software and its hosted versions to CLUSTER commands, and of other proxies. The first
// is from https://github.com/redis/rueidis/issues/841.
func TestAdviceForClusterModeWithHiddenShards(t *testing.T) {
	t.Parallel()
	config := redisAt("127.0.0.1:1")
	config.Mode = redisclient.ModeCluster
	client := newRedisClient(t, config)

	for _, reply := range []string{"ERR command is not allowed", "ERR unknown command 'CLUSTER'"} {
		advice := client.Advice(errors.New(reply))

		expectContains(t, fmt.Sprintf("the advice for %q", reply), advice, "to standalone")
	}
}
