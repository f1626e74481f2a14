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
	s := newStack(t, "quotatest", 1)
	s.replace("docker-compose.yml", "    image: "+image("redis")+"\n", "    image: "+image("redis")+"\n    ports: [\"127.0.0.1::6379\"]\n")
	start := func() *harness.Node {
		s.compose("up", "-d", "redis")
		s.exec("redis", "for i in $(seq 1200); do redis-cli ping | grep -q PONG && exit; sleep 0.1; done; exit 1")
		n := harness.Start(t, harness.Config{
			Redis:  strings.TrimPrefix(s.published("redis", "6379"), "http://"),
			Routes: []string{`path: "/a", respond: {status: 200}, rate_limit: {key_by: ip, quota: 1, per: month, on_redis_down: closed}`},
		}.YAML())
		harness.WaitForRedis(t, n)
		return n
	}
	first := start()
	if got := first.Get("/a").Status; got != 200 {
		t.Fatalf("got status %d, want 200", got)
	}
	first.Stop() // otherwise it would restore the quota
	s.run(documented(t, "docs/operate/compose.md", "docker compose down"))
	start().Get("/a").CheckProblem(t, 429, "quota-exceeded")
}
