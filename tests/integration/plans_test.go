package integration

import (
	"net/http"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests sell an API with a table of four plans and four routes, on three nodes.

// planTable has a rate, a quota, a quota with a cost, and a concurrency limit. None of them lists the plan trial, so it
// gets the number of the limit itself.
const planTable = `
plans: {default: [], trial: [], pro: [], office: []}
plan_rules:
  - {plan: pro, claims: {groups: premium}}
  - {plan: office, addresses: 10.0.0.0/8}
defaults: {auth_required: true}
routes:
  - path: /search
    upstream: ${UPSTREAM}
    rate_limit: {key_by: user, rate: 3, per: day, by_plan: {default: 6, pro: 30, office: unlimited}}
  - path: /lookup
    upstream: ${UPSTREAM}
    rate_limit: {key_by: user, quota: 2, per: day, by_plan: {default: 5, pro: 20, office: 600}}
  - path: /export
    upstream: ${UPSTREAM}
    rate_limit: {key_by: user, quota: 10, per: month, cost: 10, by_plan: {default: 35, pro: 120, office: unlimited}}
  - path: /render
    upstream: ${UPSTREAM}
    rate_limit: {key_by: user, concurrency: 3, by_plan: {default: 6, pro: 9, office: unlimited}}
`

// requestsPerCell is how many requests each caller sends to each route. A caller without a limit gets all of them.
const requestsPerCell = 60

// planCluster is a cluster with the table.
type planCluster struct {
	redis    *harness.Redis
	upstream *harness.Upstream
	nodes    []*harness.Node
}

// startPlanCluster starts three nodes with [planTable] and Redis.
func startPlanCluster(t *testing.T) *planCluster {
	t.Helper()
	c := &planCluster{redis: harness.StartRedis(t), upstream: harness.StartUpstream(t)}

	config := harness.Config{
		Server:   "drain_delay_ms: 0, trusted_proxies: [127.0.0.1]",
		Redis:    c.redis.Addr,
		Upstream: c.upstream.URL,
		Sections: planTable,
	}

	c.nodes = harness.StartCluster(t, 3, config)
	harness.WaitForRedis(t, c.nodes...)
	return c
}

// callerWithPlan returns the headers of a user. Each plan is selected in another way.
func callerWithPlan(t *testing.T, plan string) []string {
	t.Helper()
	claims := map[string]any{"sub": "user-" + plan}
	address := "203.0.113.1"

	switch plan {
	case "trial":
		claims["plan"] = "trial"
	case "pro":
		claims["groups"] = []string{"users", "premium"}
	case "office":
		address = "10.1.2.3"
	}
	return []string{"Authorization", nodetest.TokenWith(t, claims), "X-Forwarded-For", address}
}

// countAdmitted sends the requests of one cell to the nodes in turn, and returns how many reach the upstream. The
// upstream responds only at the end, so all admitted requests are in progress at once.
func (c *planCluster) countAdmitted(t *testing.T, plan, path string) (count int) {
	t.Helper()
	wasAdmitted := make(chan bool, requestsPerCell)
	release := make(chan struct{})
	c.upstream.Handle(func(http.ResponseWriter, *http.Request) {
		wasAdmitted <- true
		<-release
	})

	var requests sync.WaitGroup
	defer requests.Wait()
	defer close(release)

	headers := callerWithPlan(t, plan)
	client := harness.Client{Timeout: testutil.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	for i := range requestsPerCell {
		requests.Go(func() {
			resp, err := client.Send(t.Context(), http.MethodGet, c.nodes[i%len(c.nodes)].URL(path), "", headers...)
			if resp.Status == http.StatusOK {
				return
			}

			if resp.Status != http.StatusTooManyRequests {
				t.Errorf("%s with the plan %s: got %d and %v, want 200 or 429", path, plan, resp.Status, err)
			}
			wasAdmitted <- false
		})

		if <-wasAdmitted {
			count++
		}
	}
	return count
}

// expectAdmitted checks how many of [requestsPerCell] requests are admitted, by plan and route.
func (c *planCluster) expectAdmitted(t *testing.T, table map[string]map[string]int) {
	t.Helper()
	for plan, row := range table {
		for path, want := range row {
			if got := c.countAdmitted(t, plan, path); got != want {
				t.Errorf("%s with the plan %s: admitted %d, want %d", path, plan, got, want)
			}
		}
	}
}

// Each plan gets the numbers of [planTable] on each route, of 60 requests that are in progress at once. A request for
// /export costs 10, so it gets a tenth, rounded down. trial gets the number of the limit itself.
func TestTableOfPlansAndRoutes(t *testing.T) {
	t.Parallel()
	cluster := startPlanCluster(t)

	const all = requestsPerCell
	cluster.expectAdmitted(t, map[string]map[string]int{
		"trial":   {"/search": 3, "/lookup": 2, "/export": 1, "/render": 3},
		"default": {"/search": 6, "/lookup": 5, "/export": 3, "/render": 6},
		"pro":     {"/search": 30, "/lookup": 20, "/export": 12, "/render": 9},
		"office":  {"/search": all, "/lookup": all, "/export": all, "/render": all},
	})
}

// Without Redis, each of the three nodes admits only its share of the numbers in [planTable], of 60 requests.
func TestTableOfPlansAndRoutesWithoutRedis(t *testing.T) {
	t.Parallel()
	cluster := startPlanCluster(t)

	cluster.redis.Stop()
	for _, node := range cluster.nodes {
		testutil.Eventually(t, "the node notices the outage", func() bool {
			node.Get("/lookup", callerWithPlan(t, "other")...) // a user whose requests are not counted below
			return node.Ready().Limits == "local"
		})
	}

	// Each node admits a third of a rate (/search) and of a concurrency limit (/render), so these numbers stay as they
	// are. Of a quota (/lookup and /export), it admits a third in whole requests, but at least one request.
	const all, onePerNode = requestsPerCell, 3
	cluster.expectAdmitted(t, map[string]map[string]int{
		"trial":   {"/search": 3, "/lookup": onePerNode, "/export": onePerNode, "/render": 3},
		"default": {"/search": 6, "/lookup": onePerNode, "/export": onePerNode, "/render": 6},
		"pro":     {"/search": 30, "/lookup": 3 * (20 / 3), "/export": 12, "/render": 9},
		"office":  {"/search": all, "/lookup": all, "/export": all, "/render": all},
	})
}
