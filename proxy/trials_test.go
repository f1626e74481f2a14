package proxy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/balancer"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// Package tests/resilience tests how users fare under faults and attacks. These tests need exact sequences of requests.

// soleBackend is a node in front of one backend, in virtual time. The backend answers 502 below /broken, takes a second
// below /slow, and serves all requests until isDown is set.
type soleBackend struct {
	t      *testing.T
	isDown atomic.Bool
	proxy  *Proxy
	route  *Forwarder
}

func withSoleBackend(t *testing.T, test func(*soleBackend), change ...func(*UpstreamConfig)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		s := &soleBackend{t: t}
		backend := newMemoryBackend(func(_ int, head string) string {
			switch {
			case strings.HasPrefix(head, "GET /slow"):
				time.Sleep(time.Second)
			case strings.HasPrefix(head, "GET /broken"), s.isDown.Load():
				return status(502)
			}
			return ok
		})
		s.proxy = newProxy(pool.Options{Dial: backend.dial})
		defer end(s.proxy)
		s.route = s.proxy.Forwarder("", configFor(backend.url, change...))

		test(s)
	})
}

// send returns the status of a request. A rejection by the breaker is a 503.
func (s *soleBackend) send(client netip.Addr, path string) int {
	ex := newExchange(s.t, get(path))
	ex.Client.LimitAddr = client

	result, err := s.route.Forward(s.t.Context(), ex)
	if errors.Is(err, ErrCircuitOpen) {
		return 503
	}
	return result.Status
}

// sendBroken lets each client request /broken once, and returns how many of them have reached the backend.
func (s *soleBackend) sendBroken(clients []netip.Addr) (forwarded int) {
	for _, client := range clients {
		if s.send(client, "/broken") == 502 {
			forwarded++
		}
	}
	return forwarded
}

// sendSlow lets all clients request /slow at once, and returns how many of them were served.
func (s *soleBackend) sendSlow(clients []netip.Addr) int32 {
	var served atomic.Int32
	var running sync.WaitGroup
	for _, client := range clients {
		running.Go(func() {
			if s.send(client, "/slow") == 200 {
				served.Add(1)
			}
		})
	}

	running.Wait()
	return served.Load()
}

func users(count int) []netip.Addr     { return clientsIn(1, count) }
func strangers(count int) []netip.Addr { return clientsIn(2, count) }

// clientsIn returns addresses in 10.network.0.0/16.
func clientsIn(network byte, count int) (clients []netip.Addr) {
	for i := range count {
		clients = append(clients, netip.AddrFrom4([4]byte{10, network, byte(i >> 8), byte(i)}))
	}
	return clients
}

// This is how somebody tries the breaker with curl.
func TestOneClientSeesTheBreakerOpenAndClose(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		user := users(1)[0]
		got := []int{s.send(user, "/")}

		s.isDown.Store(true)
		for range 6 {
			got = append(got, s.send(user, "/"))
		}

		s.isDown.Store(false)
		time.Sleep(5 * time.Second)
		got = append(got, s.send(user, "/"))

		if want := []int{200, 502, 502, 502, 502, 502, 503, 200}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestClientOfABrokenEndpointReachesTheOthers(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		office := users(1)
		s.sendBroken(slices.Repeat(office, 10))
		checkBreaker(t, s.proxy, "open")

		if got := s.send(office[0], "/"); got != 200 {
			t.Errorf("got %d, want 200", got)
		}
	})
}

// Requests without an address can be from different clients, so one's success excuses another's failure.
func TestUnknownClientsAreNotOneClient(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		s.send(netip.Addr{}, "/")
		s.isDown.Store(true)
		for range 20 {
			s.send(netip.Addr{}, "/")
		}
		checkBreaker(t, s.proxy, "closed")
	})
}

func TestOpenBreakerGivesABoundedNumberOfClientsATrial(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		if forwarded := s.sendBroken(users(3000)); forwarded != 9 {
			t.Errorf("the backend got %d requests, want 8 and the one trial of this second", forwarded)
		}
	})
}

