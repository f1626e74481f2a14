package operations

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// limitState is a rate limit in the response of GET /cluster.
type limitState struct {
	Name   string
	KeyBy  string `json:"key_by"`
	Rate   int
	Per    string
	Burst  int
	Shadow bool
}

func TestClusterEndpointShowsLimits(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `global_rate_limit: {rps: 1000, burst: 2000, key_by: global}
routes:
  - {path: "/a/*", upstream: "${UPSTREAM}", methods: [GET], rate_limit: [{rate: 1, per: day, burst: 4, key_by: ip}, {rate: 10, per: hour, key_by: user, name: hourly, shadow: true}]}
  - {path: "/b", upstream: "http://127.0.0.1:1/x"}
`)
	type clusterState struct {
		Members []struct {
			Limited int `json:"responses_4xx"`
		}
		Redis struct {
			Configured bool
		}
		Global []limitState `json:"global_rate_limit"`
		Routes []struct {
			RPS    int
			Limits []limitState
		}
	}
	var state clusterState
	keepRequesting(t, n.URL("/a/1"))
	testutil.Eventually(t, "the last second is shown", func() bool {
		state = clusterState{}
		n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return len(state.Routes) == 2 && len(state.Routes[0].Limits) == 2 &&
			state.Routes[0].RPS > 0 && len(state.Members) == 1 && state.Members[0].Limited > 0
	})
	if l := state.Routes[0].Limits[0]; l.KeyBy != "ip" || l.Rate != 1 || l.Burst != 4 || l.Per != "day" {
		t.Errorf("the first limit is %+v", l)
	}
	if l := state.Routes[0].Limits[1]; !l.Shadow || l.Name != "hourly" || l.Per != "hour" || l.KeyBy != "user" {
		t.Errorf("the second limit is %+v", l)
	}
	if len(state.Global) != 1 || state.Global[0].Burst != 2000 || state.Redis.Configured {
		t.Errorf("the global limit is %+v, Redis is %+v", state.Global, state.Redis)
	}
}

// The page links routes to backends by these names.
func TestClusterEndpointNamesUpstreams(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes:
  - {path: /a, upstreams: [{url: "https://127.0.0.1:2", backup: true}, {url: "http://127.0.0.1:1/v1"}]}
  - {path: /b, respond: {}}`)
	var state struct {
		Routes   []struct{ Upstreams, Backups []string }
		Backends []struct{ Upstream string }
	}
	n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
	const want = "{[{[127.0.0.1:1] [https://127.0.0.1:2]} {[] []}] [{127.0.0.1:1} {https://127.0.0.1:2}]}"
	if got := fmt.Sprint(state); got != want || state.Routes[1].Upstreams == nil {
		t.Errorf("got %s, want %s without a null for upstreams", got, want)
	}
}

// Only the other node gets requests.
func TestClusterEndpointShowsLatency(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	nodes := harness.StartCluster(t, 2, harness.Config{Routes: []string{`path: /slow, upstream: "` + upstream.URL + `"`}})
	nodes[1].Get("/slow?delay_ms=50")
	var state struct {
		Routes, Backends []struct {
			MeanMS float64 `json:"mean_ms"`
		}
	}
	testutil.Eventually(t, "the route and the backend have a latency", func() bool {
		nodes[0].AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return state.Routes[0].MeanMS > 0 && state.Backends[0].MeanMS > 0
	})
	if route, backend := state.Routes[0].MeanMS, state.Backends[0].MeanMS; backend < 50 || route < backend {
		t.Errorf("the route takes %g ms and its backend %g, want at least 50 for the backend, and more for the route", route, backend)
	}
}

// keepRequesting sends requests until the test ends. The page shows only the last second, which would be empty
// between two slow polls.
func keepRequesting(t *testing.T, url string) {
	t.Helper()
	var running sync.WaitGroup
	running.Go(func() { harness.Load{URLs: []string{url}, Rate: 20}.Run(t.Context()) })
	t.Cleanup(running.Wait)
}

// Scripts and the cluster page loop over the lists without a check for null.
func TestClusterEndpointHasNoNullLists(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}"}]`)
	var state map[string]any
	n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
	for _, list := range []string{"problems", "notes", "warnings", "members", "breakers", "events", "certificates", "routes"} {
		if _, isList := state[list].([]any); !isList {
			t.Errorf("%s is %v, want a list", list, state[list])
		}
	}
}

// The page shows the hit ratio of the cache, and who has purged it.
func TestClusterEndpointShowsTheCache(t *testing.T) {
	t.Parallel()
	const token = "an-admin-token-of-the-tests"
	upstream := harness.StartUpstream(t)
	n := harness.Start(t, harness.Config{
		Token: token,
		Routes: []string{
			`path: "/page", upstream: "` + upstream.URL + `", cache: {}, breaker: {failures: 1, open_ms: 60000}`,
			`path: "/other", upstream: "` + upstream.URL + `"`,
		},
	}.YAML())
	n.Token = token
	upstream.Handle(nodetest.FallbackPage("the page"))
	n.Get("/page")
	upstream.Stop()
	keepRequesting(t, n.URL("/page"))
	var state struct {
		Routes []struct {
			HitRatio *float64 `json:"cache_hit_ratio"`
		}
		Events []struct{ Subject, Text string }
	}
	testutil.Eventually(t, "the requests from the cache are shown", func() bool {
		n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return *state.Routes[0].HitRatio > 0
	})
	if state.Routes[1].HitRatio != nil {
		t.Errorf("a route without a cache has the hit ratio %g", *state.Routes[1].HitRatio)
	}
	if got := n.AdminRequest("POST", "/cache/purge", `{"path": "/page"}`); got.Status != 202 {
		t.Fatalf("got status %d for a purge: %s", got.Status, got.Body)
	}
	want := "cache purged through " + n.Cluster().Self + ": /page"
	testutil.Eventually(t, want, func() bool {
		n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return slices.ContainsFunc(state.Events, func(e struct{ Subject, Text string }) bool { return e.Subject+" "+e.Text == want })
	})
}

func TestChartCountsOnlyTheGatewaysOwn429sAsLimited(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: /upstream, upstream: "${UPSTREAM}"}
  - {path: /service, upstream: "${UPSTREAM}", forward_auth: {url: "${UPSTREAM}/check"}}
  - {path: /limit, respond: {}, rate_limit: {rate: 1, per: day}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })

	type point struct {
		Limited float64 `json:"rate_limited"`
		Other   float64 `json:"other_4xx"`
	}
	hasPoint := func(matches func(point) bool) bool {
		var view struct{ Chart struct{ Points []point } }
		n.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return slices.ContainsFunc(view.Chart.Points, matches)
	}
	isLimited := func(p point) bool { return p.Limited > 0 }

	n.Get("/upstream")
	n.Get("/service")
	n.Get("/limit") // uses up the limit
	testutil.Eventually(t, "the chart has other 4xx", func() bool {
		return hasPoint(func(p point) bool { return p.Other > 0 })
	})
	if hasPoint(isLimited) {
		t.Error("the chart counts the 429 of an upstream or an authorization service as rate limited")
	}

	n.Get("/limit")
	testutil.Eventually(t, "the chart has a limited request", func() bool { return hasPoint(isLimited) })
}

func TestClusterEndpointShowsTheRoundTripToRedis(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, harness.Config{Redis: harness.StartRedis(t).Addr}.YAML())

	testutil.Eventually(t, "the node has measured Redis", func() bool {
		var view struct {
			Members []struct {
				RedisMS float64 `json:"redis_ms"`
			}
		}
		n.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return view.Members[0].RedisMS > 0
	})
}
