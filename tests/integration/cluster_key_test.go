package integration

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const oldClusterKey, newClusterKey = `"one-key-for-all-nodes"`, `"the-next-key-of-all"`

func withClusterKeys(c harness.Config, keys ...string) string {
	return strings.Replace(c.YAML(), oldClusterKey, "["+strings.Join(keys, ", ")+"]", 1)
}

// A rollout with a wrong key must stop at its first node. Until Redis responds, the node cannot know about its key.
func TestNodeWithWrongClusterKeyStaysUnready(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := revocationConfig(t, redis)
	n := startNode(t, config, config.YAML())
	decide(t, n, "POST")
	n.Stop()

	relay := harness.StartRelay(t, redis.Addr)
	clock := testutil.NewRunningClock()
	relay.Close()
	config.Redis = relay.Addr
	n = harness.StartWithClock(t, withClusterKeys(config, newClusterKey), clock.Now)
	expectStatus(t, 503, n)

	clock.Set(time.Now().Add(time.Hour))
	resp := n.Get("/ready")
	if resp.Status != 200 || strings.Contains(n.Log.String(), "different cluster.secret_key") {
		t.Errorf("while Redis is down: got %d %s, want 200 and no word about the key", resp.Status, resp.Body)
	}

	relay.Open()
	const record = "gateway:value:owner"
	testutil.Eventually(t, "the log names the way out", func() bool {
		return strings.Contains(n.Log.String(), "delete "+record+" in Redis")
	})
	if resp := n.Get("/ready"); resp.Status != 503 {
		t.Errorf("with a wrong key: got %d %s, want 503", resp.Status, resp.Body)
	}

	n.Stop()
	redis.Client.Del(t.Context(), record)
	n = startNode(t, config, withClusterKeys(config, newClusterKey))
	expectStatus(t, 200, n)
}

// The operator puts the right key behind a mistyped one, or skips the first step of a rotation on one node.
func TestNodeThatCannotJoinDoesNotChangeTheKeyInRedis(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	config.Bind = "127.0.0.1:0"
	healthy := startNode(t, config, withClusterKeys(config, oldClusterKey))
	decide(t, healthy, "POST")

	config.Join = healthy.Cluster().Own().Address
	stranger := startNode(t, config, withClusterKeys(config, newClusterKey, oldClusterKey))
	stranger.Stop() // which compares with Redis

	if resp := healthy.AdminRequest("POST", "/auth/revocations", `{"user": "bob"}`); resp.Status != 200 {
		t.Errorf("a revocation: got %d %s, want 200", resp.Status, resp.Body)
	}
}

func TestNodeThatMissedARotationCallsNothingDurable(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	missed := startNode(t, config, config.YAML())
	decide(t, missed, "POST")

	rotated := startNode(t, config, withClusterKeys(config, newClusterKey, oldClusterKey))
	expectStatus(t, 401, rotated)
	rotated.Stop()

	if resp := missed.AdminRequest("POST", "/auth/revocations", `{"user": "bob"}`); resp.Status != 202 {
		t.Errorf("a revocation: got %d %s, want 202", resp.Status, resp.Body)
	}
	if resp := missed.Get("/ready"); resp.Status != 200 {
		t.Errorf("readiness: got %d %s, want 200", resp.Status, resp.Body)
	}

	var view struct{ Problems []struct{ Text string } }
	missed.AdminRequest("GET", "/cluster", "").JSON(t, &view)
	if len(view.Problems) == 0 || !strings.Contains(view.Problems[0].Text, "cluster.secret_key") {
		t.Errorf("got the problems %+v, want the first to name cluster.secret_key", view.Problems)
	}

	missed.Stop() // it compares with Redis once more, and must not lock out the new key
	rotated = startNode(t, config, withClusterKeys(config, newClusterKey))
	expectStatus(t, 401, rotated)
}
