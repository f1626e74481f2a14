package compose

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Quota usage survives `docker compose down` and `up`. Only Redis runs in a container, because that is much faster.
func TestComposeKeepsQuotas(t *testing.T) {
	t.Parallel()
	requireDocker(t)

	// Redis gets a published port, so that a gateway on this machine can reach it.
	stack := newStack(t, "quotatest", 1)
	imageLine := "    image: " + image("redis") + "\n"
	stack.replace("docker-compose.yml", imageLine, imageLine+`    ports: ["127.0.0.1::6379"]`+"\n")

	startRedisAndNode := func() *harness.Node {
		stack.compose("up", "-d", "redis")
		// Wait for Redis, for up to two minutes on a busy machine.
		stack.exec("redis", "for i in $(seq 1200); do redis-cli ping | grep -q PONG && exit; sleep 0.1; done; exit 1")

		// With on_redis_down: closed, only Redis can decide on the quota.
		node := harness.Start(t, harness.Config{
			Redis: strings.TrimPrefix(stack.published("redis", "6379"), "http://"),
			Sections: `
routes:
  - path: "/a"
    respond: {status: 200}
    rate_limit: {key_by: ip, quota: 1, per: month, on_redis_down: closed}
`,
		}.YAML())
		harness.WaitForRedis(t, node)
		return node
	}

	first := startRedisAndNode()
	if got := first.Get("/a").Status; got != 200 {
		t.Fatalf("the only request of the quota got status %d, want 200", got)
	}

	first.Stop() // otherwise it would restore the quota
	stack.run(documented(t, "docs/operate/compose.md", "docker compose down"))
	second := startRedisAndNode()

	second.Get("/a").CheckProblem(t, 429, "quota-exceeded")
}
