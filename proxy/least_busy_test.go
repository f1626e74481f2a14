package proxy

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// balancingScenario sends requests at random times through real forwarders, in virtual time.
type balancingScenario struct {
	nodes, rate, seconds int
	backends             int // 0: three
	// respond returns a backend's status, and its latency as a multiple of the usual 40 ms.
	respond func(backend int, path string) (status int, factor float64)
	// path returns the path of request i. nil: always "/".
	path func(i int) string
	// weights are written for the backends, unless they are nil.
	weights []int
}

// run returns the percentage of the requests for "/" that each backend gets.
func (s balancingScenario) run(t *testing.T) (share []float64) {
	t.Helper()
	addrs := []string{"192.0.2.1:80", "192.0.2.2:80", "192.0.2.3:80"}[:cmp.Or(s.backends, 3)]
	share = make([]float64, len(addrs))
	var mu sync.Mutex
	source := rand.New(rand.NewPCG(1, 2))
	draw := func(from func() float64) float64 {
		mu.Lock()
		defer mu.Unlock()
		return from()
	}
	dial := func(_ context.Context, _, addr string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			for r := bufio.NewReader(server); ; {
				head, err := readHead(r)
				if err != nil {
					return
				}
				status, factor := s.respond(slices.Index(addrs, addr), strings.Fields(head)[1])
				jitter := math.Exp(0.3*draw(source.NormFloat64) - 0.045)
				time.Sleep(time.Duration(float64(40*time.Millisecond) * factor * jitter))
				fmt.Fprintf(server, "HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n", status)
			}
		}()
		return client, nil
	}
	counted := 0
	synctest.Test(t, func(t *testing.T) {
		var nodes []*Forwarder
		for range s.nodes {
			p := newProxy(pool.Options{Dial: dial, Rand: func() float64 { return draw(source.Float64) }})
			defer end(p)
			nodes = append(nodes, p.Forwarder("", configFor("", func(c *UpstreamConfig) {
				c.URL = ""
				c.TimeoutMS = 120_000
				for i, addr := range addrs {
					c.Upstreams = append(c.Upstreams, WeightedURL{URL: "http://" + addr})
					if s.weights != nil {
						c.Upstreams[i].Weight = &s.weights[i]
					}
				}
			})))
		}
		var requests sync.WaitGroup
		arrivals := rand.New(rand.NewPCG(3, 4))
		for i := range s.rate * s.seconds {
			time.Sleep(time.Duration(arrivals.ExpFloat64() * float64(time.Second) / float64(s.rate)))
			path := "/"
			if s.path != nil {
				path = s.path(i)
			}
			requests.Go(func() {
				result, err := nodes[i%s.nodes].Forward(t.Context(), newExchange(t, get(path)))
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					t.Error(err)
				} else if path == "/" {
					share[slices.Index(addrs, result.Upstream)]++
					counted++
				}
			})
		}
		requests.Wait()
	})
	for i := range share {
		share[i] *= 100 / float64(counted)
	}
	t.Logf("%d nodes, %d requests/s: shares %.1f %%", s.nodes, s.rate, share)
	return share
}

// behavior is how a backend responds, see balancingScenario.respond.
type behavior struct {
	status        int
	latencyFactor float64
}

// firstBackend lets the first backend respond differently from the healthy ones.
func firstBackend(first behavior) func(int, string) (int, float64) {
	return func(backend int, _ string) (int, float64) {
		if backend == 0 {
			return first.status, first.latencyFactor
		}
		return 200, 1
	}
}

func TestSlowBackendLosesTraffic(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]balancingScenario{
		"one node":           {nodes: 1, rate: 240, seconds: 20, backends: 3},
		"three nodes":        {nodes: 3, rate: 240, seconds: 20, backends: 3},
		"one of two":         {nodes: 1, rate: 240, seconds: 20, backends: 2},
		"just after a start": {nodes: 1, rate: 80, seconds: 3, backends: 3},
	} {
		t.Run(name, func(t *testing.T) {
			s.respond = firstBackend(behavior{status: 200, latencyFactor: 10})
			if share, most := s.run(t), 40/float64(s.backends); share[0] > most {
				t.Errorf("the slow backend got %.1f %%, want at most %.1f %%, two fifths of its equal share",
					share[0], most)
			}
		})
	}
}

