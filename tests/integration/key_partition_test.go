package integration

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node that cannot ask Redis does not know whether a key exists. A 404 would tell the operator that a leaked key is
// gone, although it still works.
func TestDeletionSays404OnlyIfRedisLacksTheKey(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	relay := harness.StartRelay(t, redis.Addr)
	direct := startNode(t, nodeConfig(redis.Addr, privateRoute))
	relayed := startNode(t, nodeConfig(relay.Addr, privateRoute)) // they share only Redis
	harness.WaitForRedis(t, direct, relayed)
	addKey(t, relayed, `{"name": "loaded"}`) // proves that the node has loaded the keys

	// Redis confirms that there is no such key.
	expectAdmin(t, relayed, "DELETE /keys/shop", "", 404)

	// Now the key exists, but the node that is cut off cannot find that out.
	relay.Close()
	addKey(t, direct, `{"name": "shop"}`)
	expectAdmin(t, relayed, "DELETE /keys/shop", "", 503)
}

// Two nodes rotate the same key, one after the other. The later rotation wins, although its node has not heard of the
// earlier one, and although the clock of the other node is an hour ahead. Without an overlap, a rotation ends the
// previous secret at once.
func TestRotationFollowsOneThatOnlyRedisHas(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	clock := testutil.NewRunningClock()
	clock.Set(time.Now().Add(time.Hour))
	ahead := startNodeWithClock(t, config, clock)
	harness.WaitForRedis(t, ahead)
	first := addKey(t, ahead, `{"name": "shop"}`)

	other := startNode(t, config) // they share only Redis
	waitForKeyStatus(t, first, 200, other)

	second := rotateKey(t, ahead, "shop", `{"overlap_s": 0}`)
	third := rotateKey(t, other, "shop", `{"overlap_s": 0}`)

	waitForKeyStatus(t, second, 401, ahead, other)
	waitForKeyStatus(t, third, 200, ahead, other)
}
