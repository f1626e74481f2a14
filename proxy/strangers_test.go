package proxy

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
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
	gossip  chan []byte // not delivered yet
	random  *rand.Rand
}

func newBreakerCluster(t *testing.T, size int, change ...func(*UpstreamConfig)) *breakerCluster {
	c := &breakerCluster{t: t, gossip: make(chan []byte, 1000), random: rand.New(rand.NewPCG(1, 2))}
	c.backend = newMemoryBackend(func(_ int, head string) string {
		switch {
		case strings.HasPrefix(head, "GET /slow"):
			time.Sleep(time.Second)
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
		node.SetBroadcast(func(message []byte) { c.gossip <- message })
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

	for len(c.gossip) > 0 {
		message := <-c.gossip
		for _, node := range c.nodes {
			if err := node.Merge(message); err != nil {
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
				c.send(clients[0], "/") // see TestClientsOfABrokenEndpointReachTheOthers for the opposite order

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
		// Each node gives each user one trial in 10 s, which makes 6 % of the requests.
		if shares := c.run(time.Minute, users); shares[503] < 0.93 {
			t.Errorf("during the outage, the users got %v, want the breaker to reject 93 %%", shares)
		}

		// Now strangers compete for the probes.
		c.isDown.Store(false)
		users.rate = 2
		strangers := traffic{clientsIn(2, 200), "/broken", 100}
		c.run(10*time.Second, users, strangers)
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

func TestClientsOfABrokenEndpointReachTheOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 3)
		office := clientsIn(1, 1)
		broken := traffic{office, "/broken", 22}
		c.run(3*time.Second, broken)

		if shares := c.run(time.Minute, traffic{office, "/", 2}, broken); shares[200] != 1 {
			t.Errorf("got %v, want only 200", shares)
		}
	})
}

func TestStrangersOnOtherNodesDoNotCutOffUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 3)
		all := c.routes

		for range 300 {
			c.routes = all[2:]
			if got := c.send(clientsIn(1, 1)[0], "/"); got != 200 {
				t.Fatalf("the user got %d", got)
			}

			c.routes = all[:2]
			c.run(100*time.Millisecond, traffic{clientsIn(2, 3), "/broken", 22})
		}
	})
}

func TestStrangerDoesNotProlongAShortOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 1)
		users := traffic{clientsIn(1, 3), "/", 2}
		stranger := traffic{clientsIn(2, 1), "/broken", 100}
		c.run(time.Second, users, stranger)

		c.isDown.Store(true)
		c.run(6*time.Second, users, stranger)
		c.isDown.Store(false)
		c.run(5*time.Second, users, stranger)

		if shares := c.run(10*time.Second, users, stranger); shares[200] != 1 {
			t.Errorf("the users got %v, want only 200", shares)
		}
	})
}

// A browser sends several requests at once, but a frozen backend must not hold many.
func TestConcurrentTrials(t *testing.T) {
	t.Parallel()
	f := func(clients, requestsEach int, want int32) {
		t.Run(fmt.Sprint(clients, " clients with ", requestsEach), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBreakerCluster(t, 1)
				c.run(time.Second, traffic{clientsIn(2, 1), "/broken", 100})

				var served atomic.Int32
				var running sync.WaitGroup
				for _, client := range clientsIn(1, clients) {
					for range requestsEach {
						ex := newExchange(t, get("/slow"))
						ex.Client.LimitAddr = client
						running.Go(func() {
							if _, err := c.routes[0].Forward(t.Context(), ex); err == nil {
								served.Add(1)
							}
						})
					}
				}
				running.Wait()

				if served.Load() != want {
					t.Errorf("%d requests were served, want %d", served.Load(), want)
				}
			})
		})
	}
	f(1, 6, 6)
	f(1, 100, 16)
	f(100, 1, 64)
}

func TestOneClientCannotReachTheFailureRatio(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newBreakerCluster(t, 1, func(c *UpstreamConfig) { c.Breaker.FailureRatio = 0.5 })
		users := traffic{clientsIn(1, 5), "/", 10}
		c.run(time.Second, users)

		if shares := c.run(20*time.Second, users, traffic{clientsIn(2, 1), "/broken", 100}); shares[200] != 1 {
			t.Errorf("the users got %v, want only 200", shares)
		}
	})
}

func TestSecondFaultyBackendIsCutOffAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const dead = "192.0.2.99:80"
		network := newFakeNetwork(backendA, backendB)
		p := newProxy(pool.Options{Dial: network.dial})
		defer end(p)
		upstreams := several(WeightedURL{URL: "http://" + backendA}, WeightedURL{URL: "http://" + backendB}, WeightedURL{URL: "http://" + dead})
		route := p.Forwarder("", configFor("", upstreams, func(c *UpstreamConfig) { c.Balance = balanceRoundRobin }))
		send := func() {
			for range 60 {
				_, _ = route.Forward(t.Context(), newExchange(t, get("/")))
			}
		}
		send()

		network.set(backendA, 502)
		before := len(network.heads(backendA))
		send()
		if got := len(network.heads(backendA)) - before; got != 5 {
			t.Errorf("the faulty backend got %d requests, want 5", got)
		}
	})
}

func TestOnlyBackendGetsASlowStartAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork()
		p := newProxy(pool.Options{Dial: network.dial})
		defer end(p)
		route := p.Forwarder("", configFor("http://"+backendA))
		send := func() {
			for range 100 {
				_, _ = route.Forward(t.Context(), newExchange(t, get("/")))
			}
		}
		send()

		network.set(backendA, 200)
		time.Sleep(5 * time.Second)
		send()
		if got := len(network.heads(backendA)); got < 10 || got > 15 {
			t.Errorf("the backend got %d of 100 requests, want about a tenth", got)
		}
	})
}
