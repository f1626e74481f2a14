package benchenv

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Status is what a node reports about itself and the cluster.
type Status struct {
	Limits       string // redis or local
	Members      int
	OpenBreakers int
	Configs      int // different configurations in the cluster
}

// Status asks node i for its status. A node may wait one second for its peers, so it has two seconds to respond.
func (c *Cluster) Status(i int) (status Status, responds bool) {
	var ready harness.Ready
	if !getJSON("http://"+c.Nodes[i].Addr+"/ready", &ready) {
		return Status{}, false
	}
	var cluster harness.Cluster
	if !getJSON("http://"+c.Nodes[i].Admin+"/cluster", &cluster) {
		return Status{}, false
	}

	configs := map[string]bool{}
	for _, member := range cluster.Members {
		configs[member.Config.Hash] = true
	}

	status = Status{Limits: ready.Limits, Members: len(cluster.Members), Configs: len(configs)}
	for _, breaker := range cluster.Breakers {
		if breaker.State != "closed" {
			status.OpenBreakers++
		}
	}
	return status, true
}

// CountNodes returns how many nodes respond and fulfil a condition.
func (c *Cluster) CountNodes(condition func(Status) bool) int {
	count := 0
	for i := range c.Nodes {
		status, responds := c.Status(i)
		if responds && condition(status) {
			count++
		}
	}
	return count
}

// IsHealthy reports whether each node sees all others, uses Redis, has closed all breakers and runs the same
// configuration as the others.
func (c *Cluster) IsHealthy() bool {
	healthy := Status{Limits: "redis", Members: len(c.Nodes), Configs: 1}
	for i := range c.Nodes {
		status, responds := c.Status(i)
		if !responds || status != healthy {
			return false
		}
	}
	return true
}

// WaitUntilHealthy waits for [Cluster.IsHealthy].
func (c *Cluster) WaitUntilHealthy() {
	c.TB.Helper()
	testutil.Eventually(c.TB, "the cluster is healthy", c.IsHealthy)
}

// WaitForRedis waits until all nodes use Redis for their limits.
func (c *Cluster) WaitForRedis() {
	c.TB.Helper()
	harness.WaitForRedis(c.TB, c.Nodes...)
}

// getJSON decodes a response into v, and reports whether that worked. It does not fail the benchmark, because nodes are
// down on purpose.
func getJSON(url string, v any) bool {
	client := harness.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Send(context.Background(), http.MethodGet, url, "")
	return err == nil && json.Unmarshal([]byte(resp.Body), v) == nil
}
