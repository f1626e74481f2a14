package harness

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// StartCluster starts nodes that form one cluster, in the test process. It returns when each node sees all others. The
// nodes may not use Redis yet: see [WaitForRedis].
func StartCluster(tb testing.TB, size int, c Config) []*Node {
	tb.Helper()
	return StartClusterWith(tb, size, c, func(c Config) *Node { return Start(tb, c.YAML()) })
}

// StartProcesses is like [StartCluster], but each node runs in a separate process.
func StartProcesses(tb testing.TB, size int, c Config) []*Node {
	tb.Helper()
	return StartClusterWith(tb, size, c, func(c Config) *Node { return StartProcess(tb, c.YAML()) })
}

// StartClusterWith is like [StartCluster], but calls start for each node.
func StartClusterWith(tb testing.TB, size int, c Config, start func(Config) *Node) []*Node {
	tb.Helper()
	var nodes []*Node
	for range size {
		// Peers keep contacting the address of a node that has stopped. With port 0, a node of another test could get
		// that address, and the two clusters would merge.
		c.Bind = testutil.Loopback(testutil.Ports(tb, 1)[0])
		n := start(c)
		n.Token = c.Token
		nodes = append(nodes, n)
		c.Join = nodes[0].Cluster().Own().Address
	}

	WaitForMembers(tb, nodes)
	return nodes
}

// WaitForMembers waits until each node sees exactly these nodes and their configurations.
func WaitForMembers(tb testing.TB, nodes []*Node) {
	tb.Helper()
	for _, n := range nodes {
		testutil.Eventually(tb, fmt.Sprintf("%s sees %d members", n.Addr, len(nodes)), func() bool {
			members := n.Cluster().Members
			for _, m := range members {
				if m.Config.Hash == "" {
					return false
				}
			}
			return len(members) == len(nodes)
		})
	}
}

// WaitForRedis waits until the nodes use Redis for their limits.
func WaitForRedis(tb testing.TB, nodes ...*Node) {
	tb.Helper()
	waitForMode(tb, "redis", nodes)
}

// WaitForLocalLimits waits until the nodes have noticed that Redis is unavailable.
func WaitForLocalLimits(tb testing.TB, nodes ...*Node) {
	tb.Helper()
	waitForMode(tb, "local", nodes)
}

func waitForMode(tb testing.TB, mode string, nodes []*Node) {
	tb.Helper()
	for _, n := range nodes {
		testutil.Eventually(tb, n.Addr+" limits by "+mode, func() bool { return n.Ready().Limits == mode })
	}
}

// Ready is the response of /ready.
type Ready struct{ Status, Limits string }

// Ready requests /ready.
func (n *Node) Ready() Ready {
	n.tb.Helper()
	var r Ready
	n.Get("/ready").JSON(n.tb, &r)
	return r
}

// Member is one node in the response of /cluster.
type Member struct {
	Name, Address, Mode, Version string
	Config                       struct {
		Loads        int
		Hash, Result string
		LoadedAt     time.Time `json:"loaded_at"`
	}
}

// Breaker is the circuit breaker of one backend in the response of /cluster.
type Breaker struct {
	Backend, State string
	By             []string // names of the nodes that opened it
	Override       *struct{ State, By string }
}

// Cluster is the response of /cluster.
type Cluster struct {
	Self     string // name of the node that responds
	Members  []Member
	Breakers []Breaker
}

// Cluster requests /cluster from the admin port.
func (n *Node) Cluster() Cluster {
	n.tb.Helper()
	var c Cluster
	n.AdminRequest("GET", "/cluster", "").JSON(n.tb, &c)
	return c
}

// Own returns the member that responded. It is empty as long as the node does not list itself.
func (c Cluster) Own() Member {
	for _, m := range c.Members {
		if m.Name == c.Self {
			return m
		}
	}
	return Member{}
}

// Breaker returns the breaker of a backend (host:port). It is empty if there is none.
func (c Cluster) Breaker(backend string) Breaker {
	for _, b := range c.Breakers {
		if b.Backend == backend {
			return b
		}
	}
	return Breaker{}
}
