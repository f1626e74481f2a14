package harness

import (
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// NoNode ends an isolation, see [Gossip.Isolate].
const NoNode = -1

// Gossip is the network between the nodes. Each node advertises the address of a relay, so that the test can isolate a
// node from its peers. Each listens on its own loopback address, which identifies it to the relays. This needs Linux.
type Gossip struct {
	Binds []string // where the nodes listen
	Addrs []string // where the others reach them

	relays   []*Relay
	mu       sync.Mutex
	isolated int // index of the isolated node, or NoNode
}

// StartGossip relays each port until the test ends.
func StartGossip(tb testing.TB, ports []int) *Gossip {
	tb.Helper()
	g := &Gossip{isolated: NoNode}
	for i, port := range ports {
		g.Binds = append(g.Binds, net.JoinHostPort(nodeIP(i), strconv.Itoa(port)))
		g.Addrs = append(g.Addrs, testutil.Loopback(port))

		allows := func(ip string) bool { return g.allows(ip, i) }
		g.relays = append(g.relays, startRelay(tb, port, g.Binds[i], allows))
	}
	return g
}

func nodeIP(i int) string { return "127.0.0." + strconv.Itoa(2+i) }

// Isolate closes all connections and lets node i neither send nor receive. NoNode ends this.
func (g *Gossip) Isolate(i int) {
	g.mu.Lock()
	g.isolated = i
	g.mu.Unlock()

	for _, relay := range g.relays {
		relay.closeConns()
	}
}

// Cut drops the traffic between nodes i and j; see [Relay.Cut].
func (g *Gossip) Cut(i, j int) (heal func()) {
	healI := g.relays[i].cutClient(nodeIP(j))
	healJ := g.relays[j].cutClient(nodeIP(i))
	return func() {
		healI()
		healJ()
	}
}

// allows reports whether a client may connect to node i.
func (g *Gossip) allows(clientIP string, i int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isolated == NoNode || (g.isolated != i && clientIP != nodeIP(g.isolated))
}

// Topology is the wiring of a cluster whose links can fail. The caller starts a node with each configuration.
type Topology struct {
	Configs     []Config
	Gossip      *Gossip
	RedisRelays []*Relay // from each node to Redis, after RelayRedis
}

// StartTopology derives the configuration of each node from c, and relays the gossip between them.
func StartTopology(tb testing.TB, size int, c Config) *Topology {
	tb.Helper()
	t := &Topology{Gossip: StartGossip(tb, testutil.Ports(tb, size))}
	for i := range size {
		c.Bind = t.Gossip.Binds[i]
		c.Advertise = t.Gossip.Addrs[i]
		c.Join = strings.Join(t.Gossip.Addrs, ",")
		t.Configs = append(t.Configs, c.WithFreePorts(tb))
	}
	return t
}

// RelayRedis configures each node to reach the Redis at addr through its own relay.
func (t *Topology) RelayRedis(tb testing.TB, addr string) {
	tb.Helper()
	for i := range t.Configs {
		t.RedisRelays = append(t.RedisRelays, StartRelay(tb, addr))
		t.Configs[i].Redis = t.RedisRelays[i].Addr
	}
}

// SetRedisFault calls [Relay.SetFault] for each node.
func (t *Topology) SetRedisFault(fault Fault, ratio float64) {
	for _, relay := range t.RedisRelays {
		relay.SetFault(fault, ratio)
	}
}
