package proxy

import (
	"errors"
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
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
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

// withSoleBackend runs a parallel test with a soleBackend. Five failures open its breaker for 5 s, unless it has served
// another request in the last 5 s. Even then, a request can pass the open breaker as a trial, unless its client has
// just failed with the same URL. See [pool.Backend.AdmitTrial].
func withSoleBackend(t *testing.T, test func(*soleBackend), change ...func(*UpstreamConfig)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		s := &soleBackend{t: t}
		backend := newMemoryUpstream(func(_ int, head string) string {
			switch {
			case strings.HasPrefix(head, "GET /slow"):
				time.Sleep(time.Second)
			case strings.HasPrefix(head, "GET /broken"), s.isDown.Load():
				return statusResponse(502)
			}
			return okResponse
		})
		s.proxy = newProxy(pool.Options{Dial: backend.dial})
		defer closeAndWait(s.proxy)
		s.route = s.proxy.Forwarder("", configFor(backend.url, change...))

		test(s)
	})
}

// send returns the status of a request. A rejection by the breaker is a 503.
func (s *soleBackend) send(client netip.Addr, path string) int {
	exchange := newExchange(s.t, get(path))
	exchange.Client.LimitAddr = client

	result, err := s.route.Forward(s.t.Context(), exchange)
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

// users and strangers return the addresses of two separate groups of clients.
func users(count int) []netip.Addr     { return clientsIn(1, count) }
func strangers(count int) []netip.Addr { return clientsIn(2, count) }

// clientsIn returns addresses in 10.network.0.0/16.
func clientsIn(network byte, count int) (clients []netip.Addr) {
	for i := range count {
		clients = append(clients, netip.AddrFrom4([4]byte{10, network, byte(i >> 8), byte(i)}))
	}
	return clients
}

// This is how somebody tries the breaker with curl. The earlier success does not excuse the failures, because it has
// the same client and URL.
func TestOneClientSeesTheBreakerOpenAndClose(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		user := users(1)[0]
		expect := func(when string, want int) {
			t.Helper()
			if got := s.send(user, "/"); got != want {
				t.Errorf("%s: got %d, want %d", when, got, want)
			}
		}
		expect("while the backend works", 200)

		s.isDown.Store(true)
		for range 5 {
			expect("until the breaker opens", 502)
		}
		expect("while the breaker is open", 503)

		s.isDown.Store(false)
		time.Sleep(5 * time.Second)
		expect("when a probe is due", 200)
	})
}

// A whole office can have one address. Its failures at one URL open the breaker, but another URL gets a trial.
func TestClientOfABrokenEndpointStillReachesOtherEndpoints(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		office := users(1)[0]
		for range 10 { // five open the breaker
			s.send(office, "/broken")
		}
		checkBreaker(t, s.proxy, "open")

		if got := s.send(office, "/"); got != 200 {
			t.Errorf("another endpoint: got %d, want 200", got)
		}
	})
}

// A client's own success does not excuse its failures at the same URL. But requests without an address can be from
// different clients, so for them it does.
func TestUnknownClientsAreNotOneClient(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		var unknown netip.Addr
		s.send(unknown, "/")

		s.isDown.Store(true)
		for range 20 { // all within the 5 s for which a success counts
			s.send(unknown, "/")
		}

		checkBreaker(t, s.proxy, "closed")
	})
}

// If each of thousands of clients got a trial, an open breaker would give the backend no relief.
func TestOpenBreakerGivesABoundedNumberOfClientsATrial(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		// Five failures open the breaker. The next three clients get their trial at once.
		forwarded := s.sendBroken(users(3000))

		want := 8 + 1 // once 8 clients have failed (crowdSize), there is one trial a second, and no time passes here
		if forwarded != want {
			t.Errorf("the backend got %d requests, want %d", forwarded, want)
		}
	})
}

// While at least 8 clients have recently failed, there is only one trial a second.
func TestPacingOfTrialsEndsWhenTheCrowdHasLeft(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		s.sendBroken(strangers(200)) // opens the breaker, and starts the pacing
		time.Sleep(10 * time.Second) // their failures expire after failureTTL, which is 10 s

		// Three clients are no crowd. But if the pacing still applied, they would use up the trial of this second.
		s.sendBroken(strangers(3))

		if got := s.send(users(1)[0], "/"); got != 200 {
			t.Errorf("the user got %d, want 200", got)
		}
	})
}

