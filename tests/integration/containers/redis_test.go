// Package containers tests gateways with services that testcontainers starts. It is a separate package so that the
// other integration tests do not link the Docker client.
package containers

import (
	"testing"
	"time"

	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/log"
	"github.com/testcontainers/testcontainers-go/wait"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Gateways share a limit through the Redis image that docker-compose.yml names, and fall back to local limits when it
// is gone.
func TestRateLimitWithRedisContainer(t *testing.T) {
	image := harness.ComposeImage("../../../docker-compose.yml", "redis")
	if reason := harness.MissingForContainers(image); reason != "" {
		harness.NotRun(t, "container tests", reason)
	}
	t.Setenv("TESTCONTAINERS_RYUK_DISABLED", "true") // the test removes its container, so it needs no reaper image
	redis, err := testcontainers.Run(t.Context(), image,
		testcontainers.WithLogger(log.TestLogger(t)),
		testcontainers.WithCmd("redis-server", "--protected-mode", "no"),
		testcontainers.WithExposedPorts("6379/tcp"),
		testcontainers.WithWaitStrategy(wait.ForLog("Ready to accept connections").WithStartupTimeout(2*time.Minute)))
	testcontainers.CleanupContainer(t, redis)
	if err != nil {
		t.Fatal(err)
	}
	port, err := redis.MappedPort(t.Context(), "6379/tcp")
	if err != nil {
		t.Fatal(err)
	}
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 2, harness.Config{Redis: testutil.Loopback(int(port.Num())), Routes: []string{
		`path: "/limited", upstream: "` + upstream.URL + `", rate_limit: {rate: 1, per: hour, burst: 4, key_by: ip}`,
	}})
	harness.WaitForRedis(t, nodes...)
	statuses := map[int]int{}
	for i := range 8 {
		statuses[nodes[i%2].Get("/limited").Status]++
	}
	if statuses[200] != 4 || statuses[429] != 4 || upstream.Count() != 4 {
		t.Errorf("got statuses %v and %d requests at the upstream, want 4 × 200, 4 × 429 and 4 requests", statuses, upstream.Count())
	}
	if err := redis.Stop(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the gateway limits without Redis", func() bool {
		nodes[0].Get("/limited")
		return nodes[0].Ready().Limits == "local"
	})
}
