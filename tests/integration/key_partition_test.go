package integration

import (
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestDeletionSays404OnlyIfRedisLacksTheKey(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	cutOff := config
	relay := harness.StartRelay(t, config.Redis)
	cutOff.Redis = relay.Addr
	first := startNode(t, config, config.YAML())
	second := startNode(t, cutOff, cutOff.YAML()) // they share only Redis
	harness.WaitForRedis(t, first, second)
	addKey(t, second, `{"name": "loaded"}`)

	if resp := second.AdminRequest("DELETE", "/keys/shop", ""); resp.Status != 404 {
		t.Errorf("with Redis: got %d %s, want 404", resp.Status, resp.Body)
	}

	relay.Close()
	addKey(t, first, `{"name": "shop"}`)
	if resp := second.AdminRequest("DELETE", "/keys/shop", ""); resp.Status != 503 {
		t.Errorf("without Redis: got %d %s, want 503", resp.Status, resp.Body)
	}
}

func TestRotationFollowsOneThatOnlyRedisHas(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	clock := testutil.NewRunningClock()
	clock.Set(time.Now().Add(time.Hour))
	ahead := harness.StartWithClock(t, config.YAML(), clock.Now)
	ahead.Token = config.Token
	harness.WaitForRedis(t, ahead)
	first := addKey(t, ahead, `{"name": "shop"}`)

	other := startNode(t, config, config.YAML()) // they share only Redis
	awaitKey(t, first, 200, other)

	rotate := func(n *harness.Node) string {
		t.Helper()
		var rotated struct{ Key string }
		resp := n.AdminRequest("POST", "/keys/shop/rotate", `{"overlap_s": 0}`)
		resp.JSON(t, &rotated)
		if resp.Status != 200 {
			t.Fatalf("got %d %s", resp.Status, resp.Body)
		}
		return rotated.Key
	}

	second := rotate(ahead)
	third := rotate(other)
	awaitKey(t, second, 401, ahead, other)
	awaitKey(t, third, 200, ahead, other)
}
