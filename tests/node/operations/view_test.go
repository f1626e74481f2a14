package operations

import (
	"net/http"
	"reflect"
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
	node, _ := nodetest.Start(t, `
global_rate_limit: {rps: 1000, burst: 2000, key_by: global}
routes:
  - path: "/a/*"
    upstream: "${UPSTREAM}"
    methods: [GET]
    rate_limit:
      - {rate: 1, per: day, burst: 4, key_by: ip}
      - {rate: 10, per: hour, key_by: user, name: hourly, shadow: true}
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

	// After the burst of 4, the requests get a 429.
	var state clusterState
	keepRequesting(t, node.URL("/a/1"))
	testutil.Eventually(t, "the last second is shown", func() bool {
		state = clusterState{}
		node.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return len(state.Routes) == 2 && len(state.Routes[0].Limits) == 2 &&
			state.Routes[0].RPS > 0 && len(state.Members) == 1 && state.Members[0].Limited > 0
	})

	// A limit without a burst has its rate as the burst.
	want := []limitState{
		{KeyBy: "ip", Rate: 1, Per: "day", Burst: 4},
		{Name: "hourly", KeyBy: "user", Rate: 10, Per: "hour", Burst: 10, Shadow: true},
	}
	if got := state.Routes[0].Limits; !slices.Equal(got, want) {
		t.Errorf("the route has the limits %+v, want %+v", got, want)
	}
	if len(state.Global) != 1 || state.Global[0].Burst != 2000 {
		t.Errorf("the global limits are %+v, want one with a burst of 2000", state.Global)
	}
	if state.Redis.Configured {
		t.Error("Redis is shown as configured")
	}
}

// The page links routes to backends by these names: the host and port, and the scheme only if it is https.
func TestClusterEndpointNamesUpstreams(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes:
  - {path: /a, upstreams: [{url: "https://127.0.0.1:2", backup: true}, {url: "http://127.0.0.1:1/v1"}]}
  - {path: /b, respond: {}}`)
	type route struct{ Upstreams, Backups []string }
	type backend struct{ Upstream string }
	type view struct {
		Routes   []route
		Backends []backend
	}

	var got view
	node.AdminRequest("GET", "/cluster", "").JSON(t, &got)

	want := view{
		Routes: []route{
			{Upstreams: []string{"127.0.0.1:1"}, Backups: []string{"https://127.0.0.1:2"}},
			{Upstreams: []string{}}, // not null
		},
		Backends: []backend{{Upstream: "127.0.0.1:1"}, {Upstream: "https://127.0.0.1:2"}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, want %#v", got, want)
	}
}

// A node shows the latency of the whole cluster. Here, only the other node gets a request.
func TestClusterEndpointShowsLatency(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{
		Upstream: harness.StartUpstream(t).URL,
		Sections: `routes: [{path: /slow, upstream: "${UPSTREAM}"}]`,
	})

	nodes[1].Get("/slow?delay_ms=50") // the upstream waits for 50 ms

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
		t.Errorf("the route takes %g ms and its backend %g, want 50 <= backend <= route", route, backend)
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
	node, _ := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}"}]`)
	var state map[string]any
	node.AdminRequest("GET", "/cluster", "").JSON(t, &state)

	lists := []string{"problems", "notes", "warnings", "members", "breakers", "events", "certificates", "routes"}
	for _, list := range lists {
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
	node := harness.Start(t, harness.Config{Token: token, Upstream: upstream.URL, Sections: `
routes:
  - {path: /page, upstream: "${UPSTREAM}", cache: {}, breaker: {failures: 1, open_ms: 60000}}
  - {path: /other, upstream: "${UPSTREAM}"}
`}.YAML())
	node.Token = token

	// With the upstream down, all requests get the stored page: the first after a failed try, and the others
	// behind the open breaker. Both count as hits.
	upstream.Handle(nodetest.FallbackPage("the page"))
	node.Get("/page")
	upstream.Stop()
	keepRequesting(t, node.URL("/page"))

	var state struct {
		Routes []struct {
			HitRatio *float64 `json:"cache_hit_ratio"`
		}
		Events []struct{ Subject, Text string }
	}
	testutil.Eventually(t, "the requests from the cache are shown", func() bool {
		node.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return *state.Routes[0].HitRatio > 0
	})
	if state.Routes[1].HitRatio != nil {
		t.Errorf("a route without a cache has the hit ratio %g", *state.Routes[1].HitRatio)
	}

	// A purge becomes an event, with the node that has received it.
	if got := node.AdminRequest("POST", "/cache/purge", `{"path": "/page"}`); got.Status != 200 {
		t.Fatalf("got status %d for a purge: %s", got.Status, got.Body)
	}
	want := "cache purged through " + node.Cluster().Self + ": /page"
	testutil.Eventually(t, want, func() bool {
		node.AdminRequest("GET", "/cluster", "").JSON(t, &state)
		return slices.ContainsFunc(state.Events, func(e struct{ Subject, Text string }) bool {
			return e.Subject+" "+e.Text == want
		})
	})
}

func TestChartCountsOnlyTheGatewaysOwn429sAsLimited(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes:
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
		node.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return slices.ContainsFunc(view.Chart.Points, matches)
	}
	isLimited := func(p point) bool { return p.Limited > 0 }

	node.Get("/upstream")
	node.Get("/service")
	node.Get("/limit") // uses up the limit
	testutil.Eventually(t, "the chart has other 4xx", func() bool {
		return hasPoint(func(p point) bool { return p.Other > 0 })
	})
	if hasPoint(isLimited) {
		t.Error("the chart counts the 429 of an upstream or an authorization service as rate limited")
	}

	node.Get("/limit")
	testutil.Eventually(t, "the chart has a limited request", func() bool { return hasPoint(isLimited) })
}

func TestClusterEndpointShowsTheRoundTripToRedis(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{Redis: harness.StartRedis(t).Addr}.YAML())

	testutil.Eventually(t, "the node has measured Redis", func() bool {
		var view struct {
			Members []struct {
				RedisMS float64 `json:"redis_ms"`
			}
		}
		node.AdminRequest("GET", "/cluster", "").JSON(t, &view)
		return view.Members[0].RedisMS > 0
	})
}