// An empty document root, a wrong key or a used-up account must not turn half an outage into a whole one.
func TestQuickRefusalsEarnNothing(t *testing.T) {
	t.Parallel()
	for _, status := range []int{404, 401, 429} {
		for _, s := range []balancingScenario{
			{backends: 2, rate: 10, seconds: 100},
			{backends: 2, rate: 500, seconds: 4},
			{backends: 3, rate: 100, seconds: 20},
		} {
			t.Run(testutil.CaseName(status, s.backends, s.rate), func(t *testing.T) {
				s.nodes = 1
				s.respond = firstBackend(behavior{status: status, latencyFactor: 0.025})
				if share, equal := s.run(t), 100/float64(s.backends); share[0] > equal+4 {
					t.Errorf("the backend got %.1f %%, want at most about %.0f %%", share[0], equal)
				}
			})
		}
	}
}

func TestOneQuickBackendOfThreeGetsAboutItsShare(t *testing.T) {
	t.Parallel()
	s := balancingScenario{
		nodes:   1,
		rate:    240,
		seconds: 10,
		respond: firstBackend(behavior{status: 200, latencyFactor: 0.025}),
	}
	if share := s.run(t); share[0] > 37 {
		t.Errorf("the quick backend got %.1f %%, want about a third", share[0])
	}
}

// The backend was healthy, and then gets a bad deployment.
func TestEarlierSuccessesEarnNothing(t *testing.T) {
	t.Parallel()
	share := balancingScenario{
		nodes:    1,
		rate:     200,
		seconds:  10,
		backends: 2,
		path:     func(i int) string { return map[bool]string{true: "/before", false: "/"}[i < 1000] },
		respond: func(backend int, path string) (int, float64) {
			respond := firstBackend(behavior{status: 404, latencyFactor: 0.025})
			return respond(map[string]int{"/before": 1, "/": backend}[path], path)
		},
	}.run(t)
	if share[0] > 54 {
		t.Errorf("the backend got %.1f %%, want at most about half", share[0])
	}
}

func TestWrittenWeightsHoldForASlowVersion(t *testing.T) {
	t.Parallel()
	s := balancingScenario{
		nodes:    1,
		rate:     50,
		seconds:  20,
		backends: 2,
		weights:  []int{50, 50},
		respond:  firstBackend(behavior{status: 200, latencyFactor: 6}),
	}
	near(t, "50:50", s.run(t), 50, 50)
}

// The failing backend has no active requests, so it looks better the busier the others are.
func TestBackendThatFailsAtOnceIsAvoided(t *testing.T) {
	t.Parallel()
	for _, s := range []balancingScenario{
		{nodes: 3, rate: 240, seconds: 20},
		{nodes: 1, rate: 1500, seconds: 8},
		{nodes: 1, rate: 5, seconds: 120},
	} {
		t.Run(fmt.Sprint(s.rate, " per second"), func(t *testing.T) {
			s.respond = firstBackend(behavior{status: 507, latencyFactor: 0.025})
			if share := s.run(t); share[0] > 5 {
				t.Errorf("%d requests/s: the failing backend got %.1f %%, want at most 5 %%", s.rate, share[0])
			}
		})
	}
}

func TestHealthyBackendsStayInUse(t *testing.T) {
	t.Parallel()
	for name, isHostile := range map[string]func(i int) bool{
		"none":         func(int) bool { return false },
		"one request":  func(i int) bool { return i == 400 },
		"a burst":      func(i int) bool { return i >= 400 && i < 420 },
		"every second": func(i int) bool { return i%2 == 0 },
	} {
		for _, hostile := range []string{"/slow", "/error", "/missing"} {
			t.Run(testutil.CaseName(name, hostile), func(t *testing.T) {
				share := balancingScenario{
					nodes:   1,
					rate:    100,
					seconds: 20,
					path:    func(i int) string { return map[bool]string{true: hostile, false: "/"}[isHostile(i)] },
					respond: func(_ int, path string) (int, float64) {
						switch path {
						case "/slow":
							return 200, 100
						case "/missing":
							return 404, 0.025
						case "/error":
							return 507, 0.025
						}
						return 200, 1
					},
				}.run(t)
				if slices.Min(share) < 15 {
					t.Errorf("%s for %s: the other requests were spread as %.1f %%, want at least 15 %% each",
						name, hostile, share)
				}
			})
		}
	}
}

func TestRecoveredBackendIsUsedAgain(t *testing.T) {
	t.Parallel()
	const rate, failsUntil, countsFrom = 50, 10, 40 // the times in seconds
	share := balancingScenario{
		nodes:   1,
		rate:    rate,
		seconds: 60,
		path: func(i int) string {
			if i < failsUntil*rate {
				return "/outage"
			} else if i < countsFrom*rate {
				return "/recovery"
			}
			return "/"
		},
		respond: func(backend int, path string) (int, float64) {
			if backend == 2 && path == "/outage" {
				return 507, 0.025
			}
			return 200, 1
		},
	}.run(t)
	if share[2] < 28 {
		t.Errorf("30 s after its last error, the backend got %.1f %%, want a third", share[2])
	}
}
