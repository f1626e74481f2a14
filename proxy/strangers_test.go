package proxy

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// breakerCluster has several nodes in front of one backend, in virtual time. The backend closes the connection for
// paths below /drop, answers 502 below /broken, and serves all others until isDown is set.
type breakerCluster struct {
	t       *testing.T
	backend *testServer
	isDown  atomic.Bool
	nodes   []*Proxy
	routes  []*Forwarder
	gossip  [][]byte // not delivered yet
	random  *rand.Rand
}

func newBreakerCluster(t *testing.T, size int, change ...func(*UpstreamConfig)) *breakerCluster {
	c := &breakerCluster{t: t, random: rand.New(rand.NewPCG(1, 2))}
	c.backend = newMemoryBackend(func(_ int, head string) string {
		switch {
		case strings.HasPrefix(head, "GET /drop"):
			return ""
		case strings.HasPrefix(head, "GET /broken"):
			return status(502)
		case c.isDown.Load() && field(head, "Host") == "192.0.2.1":
			return status(502)
		}
		return ok
	})

	names := []string{"a", "b", "c"}[:size]
	for _, name := range names {
		node := newProxy(pool.Options{Dial: c.backend.dial, Self: name, Members: func() []string { return names }})
		node.SetBroadcast(func(message []byte) { c.gossip = append(c.gossip, message) })
		t.Cleanup(func() { end(node) })

		c.nodes = append(c.nodes, node)
		c.routes = append(c.routes, node.Forwarder("", configFor(c.backend.url, change...)))
	}
	return c
}

// send sends a request through a random node, and returns its status. A rejection by the breaker is a 503.
func (c *breakerCluster) send(client netip.Addr, path string) int {
	ex := newExchange(c.t, get(path))
	ex.Client.LimitAddr = client
	result, err := c.routes[c.random.IntN(len(c.routes))].Forward(c.t.Context(), ex)

	for ; len(c.gossip) > 0; c.gossip = c.gossip[1:] {
		for _, node := range c.nodes {
			if err := node.Merge(c.gossip[0]); err != nil {
				c.t.Fatal(err)
			}
		}
	}

	switch {
	case errors.Is(err, ErrCircuitOpen):
		return 503
	case err != nil:
		return 502
	}
	return result.Status
}

// traffic is a group of clients that take turns.
type traffic struct {
	clients []netip.Addr
	path    string
	rate    int // requests per second, at most 100
}

// run sends requests at random times. It returns the share of each status for the first group.
func (c *breakerCluster) run(duration time.Duration, groups ...traffic) map[int]float64 {
	const step = 10 * time.Millisecond
	sent := make([]int, len(groups))
	shares := map[int]float64{}

	for range duration / step {
		for i, group := range groups {
			if c.random.IntN(100) >= group.rate {
				continue
			}
			sent[i]++
			status := c.send(group.clients[sent[i]%len(group.clients)], group.path)
			if i == 0 {
				shares[status]++
			}
		}
		time.Sleep(step)
	}

	for status := range shares {
		shares[status] /= float64(sent[0])
	}
	return shares
}

// clientsIn returns addresses in 10.network.0.0/16.
func clientsIn(network byte, count int) (clients []netip.Addr) {
	for i := range count {
		clients = append(clients, netip.AddrFrom4([4]byte{10, network, byte(i >> 8), byte(i)}))
	}
	return clients
}

func TestStrangersCannotCutOffAHealthyBackend(t *testing.T) {
	t.Parallel()
	f := func(nodes int, users, strangers traffic, headStart time.Duration) {
		name := fmt.Sprintf("%d nodes, users at %d rps, %d strangers for %s, %s ahead",
			nodes, users.rate, len(strangers.clients), strangers.path[1:], headStart)
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBreakerCluster(t, nodes)
				c.run(headStart, strangers)

				if shares := c.run(40*time.Second, users, strangers); shares[200] != 1 {
					t.Errorf("the users got %v, want only 200", shares)
				}
			})
		})
	}
	for _, nodes := range []int{1, 3} {
		for _, rate := range []int{30, 2} {
			for _, strangers := range []int{3, 200} {
				users := traffic{clientsIn(1, 10), "/", rate}
				f(nodes, users, traffic{clientsIn(2, strangers), "/drop", 22}, 0)
				f(nodes, users, traffic{clientsIn(2, strangers), "/broken", 22}, 20*time.Second)
			}
		}
	}
}

