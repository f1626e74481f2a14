package integration

import (
	"errors"
	"fmt"
	"slices"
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

// The user in Redis has only the rights that the documentation lists.
func TestLimitsAreExactWithHiddenShards(t *testing.T) {
	t.Parallel()
	rightsByPrefix := map[string]string{"gateway": "", "{gateway}": documentedRights(t, rightsWithBraces)}

	for prefix, moreRights := range rightsByPrefix {
		t.Run(prefix, func(t *testing.T) {
			t.Parallel()
			redis := startRedisWithHiddenShards(t)
			addRedisUser(t, redis, documentedRights(t, rightsOfGateway)+" +cluster|nodes "+moreRights)

			config := limitConfig(redis.Addr, `
      - {name: calls, key_by: user, quota: 20, per: month}
      - {name: daily, key_by: user, quota: 100, per: day}
      - {name: large, key_by: user, quota: 1000000, per: month, strict: false}
      - {name: rate, key_by: user, rps: 100}
      - {name: total, key_by: global, rps: 1000, wait_ms: 1000}`)
			config.RedisMore = fmt.Sprintf("username: gateway, password: secret, key_prefix: %q", prefix)
			nodes := harness.StartCluster(t, 2, config)
			waitForProbes(t, redis, len(nodes))

			expectServedOutOf30(t, nodes, "ann", noPlan, 20)
			expectServedOutOf30(t, nodes, "bob", noPlan, 20)

			expectUsage(t, nodes[0], "ann 20, bob 20")
			testutil.Eventually(t, "the large quota is billed", func() bool {
				var list usageList
				nodes[0].AdminRequest("GET", "/limits/large/usage", "").JSON(t, &list)
				return list.String() == "ann 20, bob 20"
			})
			for _, node := range nodes {
				if failed := node.Metrics().FailedCalls(); failed > 0 {
					t.Errorf("%g calls of a node have failed", failed)
				}
			}
		})
	}
}

// waitForProbes waits until so many nodes have written their probe counter, and so have checked the server.
func waitForProbes(t *testing.T, redis *harness.Redis, nodes int) {
	t.Helper()
	isNonce := func(key string) bool { return strings.HasSuffix(key, "probes:nonce") } // which all nodes share
	testutil.Eventually(t, "each node has sent a probe", func() bool {
		keys := redis.Client.Keys(t.Context(), "*probes:*").Val()
		return len(slices.DeleteFunc(keys, isNonce)) == nodes
	})
}

// A provider can add shards to a Redis that is in use.
func TestLimitsReturnToRedisAfterShardsAreAdded(t *testing.T) {
	t.Parallel()
	single := harness.StartRedis(t)
	sharded := startRedisWithHiddenShards(t)
	address := harness.StartRelay(t, single.Addr)
	const twoLimits = `[{name: a, key_by: user, rps: 5}, {name: b, key_by: global, rps: 5}]`
	node := startNode(t, limitConfig(address.Addr, twoLimits))
	waitForProbes(t, single, 1)

	address.SetTarget(sharded.Addr)
	address.Close()
	address.Open()

	testutil.Eventually(t, "a request is counted in Redis", func() bool {
		getAs(t, node, "carol", noPlan)
		return len(sharded.Client.Keys(t.Context(), "*carol*").Val()) > 0
	})
}

// Whatever else a server refuses for its hash slots, the operator learns what to write.
func TestAdviceForKeysInSeveralSlots(t *testing.T) {
	t.Parallel()
	client := newRedisClient(t, reliableRedisAt(startRedisWithHiddenShards(t).Addr))

	err := client.MGet(t.Context(), "a", "b").Err()

	expectContains(t, "the advice", client.Advice(err), `redis.key_prefix: "{gateway}"`)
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
