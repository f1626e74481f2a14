//go:build containers

package containers

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/testcontainers/testcontainers-go"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The limits refill one request per day, so the test can count exactly. Redis has a long timeout, so that a busy
// machine does not switch to local limits.
const config = `
server: {builtin: {metrics: admin}}
redis: {timeout_ms: 1000}
defaults:
  breaker: {failures: 5, open_ms: 3600000}
routes:
  - path: /ping
    respond: {status: 200}
  - path: /limited
    upstream: "http://upstream:8080"
    rate_limit: {key_by: global, rate: 1, per: day, burst: 30}
  - path: /limited-without-redis
    upstream: "http://upstream:8080"
    rate_limit: {key_by: global, rate: 1, per: day, burst: 30}
  - path: /failing
    upstream: "http://upstream:9"  # nothing listens on this port
`

// Three gateways run in containers behind nginx, with Redis. The subtests share them, and Redis stays down after the
// third.
func TestClusterOfContainers(t *testing.T) {
	s := startStack(t, config)
	t.Run("one limit holds", s.testLimit)
	t.Run("a configuration drift is seen", s.testDrift)
	t.Run("limits hold without Redis", s.testRedisStops)
	t.Run("a breaker is shared", s.testBreaker)
}

// nodesFor returns the nodes for use in a subtest.
func (s *stack) nodesFor(t *testing.T) []*harness.Node {
	var nodes []*harness.Node
	for _, node := range s.nodes {
		nodes = append(nodes, node.For(t))
	}
	return nodes
}

// Three nodes that counted on their own would admit 90 requests.
func (s *stack) testLimit(t *testing.T) {
	want := map[int]int{200: 30, 429: 120} // the burst, and the rest
	if got := s.send(t, 150, "/limited"); !maps.Equal(got, want) {
		t.Errorf("got the statuses %v, want %v", got, want)
	}

	// All three nodes have taken part.
	for _, node := range s.nodesFor(t) {
		testutil.Eventually(t, "nginx has sent requests to "+node.Addr, func() bool {
			return node.Metrics().Sum("http_requests_total", `route="/limited"`) > 0
		})
	}
}

// Every node notices when one has another file, and when all have the same again.
func (s *stack) testDrift(t *testing.T) {
	waitForVersions := func(want float64) {
		t.Helper()
		for _, node := range s.nodesFor(t) {
			testutil.Eventually(t, fmt.Sprintf("%s sees %v configurations", node.Addr, want), func() bool {
				return node.Metrics().Sum("gateway_cluster_config_versions") == want
			})
		}
	}

	changeFile := func(gateway testcontainers.Container) {
		t.Helper()
		changed := config + "  - {path: /new, respond: {status: 200}}\n"
		if err := gateway.CopyToContainer(t.Context(), []byte(changed), configPath, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	waitForVersions(1)

	changeFile(s.gateways[0])
	waitForVersions(2)

	changeFile(s.gateways[1])
	changeFile(s.gateways[2])
	waitForVersions(1)
}

// Each node admits its third of the limit.
func (s *stack) testRedisStops(t *testing.T) {
	if err := s.redis.Stop(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	for _, node := range s.nodesFor(t) {
		testutil.Eventually(t, node.Addr+" limits without Redis", func() bool {
			node.Get("/limited") // lets it notice the outage, and leaves the limit below unused
			return node.Ready().Limits == "local"
		})
	}

	want := map[int]int{200: 30, 429: 120} // 10 on each node, and the rest
	if got := s.send(t, 150, "/limited-without-redis"); !maps.Equal(got, want) {
		t.Errorf("got the statuses %v, want %v", got, want)
	}
}

// One node needs five failures to open its breaker. After that, the other nodes need only one each.
func (s *stack) testBreaker(t *testing.T) {
	nodes := s.nodesFor(t)
	backend := "upstream:9/" + s.upstreamIP + ":9" // each address of a name has its own breaker
	waitForBreakers := func(state string, nodes ...*harness.Node) {
		t.Helper()
		for _, node := range nodes {
			testutil.Eventually(t, node.Addr+" has the breaker "+state, func() bool {
				return node.Cluster().Breaker(backend).State == state
			})
		}
	}

	for range 5 {
		nodes[0].Get("/failing")
	}
	waitForBreakers("open", nodes[0])
	waitForBreakers("suspect", nodes[1:]...)

	for _, node := range nodes[1:] {
		node.Get("/failing")
	}
	waitForBreakers("open", nodes...)

	// An open breaker still lets a trial through now and then.
	testutil.Eventually(t, "the breaker refuses a request", func() bool {
		got := harness.Request(t, "GET", s.nginx+"/failing", "")
		return got.Status == 503 && strings.Contains(got.Body, "circuit-open")
	})
}
