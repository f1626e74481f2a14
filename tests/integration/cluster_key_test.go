package integration

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// oldClusterKey is the cluster.secret_key that [harness.Config] writes. The key also protects what nodes keep in Redis.
const oldClusterKey, newClusterKey = `"one-key-for-all-nodes"`, `"the-next-key-of-all"`

// withClusterKeys returns the configuration file with these keys as cluster.secret_key. A node writes with the first
// key, and reads with all of them.
func withClusterKeys(config harness.Config, keys ...string) string {
	return strings.Replace(config.YAML(), oldClusterKey, "["+strings.Join(keys, ", ")+"]", 1)
}

// A rollout with a wrong key must stop at its first node. Until Redis responds, the node cannot know about its key.
func TestNodeWithWrongClusterKeyStaysUnready(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := nodeConfig(redis.Addr, privateRoute)

	// Redis gets data that was written with the old key.
	node := startNode(t, config)
	revokeStolenToken(t, node)
	node.Stop()

	// A node with another key starts while Redis is down. It accepts no tokens, because it lacks the revocations.
	relay := harness.StartRelay(t, redis.Addr)
	clock := testutil.NewRunningClock()
	relay.Close()
	config.Redis = relay.Addr
	node = harness.StartWithClock(t, withClusterKeys(config, newClusterKey), clock.Now)
	waitForStolenTokenStatus(t, 503, node)

	// It becomes ready once it has given up waiting for Redis, which it does after 30 s.
	clock.Set(time.Now().Add(time.Hour)) // any time beyond those 30 s
	resp := node.Get("/ready")
	if resp.Status != 200 || strings.Contains(node.Log.String(), "different cluster.secret_key") {
		t.Errorf("while Redis is down: got %d %s, want 200 and no word about the key", resp.Status, resp.Body)
	}

	// Redis reveals that the key is wrong.
	relay.Open()
	const record = "gateway:value:owner" // says which cluster key the data in Redis belongs to
	testutil.Eventually(t, "the log names the way out", func() bool {
		return strings.Contains(node.Log.String(), "delete "+record+" in Redis")
	})
	node.Get("/ready").CheckStatus(t, "readiness with a wrong key", 503)

	// The operator follows the advice in the log. The node then starts afresh, without the revocation.
	node.Stop()
	redis.Client.Del(t.Context(), record)
	node = startNodeFromYAML(t, withClusterKeys(config, newClusterKey))
	waitForStolenTokenStatus(t, 200, node)
}

// The operator puts the right key behind a mistyped one, or skips the first step of a rotation on one node. That node
// can read Redis with its second key, but must not switch Redis to its first one, which the healthy node lacks.
func TestNodeThatCannotJoinDoesNotChangeTheKeyInRedis(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	healthy := startNodeFromYAML(t, withClusterKeys(config, oldClusterKey))
	revokeStolenToken(t, healthy) // Redis gets data that was written with the old key

	// The healthy node cannot read the gossip of this one, which is encrypted with the new key.
	config.Join = healthy.Cluster().Own().Address
	stranger := startNodeFromYAML(t, withClusterKeys(config, newClusterKey, oldClusterKey))
	stranger.Stop() // a node that stops writes its state to Redis

	// Redis still has the key of the healthy node, so its changes are durable.
	expectAdmin(t, healthy, "POST /auth/revocations", `{"user": "bob"}`, 200)
}

// Once Redis has the new cluster key, what a node with only the old key writes there would be lost.
func TestNodeThatMissedARotationCallsNothingDurable(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	missed := startNode(t, config)
	revokeStolenToken(t, missed)

	// Another node reads the revocation with the old key, and changes Redis to the new key.
	rotated := startNodeFromYAML(t, withClusterKeys(config, newClusterKey, oldClusterKey))
	waitForStolenTokenStatus(t, 401, rotated)
	rotated.Stop()

	// The first node keeps serving, but responds "202 not durable" and reports why.
	expectAdmin(t, missed, "POST /auth/revocations", `{"user": "bob"}`, 202)
	missed.Get("/ready").CheckStatus(t, "readiness", 200)

	var view struct{ Problems []struct{ Text string } }
	missed.AdminRequest("GET", "/cluster", "").JSON(t, &view)
	if len(view.Problems) == 0 || !strings.Contains(view.Problems[0].Text, "cluster.secret_key") {
		t.Errorf("got the problems %+v, want the first to name cluster.secret_key", view.Problems)
	}

	// As it stops, it tries to write its state to Redis. A node with only the new key must still find the revocation.
	missed.Stop()
	rotated = startNodeFromYAML(t, withClusterKeys(config, newClusterKey))
	waitForStolenTokenStatus(t, 401, rotated)
}
