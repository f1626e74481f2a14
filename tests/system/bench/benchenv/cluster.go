package benchenv

import (
	"os"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Cluster is gateway nodes with their Redis and their upstreams. It is set up in three steps, because the configuration
// of the nodes needs the addresses of Redis and the upstreams:
//
//	cluster := benchenv.NewCluster(tb, 1)
//	cluster.Configure(3, harness.Config{Redis: cluster.Redis.Addr, Sections: routesTo(cluster.Upstreams[0])})
//	cluster.Start(3)
//
// Everything stops when the benchmark ends. The methods fail the benchmark if something does not start.
type Cluster struct {
	// Topology has the configuration of each node. It has relays only after [Cluster.ConfigureWithRelays].
	*harness.Topology

	TB        testing.TB // the benchmark that the cluster belongs to
	Redis     *harness.Redis
	Upstreams []*harness.Upstream
	Nodes     []*harness.Node // the nodes that have been started; node i has Configs[i]
	Balancer  *Balancer       // nil until [Cluster.StartBalancer]

	// Launch runs node i. By default, a node is a process of the test binary, which needs [harness.Main]. A benchmark
	// can replace Launch before [Cluster.Start].
	Launch func(i int, config harness.Config) *harness.Node
}

// NewCluster starts Redis and a number of upstreams, but no nodes yet.
func NewCluster(tb testing.TB, upstreams int) *Cluster {
	tb.Helper()
	c := &Cluster{
		TB:    tb,
		Redis: harness.StartRedis(tb),
		Launch: func(_ int, config harness.Config) *harness.Node {
			return harness.StartProcess(tb, config.YAML())
		},
	}
	for range upstreams {
		c.Upstreams = append(c.Upstreams, harness.StartUpstream(tb))
	}
	return c
}

// Configure derives the configurations of size nodes from a common one. The nodes reach each other directly, and join
// the first node. Each keeps its ports when it restarts.
func (c *Cluster) Configure(size int, common harness.Config) {
	c.TB.Helper()
	c.Topology = &harness.Topology{}
	for i := range size {
		config := common.WithFreePorts(c.TB)
		config.Bind = testutil.Loopback(testutil.Ports(c.TB, 1)[0])
		if i > 0 {
			config.Join = c.Configs[0].Bind
		}
		c.Configs = append(c.Configs, config)
	}
}

// ConfigureWithRelays is like [Cluster.Configure], but the nodes reach each other through relays that can isolate a
// node, and each joins all others. Call [harness.Topology.RelayRedis] afterwards to put relays in front of Redis too.
func (c *Cluster) ConfigureWithRelays(size int, common harness.Config) {
	c.TB.Helper()
	c.Topology = harness.StartTopology(c.TB, size, common)
}

// Start starts the first count nodes, and returns when each sees all others. The remaining configurations are for
// scaling out with [Cluster.StartNode].
func (c *Cluster) Start(count int) {
	c.TB.Helper()
	for i := range count {
		c.StartNode(i)
	}
	c.TB.Cleanup(c.Kill) // a graceful shutdown takes seconds

	harness.WaitForMembers(c.TB, c.Nodes)
}

// StartNode starts node i, which is either a node that has stopped or the next new one.
func (c *Cluster) StartNode(i int) {
	c.TB.Helper()
	node := c.Launch(i, c.Configs[i])
	node.Token = c.Configs[i].Token

	if i < len(c.Nodes) {
		c.Nodes[i] = node
	} else {
		c.Nodes = append(c.Nodes, node)
	}
}

// RestartNode stops node i gracefully and starts it again.
func (c *Cluster) RestartNode(i int) {
	c.TB.Helper()
	c.Nodes[i].Stop()
	c.StartNode(i)
}

// Kill ends the processes of all nodes at once.
func (c *Cluster) Kill() {
	for _, node := range c.Nodes {
		if node.Process != nil { // nil: the node runs inside the benchmark's process
			node.Kill()
		}
	}
}

// Addrs returns the data port of each node, as host:port.
func (c *Cluster) Addrs() []string {
	var addrs []string
	for _, node := range c.Nodes {
		addrs = append(addrs, node.Addr)
	}
	return addrs
}

// FlushRedis deletes all data in Redis.
func (c *Cluster) FlushRedis() {
	c.TB.Helper()
	if err := c.Redis.Client.FlushAll(c.TB.Context()).Err(); err != nil {
		c.TB.Fatalf("cannot flush Redis: %v", err)
	}
}

// LaunchWithLog runs a node that writes its log to an existing file, such as /dev/null. It is for [Cluster.Launch].
func LaunchWithLog(tb testing.TB, config harness.Config, path string) *harness.Node {
	tb.Helper()
	log, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		tb.Fatal(err)
	}
	defer log.Close()

	return harness.StartProcessWithLog(tb, config, log)
}