func TestPacingOfTrialsEndsWhenTheCrowdHasLeft(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		s.sendBroken(strangers(200))
		time.Sleep(10 * time.Second)

		s.sendBroken(strangers(3))
		if got := s.send(users(1)[0], "/"); got != 200 {
			t.Errorf("the user got %d, want 200", got)
		}
	})
}

// A browser sends several requests at once, but a frozen backend must not hold many.
func TestConcurrentTrials(t *testing.T) {
	t.Parallel()

	type testCase struct {
		clients      int
		requestsEach int
		wantServed   int32
	}
	f := func(tc testCase) {
		t.Run(fmt.Sprint(tc.clients, " clients with ", tc.requestsEach), func(t *testing.T) {
			withSoleBackend(t, func(s *soleBackend) {
				s.sendBroken(slices.Repeat(strangers(1), 10))

				served := s.sendSlow(slices.Repeat(users(tc.clients), tc.requestsEach))
				if served != tc.wantServed {
					t.Errorf("%d requests were served, want %d", served, tc.wantServed)
				}
			})
		})
	}

	f(testCase{clients: 1, requestsEach: 6, wantServed: 6})
	f(testCase{clients: 1, requestsEach: 100, wantServed: 16})
	f(testCase{clients: 100, requestsEach: 1, wantServed: 64})
}

// A health check or a peer can close the breaker while the backend is still silent for this node.
func TestSlowStartOfASilentBackendRefusesNobody(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		s.sendBroken(strangers(1))

		breaker := s.route.balancer.Backends()[0].Breaker
		breaker.SetHealthy(false)
		time.Sleep(3 * time.Second)
		breaker.SetHealthy(true)

		if served := s.sendSlow(users(100)); served != 100 {
			t.Errorf("%d of 100 requests were served", served)
		}
	})
}

func TestPrimaryStaysInUseWhileItsBackupIsDown(t *testing.T) {
	withBackup := func(c *UpstreamConfig) {
		c.Upstreams = []WeightedURL{{URL: c.URL}, {URL: "http://192.0.2.2", Backup: true}}
		c.URL = ""
	}
	withSoleBackend(t, func(s *soleBackend) {
		if _, err := s.proxy.Override("192.0.2.2:80", "open", time.Hour); err != nil {
			s.t.Fatal(err)
		}

		s.send(users(1)[0], "/")
		s.sendBroken(strangers(100))
		checkBreaker(t, s.proxy, "closed")
	}, withBackup)
}

func TestBreakerThatIsOffIgnoresPeers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		members := func() []string { return []string{"on", "off"} }
		network := newFakeNetwork()
		on := newProxy(pool.Options{Dial: network.dial, Self: "on", Members: members})
		defer end(on)
		off := newProxy(pool.Options{Dial: network.dial, Self: "off", Members: members})
		defer end(off)

		route := on.Forwarder("", configFor("http://"+backendA))
		off.Forwarder("", configFor("http://"+backendA, func(c *UpstreamConfig) { c.Breaker.IsOff = true }))
		on.SetBroadcast(func(message []byte) {
			if err := off.Merge(message); err != nil {
				t.Error(err)
			}
		})

		for range 10 {
			_, _ = route.Forward(t.Context(), newExchange(t, get("/")))
		}
		checkBreaker(t, on, "open")
		checkBreaker(t, off, "closed")
	})
}

func TestSecondFaultyBackendIsCutOffAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const dead = "192.0.2.99:80"
		network := newFakeNetwork(backendA, backendB)
		p := newProxy(pool.Options{Dial: network.dial})
		defer end(p)
		upstreams := several(
			WeightedURL{URL: "http://" + backendA},
			WeightedURL{URL: "http://" + backendB},
			WeightedURL{URL: "http://" + dead},
		)
		route := p.Forwarder("", configFor("", upstreams, func(c *UpstreamConfig) { c.Balance = balancer.RoundRobin }))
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

// Slow start sends requests elsewhere, but refuses none.
func TestOnlyBackendIsUsedAtOnceAfterARestart(t *testing.T) {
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
		if got := len(network.heads(backendA)); got != 100 {
			t.Errorf("the backend got %d of 100 requests, want all", got)
		}
	})
}
