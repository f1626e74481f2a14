package compose

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// joinNetwork returns the override file of the guide for an application whose Compose project has this network.
func (s *stack) joinNetwork(network string) step {
	s.t.Helper()
	return s.steps(composeGuide, "Add another Compose project", "shop_default", network)[0]
}

// testBesideAnotherProject joins a network in which the names of the stack's services belong to another container.
// Docker answers from the first network that has a name, which would move all keys and bills to the other Redis.
func testBesideAnotherProject(t *testing.T) {
	network := fmt.Sprint("application", os.Getpid()) // sorts before the stack's networks
	docker(t, "network", "create", network)
	t.Cleanup(func() { docker(t, "network", "rm", network) })

	// On each port that the stack uses, a Redis stands in for the other project's service, and counts connections.
	ports := []string{"6379", "7946", "4318", "8080"} // Redis, gossip, traces and scrapes
	other := docker(t, "run", "--detach", "--network", network,
		"--network-alias", "redis", "--network-alias", "gateway", "--network-alias", "jaeger",
		"--entrypoint", "sh", image("redis"), "-c",
		"for port in "+strings.Join(ports, " ")+"; do redis-server --port $port --protected-mode no & done; wait")
	t.Cleanup(func() { docker(t, "rm", "--force", other) })

	stack := newStack(t, "besidetest", 1)
	override := stack.joinNetwork(network)
	stack.write(override.file, override.text)
	// An operator may let Prometheus scrape the application too.
	stack.replace(override.file, "services:\n", `services:
  prometheus: {networks: {default: {}, application: {}}}
`)
	stack.run(documented(t, "README.md", "docker compose up"))
	stack.waitForNginx()

	// Make the stack use each of these names: for gossip, scrapes, a rate limit and a trace.
	stack.testMembers(t)
	harness.Request(t, "GET", stack.URL+"/api/public/x", "")
	testutil.Eventually(t, "a gateway has tried to export a trace", func() bool {
		return strings.Contains(stack.compose("logs", "gateway"), "/v1/traces")
	})

	// The rate limit has reached the stack's own Redis, and nothing has reached the other project.
	if keys := stack.exec("redis", "redis-cli dbsize"); keys == "0" {
		t.Error("the stack's Redis is empty")
	}
	for _, port := range ports {
		stats := docker(t, "exec", other, "redis-cli", "-p", port, "info", "stats")
		if !strings.Contains(stats, "total_connections_received:1\r") { // redis-cli itself
			t.Errorf("the stack has connected to port %s of the other project", port)
		}
	}
}
