package proxy

import (
	"bufio"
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
	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// balancingScenario sends requests at random times through real forwarders to three backends, in virtual time.
type balancingScenario struct {
	nodes, rate, seconds int
	// respond returns a backend's status, and its latency as a multiple of the usual 40 ms.
	respond func(backend int, path string) (status int, factor float64)
	// path returns the path of request i. nil: always "/".
	path func(i int) string
}

// run returns the percentage of the requests for "/" that each backend gets, and their p99. The first five seconds, in
// which the nodes learn, do not count.
func (s balancingScenario) run(t *testing.T) (share [3]float64, p99 time.Duration) {
	t.Helper()
	addrs := []string{"192.0.2.1:80", "192.0.2.2:80", "192.0.2.3:80"}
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
				time.Sleep(time.Duration(float64(40*time.Millisecond) * factor * math.Exp(0.3*draw(source.NormFloat64)-0.045)))
				fmt.Fprintf(server, "HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n", status)
			}
		}()
		return client, nil
	}
	var took []time.Duration
	synctest.Test(t, func(t *testing.T) {
		var nodes []*Forwarder
		for range s.nodes {
			p := newProxy(pool.Options{Dial: dial, Rand: func() float64 { return draw(source.Float64) }})
			defer end(p)
			nodes = append(nodes, p.Forwarder("", configFor("", func(c *UpstreamConfig) {
				c.URL, c.TimeoutMS = "", 120_000
				for _, addr := range addrs {
					c.Upstreams = append(c.Upstreams, WeightedURL{URL: "http://" + addr, Weight: 1})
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
				began := time.Now()
				result, err := nodes[i%s.nodes].Forward(t.Context(), newExchange(t, get(path)))
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					t.Error(err)
				} else if path == "/" && i >= 5*s.rate {
					share[slices.Index(addrs, result.Upstream)]++
					took = append(took, time.Since(began))
				}
			})
		}
		requests.Wait()
	})
	for i := range share {
		share[i] *= 100 / float64(len(took))
	}
	slices.Sort(took)
	p99 = took[len(took)*99/100]
	t.Logf("%d nodes, %d requests/s: shares %.1f %%, p99 %v", s.nodes, s.rate, share, p99.Round(time.Millisecond))
	return share, p99
}

// thirdBackend lets the third backend respond differently from the healthy ones.
func thirdBackend(status int, factor float64) func(int, string) (int, float64) {
	return func(backend int, _ string) (int, float64) {
		if backend == 2 {
			return status, factor
		}
		return 200, 1
	}
}

func TestSlowBackendDoesNotRaiseP99(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			share, p99 := balancingScenario{nodes: nodes, rate: 240, seconds: 45, respond: thirdBackend(200, 10)}.run(t)
			if share[2] > 2 || p99 > 150*time.Millisecond {
				t.Errorf("%d nodes: the slow backend got %.1f %%, and p99 is %v; want at most 2 %% and 150 ms", nodes, share[2], p99)
			}
		})
	}
}

// The failing backend has no active requests, so it looks better the busier the others are.
func TestBackendThatFailsAtOnceIsAvoided(t *testing.T) {
	t.Parallel()
	for _, s := range []balancingScenario{{nodes: 3, rate: 240, seconds: 20}, {nodes: 1, rate: 1500, seconds: 8}, {nodes: 1, rate: 5, seconds: 120}} {
		t.Run(fmt.Sprint(s.rate, " per second"), func(t *testing.T) {
			s.respond = thirdBackend(500, 0.025)
			if share, _ := s.run(t); share[2] > 5 {
				t.Errorf("%d requests/s: the failing backend got %.1f %%, want at most 5 %%", s.rate, share[2])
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
		for _, hostile := range []string{"/slow", "/error"} {
			t.Run(testutil.CaseName(name, hostile), func(t *testing.T) {
				share, _ := balancingScenario{
					nodes: 1, rate: 100, seconds: 20,
					path: func(i int) string { return map[bool]string{true: hostile, false: "/"}[isHostile(i)] },
					respond: func(_ int, path string) (int, float64) {
						switch path {
						case "/slow":
							return 200, 100
						case "/error":
							return 500, 0.025
						}
						return 200, 1
					},
				}.run(t)
				if slices.Min(share[:]) < 15 {
					t.Errorf("%s for %s: the other requests were spread as %.1f %%, want at least 15 %% each", name, hostile, share)
				}
			})
		}
	}
}

func TestRecoveredBackendIsUsedAgain(t *testing.T) {
	t.Parallel()
	const rate, failsUntil, countsFrom = 50, 10, 40 // the times in seconds
	share, _ := balancingScenario{
		nodes: 1, rate: rate, seconds: 60,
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
				return 500, 0.025
			}
			return 200, 1
		},
	}.run(t)
	if share[2] < 28 {
		t.Errorf("30 s after its last error, the backend got %.1f %%, want a third", share[2])
	}
}