// A browser sends several requests at once, but a frozen backend must not hold many. The limit is maxTrials, which is
// 64.
func TestConcurrentTrialsAreLimitedPerClientAndInTotal(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		clients      int
		requestsEach int
		wantServed   int32
	}{
		{name: "a browser gets all its requests through", clients: 1, requestsEach: 6, wantServed: 6},
		{name: "a backend takes 64 trials at once", clients: 100, requestsEach: 1, wantServed: 64},
		{name: "one client gets a quarter of them", clients: 1, requestsEach: 100, wantServed: 64 / 4},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withSoleBackend(t, func(s *soleBackend) {
				s.sendBroken(slices.Repeat(strangers(1), 10)) // opens the breaker

				// Each takes a second, so all ask for a trial before the first success closes the breaker.
				served := s.sendSlow(slices.Repeat(users(test.clients), test.requestsEach))

				if served != test.wantServed {
					t.Errorf("%d requests were served, want %d", served, test.wantServed)
				}
			})
		})
	}
}

// A health check or a peer can close the breaker before the backend has served this node again. The limit of 64
// concurrent trials then no longer applies.
func TestSilentBackendWithAClosedBreakerRefusesNobody(t *testing.T) {
	withSoleBackend(t, func(s *soleBackend) {
		s.sendBroken(strangers(1)) // this node has seen a failure, and no success

		// The health check fails and passes again, which closes the breaker.
		breaker := s.route.balancer.Backends()[0].Breaker
		breaker.SetHealthy(false)
		time.Sleep(3 * time.Second)
		breaker.SetHealthy(true)

		if served := s.sendSlow(users(100)); served != 100 { // at once, and more than 64
			t.Errorf("%d of 100 requests were served, want all", served)
		}
	})
}

// The primary fails most clients, but has just served one. Its breaker must not open for a backup that cannot help.
func TestPrimaryStaysInUseWhileItsBackupIsDown(t *testing.T) {
	withBackup := withUpstreams(
		WeightedURL{URL: "http://" + backendA},
		WeightedURL{URL: "http://" + backendB, Backup: true},
	)
	withSoleBackend(t, func(s *soleBackend) {
		testutil.Must(s.proxy.Override(backendB, "open", time.Hour))

		s.send(users(1)[0], "/")
		s.sendBroken(strangers(100)) // with a usable backup, failures would count from the 8th client on (crowdSize)

		checkBreaker(t, s.proxy, "closed") // of the primary
	}, withBackup)
}

func TestBreakerThatIsOffIgnoresPeers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		members := func() []string { return []string{"on", "off"} }
		network := newFakeNetwork() // refuses all connections
		nodeOn := newProxy(pool.Options{Dial: network.dial, Self: "on", Members: members})
		defer closeAndWait(nodeOn)
		nodeOff := newProxy(pool.Options{Dial: network.dial, Self: "off", Members: members})
		defer closeAndWait(nodeOff)

		route := newRoute(nodeOn, "http://"+backendA)
		newRoute(nodeOff, "http://"+backendA, func(c *UpstreamConfig) { c.Breaker.IsOff = true })
		nodeOn.SetBroadcast(func(message []byte) {
			if err := nodeOff.Merge(message); err != nil {
				t.Error(err)
			}
		})

		for range 10 { // five open the breaker
			_, _ = tryGet(t, route, "/")
		}

		checkBreaker(t, nodeOn, "open")
		checkBreaker(t, nodeOff, "closed") // with a breaker, it would be suspect
	})
}

// A recent success usually excuses failures for 5 s, but not if all other backends serve all their requests. One of the
// three backends is already dead, and must be left out of that comparison. No time passes here.
func TestSecondFaultyBackendIsCutOffAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const dead = "192.0.2.99:80"
		network := newFakeNetwork(backendA, backendB)
		proxy := newProxy(pool.Options{Dial: network.dial})
		defer closeAndWait(proxy)
		urls := []string{"http://" + backendA, "http://" + backendB, "http://" + dead}
		route := addRoute(proxy, configForAll(urls, withBalance(balancer.RoundRobin)))
		for range 60 { // opens the breaker of the dead one, and gives the others successes
			_, _ = tryGet(t, route, "/")
		}

		network.setStatus(backendA, 502)
		before := len(network.received(backendA))
		for range 60 {
			_, _ = tryGet(t, route, "/")
		}

		if got := len(network.received(backendA)) - before; got != 5 {
			t.Errorf("the faulty backend got %d requests, want the 5 that open its breaker", got)
		}
	})
}

func TestOnlyBackendIsUsedAtOnceAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		network := newFakeNetwork() // refuses connections, so the breaker opens
		proxy := newProxy(pool.Options{Dial: network.dial})
		defer closeAndWait(proxy)
		route := newRoute(proxy, "http://"+backendA)
		for range 100 {
			_, _ = tryGet(t, route, "/")
		}
		checkBreaker(t, proxy, "open")

		network.setStatus(backendA, 200)
		time.Sleep(5 * time.Second) // until a probe is due
		for range 100 {
			_, _ = tryGet(t, route, "/")
		}
		checkBreaker(t, proxy, "closed")

		// Refused connections have left no requests, so these are the second hundred.
		if got := len(network.received(backendA)); got != 100 {
			t.Errorf("the backend got %d of 100 requests, want all", got)
		}
	})
}