func TestBrokenEndpointDoesNotOpenBreaker(t *testing.T) {
	t.Parallel()
	for name, clients := range map[string][]netip.Addr{
		"many clients":      clientsIn(1, 200),
		"one client":        clientsIn(1, 1),
		"unknown addresses": {{}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBreakerCluster(t, 1)
				c.send(clients[0], "/")

				shares := c.run(30*time.Second, traffic{clients, "/broken", 22}, traffic{clients, "/", 2})
				if shares[502] != 1 {
					t.Errorf("got %v, want only the 502 of the backend", shares)
				}
			})
		})
	}
}

func TestBackendThatFailsForEverybodyOpensAllBreakers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 3)
		users := traffic{clientsIn(1, 20), "/", 100}
		c.run(5*time.Second, users)

		c.isDown.Store(true)
		c.run(5500*time.Millisecond, users)
		for _, node := range c.nodes {
			checkBreaker(t, node, "open")
		}
		if shares := c.run(time.Minute, users); shares[503] < 0.95 {
			t.Errorf("during the outage, the users got %v, want the breaker to reject 95 %%", shares)
		}

		// Now strangers compete for the probes.
		c.isDown.Store(false)
		users.rate = 2
		strangers := traffic{clientsIn(2, 200), "/broken", 100}
		c.run(30*time.Second, users, strangers)
		if shares := c.run(10*time.Second, users, strangers); shares[200] != 1 {
			t.Errorf("after the outage, the users got %v, want only 200", shares)
		}
	})
}

func TestOpenBreakerGivesABoundedNumberOfClientsATrial(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 1)

		forwarded := 0
		for _, client := range clientsIn(1, 3000) {
			if c.send(client, "/broken") == 502 {
				forwarded++
			}
		}
		if forwarded != 1024 {
			t.Errorf("the backend got %d requests, want 1024", forwarded)
		}
	})
}

func TestFailureRatioCountsFailuresWhileOthersAreServed(t *testing.T) {
	t.Parallel()
	for ratio, wantOpen := range map[float64]bool{0.3: true, 0.9: false} {
		t.Run(fmt.Sprint(ratio), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBreakerCluster(t, 1, func(c *UpstreamConfig) { c.Breaker.FailureRatio = ratio })
				users := traffic{clientsIn(1, 10), "/", 30}
				c.run(time.Second, users)

				shares := c.run(20*time.Second, users, traffic{clientsIn(2, 3), "/broken", 60})
				if hasOpened := shares[503] > 0; hasOpened != wantOpen {
					t.Errorf("two thirds of the requests fail, and the users got %v", shares)
				}
			})
		})
	}
}

func TestOnlyTheFaultyOneOfSeveralBackendsIsCutOff(t *testing.T) {
	t.Parallel()
	for _, balance := range []string{balanceP2C, balanceRoundRobin} {
		t.Run(balance, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBreakerCluster(t, 1, func(c *UpstreamConfig) {
					c.Upstreams = []WeightedURL{{URL: c.URL}, {URL: "http://192.0.2.2"}, {URL: "http://192.0.2.3"}}
					c.URL = ""
					c.Balance = balance
				})
				users := traffic{clientsIn(1, 10), "/", 30}
				start := time.Now()
				c.run(time.Second, users)

				c.run(30*time.Second, users, traffic{clientsIn(2, 200), "/drop", 22})
				for _, s := range c.nodes[0].Breakers() {
					if s.Since.After(start) {
						t.Errorf("strangers have changed the breaker of %s", s.Backend)
					}
				}

				c.run(15*time.Second, users)
				c.isDown.Store(true)
				c.run(time.Second, users)
				checkBreaker(t, c.nodes[0], "open")
			})
		})
	}
}

func TestBreakerThatIsOffIgnoresPeers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 3)
		c.routes[0] = c.nodes[0].Forwarder("", configFor(c.backend.url, func(c *UpstreamConfig) { c.Breaker.IsOff = true }))
		c.nodes[0].Retain(c.routes[:1])

		c.run(time.Second, traffic{clientsIn(1, 1), "/broken", 100})
		checkBreaker(t, c.nodes[0], "closed")
		checkBreaker(t, c.nodes[1], "open")
	})
}
