//go:build containers

package containers

import (
	"strings"
	"testing"
	"time"

	"github.com/testcontainers/testcontainers-go"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const reusedAddressConfig = `
server: {builtin: {metrics: admin}}
redis: {timeout_ms: 1000}
routes:
  - path: /public
    upstream: "http://web:8080"
  - path: /guarded
    respond: {body: "secret"}
    forward_auth: {url: "http://web:8080/check"}
  - path: /limited
    respond: {body: "ok"}
    rate_limit: {key_by: global, rps: 1000}
`

// Docker gives the address of a stopped container to the next one that starts. Once the names web and redis no longer
// resolve, the gateway must not keep using their last addresses.
func TestStoppedContainersAddressLeadsNowhere(t *testing.T) {
	s := newStack(t)
	echoImage := buildImage(t, "echo")
	redisImage := harness.ComposeImage("redis")
	// So that the gateway could write to it.
	redisCommand := testcontainers.WithCmd("redis-server", "--protected-mode", "no")

	web := s.start("web", echoImage)
	s.startRedis()
	s.startGateway(buildImage(t, "gateway"), reusedAddressConfig)
	node := s.nodes[0]
	harness.WaitForRedis(t, node)
	for _, path := range []string{"/public", "/guarded"} {
		testutil.Eventually(t, path+" works", func() bool { return node.Get(path).Status == 200 })
	}

	// No request is sent until the new owners run, so no failed request tells the gateway that web has stopped.
	s.replace(web, "billing", echoImage)
	stranger := s.replace(s.redis, "other-redis", redisImage, redisCommand)
	time.Sleep(10 * time.Second) // the gateway looks up names every 5 s; the rest is slack

	// From now on, neither new owner may get a request. billing would respond with 200, and the other Redis would get
	// the key of /limited. The number of rounds is arbitrary.
	redisCLI(t, stranger, "flushall")
	for range 30 {
		for _, path := range []string{"/public", "/guarded"} {
			if got := node.Get(path); got.Status != 503 {
				t.Fatalf("%s: got %d and %s, want 503", path, got.Status, got.Body)
			}
		}
		node.Get("/limited")
	}
	if got := redisCLI(t, stranger, "dbsize"); got != "0" {
		t.Errorf("the other Redis has %s keys, want 0", got)
	}

	testutil.Eventually(t, "the status names both problems", func() bool {
		status := node.AdminRequest("GET", "/cluster", "").Body
		return strings.Contains(status, "backend web:8080 does not resolve") &&
			strings.Contains(status, "no Redis on node")
	})
}

// replace stops a container, and starts one with another name, which gets its address.
func (s *stack) replace(
	old testcontainers.Container, name, image string, options ...testcontainers.ContainerCustomizer,
) testcontainers.Container {
	s.t.Helper()
	freed := s.addressOf(old)
	harness.Docker(s.t, "kill", old.GetContainerID())

	next := s.start(name, image, options...)
	if got := s.addressOf(next); got != freed {
		s.t.Fatalf("%s has got the address %s, want %s", name, got, freed)
	}
	return next
}

// redisCLI runs a command in a Redis container, and returns the reply.
func redisCLI(t *testing.T, redis testcontainers.Container, command string) string {
	t.Helper()
	return harness.Docker(t, "exec", redis.GetContainerID(), "redis-cli", command)
}
