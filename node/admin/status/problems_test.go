package status

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// TestStatusNamesWhatIsDegraded in node/cli stages the other problems on a running cluster.
func TestFindProblems(t *testing.T) {
	t.Parallel()
	now := time.Now()
	f := func(view View, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			view.Now = now
			var texts []string
			for _, p := range findProblems(&view, 0) {
				texts = append(texts, p.Text+withPrefix(": ", p.Cause))
			}
			for _, p := range findNotes(&view) {
				texts = append(texts, "note: "+p.Text+withPrefix(": ", p.Cause))
			}
			if got := strings.Join(texts, "; "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
	f(View{Members: []Member{{Name: "a", Mode: limiter.ModeLocal}}}, "") // Redis is not configured
	f(View{routing: Responses{Requests: 9, ClientErrors: 5}}, "note: 5 of 9 requests match no route: gateway refusals shows what they ask for, or why they are invalid")
	f(View{routing: Responses{Requests: 10, ClientErrors: 5}}, "")
	f(View{routing: Responses{Requests: 4, ClientErrors: 4}}, "")
	f(View{Members: []Member{{Name: "a", Drifted: true}}}, "the configuration of node a differs from the majority")
	f(View{
		Redis: Redis{Configured: true},
		Members: []Member{
			{Name: "a", Mode: limiter.ModeLocal}, // its status has not arrived
			{Name: "b", Mode: limiter.ModeLocal, Stats: Stats{RedisFailure: "redis:6379: EOF"}}, {Name: "c", Mode: limiter.ModeRedis},
		},
	}, "no Redis on 2 nodes, so limits are local: redis:6379: EOF")
	f(View{
		Redis:   Redis{Configured: true},
		Members: []Member{{Name: "a", Mode: limiter.ModeRedis, Stats: Stats{RedisLookupFailure: "lookup redis: timeout"}}},
	}, "the name of Redis does not resolve on node a: lookup redis: timeout")
	rejected := func(name string, errs ...string) Member {
		return Member{Name: name, Drifted: true, Config: ConfigStatus{Result: ResultRejected, Errors: errs}}
	}
	f(View{Members: []Member{rejected("a", "x", "y"), rejected("b", "z"), rejected("c", "x", "y")}},
		"the reload has failed on 2 nodes: x\ny; the reload has failed on node b: z")
	f(View{Breakers: []Breaker{{Backend: "a", State: "suspect"}, {Backend: "b", State: "half_open"}}},
		"the breaker of b is open")
	inUse := Backend{BackendStatus: pool.BackendStatus{Backend: "a"}, Load: Load{Recent: Responses{Requests: 1}}}
	f(View{Backends: []Backend{inUse}, Breakers: []Breaker{{Backend: "a", State: "closed", By: []string{"two"}}}},
		"the breaker of a is open on two")

	// Only another member sees that the backend is down. Its open breaker is not reported as a second problem.
	backends := mergeBackends([]pool.BackendStatus{{Backend: "b", Health: pool.Healthy}}, "self", map[string]Status{
		"other": {Backends: []pool.BackendStatus{
			{Backend: "b", Health: pool.Unreachable, LastError: "EOF", LastErrorAt: now},
		}},
	})
	f(View{Backends: backends, Breakers: []Breaker{{Backend: "b", State: "open"}}}, "backend b cannot be reached: EOF")

	// Slowness is named once, with the longest time. A worse problem of the same node or backend replaces it.
	slowRedis := func(name, mode string, ms float64) Member {
		return Member{Name: name, Mode: mode, Stats: Stats{RedisMS: ms, IsRedisSlow: true}}
	}
	const overAQuarter = "that is over a quarter of redis.timeout_ms, and each check in Redis waits for it"
	f(View{Members: []Member{{Name: "a", Mode: limiter.ModeRedis, Stats: Stats{RedisMS: 40}}}}, "")
	f(View{Members: []Member{slowRedis("a", limiter.ModeRedis, 20), slowRedis("b", limiter.ModeRedis, 40.2)}},
		"Redis takes up to 40 ms on 2 nodes: "+overAQuarter+" (a 20 ms, b 40 ms)")
	f(View{
		Redis:   Redis{Configured: true},
		Members: []Member{slowRedis("a", limiter.ModeRedis, 20), slowRedis("b", limiter.ModeLocal, 80)},
	}, "no Redis on node b, so limits are local; Redis takes 20 ms on node a: "+overAQuarter)

	slowBackend := func(s *pool.Slowness) []pool.BackendStatus {
		return []pool.BackendStatus{{Backend: "b/1", Upstream: "b", Health: pool.Healthy, Slow: s}}
	}
	backends = mergeBackends(slowBackend(nil), "self", map[string]Status{
		"one": {Backends: slowBackend(&pool.Slowness{MS: 1500, OthersMS: 7, IsAvoided: true})},
		"two": {Backends: slowBackend(&pool.Slowness{MS: 900, OthersMS: 8})},
	})
	f(View{Backends: backends, Routes: []Route{{Route: "tiles", Upstreams: []string{"b"}}}},
		"backend b/1 (route tiles) takes 1.5 s, and the others 7.0 ms; it gets few requests")
	f(View{Backends: backends, Breakers: []Breaker{{Backend: "b/1", State: "half_open"}}}, "the breaker of b/1 is open")

	// A route whose backends are all down is an effect. With a working backend, it has a problem of its own.
	failing := func(label string, upstreams ...string) Route {
		return Route{Route: label, Upstreams: upstreams, Load: Load{Recent: Responses{10, 0, 10, 0, 0, 0}}, Failing: "5xx"}
	}
	f(View{
		Routes: []Route{failing("/dead", "a"), failing("/half", "a", "b")},
		Backends: []Backend{
			{BackendStatus: pool.BackendStatus{Backend: "a/1", Upstream: "a", Health: pool.Unreachable}},
			{BackendStatus: pool.BackendStatus{Backend: "b/1", Upstream: "b", Health: pool.Healthy}},
		},
	}, "backend a/1 cannot be reached (routes /dead and /half); route /half answers 10 of 10 requests with 5xx: no refusal is listed; look at the upstream a, b")

	route := Route{Route: "/a", Load: Load{Recent: Responses{10, 9, 1, 0, 0, 0}}, Failing: "4xx"}
	kind := refusal.Kind{Route: "/a"}
	f(View{
		Routes: []Route{route, {Route: "/b"}, route},
		Refusals: []refusal.Refusal{
			{Kind: kind, At: now, Status: 403, Cause: "rare", Count: 1},
			{Kind: kind, At: now, Status: 401, Cause: "expired", Count: 8},
			{Kind: kind, At: now, Status: 502, Cause: "another class", Count: 50},
			{Kind: kind, At: now.Add(-time.Hour), Status: 429, Cause: "old", Count: 50},
		},
	}, "note: route /a answers 9 of 10 requests with 4xx: 401 expired")
	f(View{Certificates: []acme.Expiry{{Domain: "a", Expires: now.Add(time.Hour)}, {Domain: "b", Expires: now.Add(-time.Hour)}}},
		"there is no valid certificate for b")
}

func TestFailingClass(t *testing.T) {
	t.Parallel()
	for recent, want := range map[Responses]string{
		{4, 0, 4, 0, 0, 0}:  "",
		{11, 0, 5, 0, 0, 0}: "",
		{10, 0, 5, 0, 0, 0}: "5xx",
		{4, 4, 0, 0, 0, 0}:  "",
		{10, 8, 0, 0, 0, 0}: "",
		{10, 9, 0, 0, 0, 0}: "4xx",
		{10, 6, 4, 0, 0, 0}: "4xx",
	} {
		t.Run(testutil.CaseName(recent), func(t *testing.T) {
			if got := failingClass(recent); got != want {
				t.Errorf("%+v: got %q, want %q", recent, got, want)
			}
		})
	}
}

// The test in tests/system/status has these cases with real clients.
func TestClientsGiveUp(t *testing.T) {
	t.Parallel()
	type phase struct {
		seconds         int
		givenUp, served uint64 // in each second that has requests
		rejected        uint64 // by the upstream, with 4xx
		refused         uint64 // by the gateway, with 4xx
		everySeconds    int    // 0: each second has requests
	}
	f := func(name string, isDegraded bool, phases ...phase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			var history traffic
			var second uint32
			for _, p := range phases {
				for i := range p.seconds {
					var r Responses
					if i%max(p.everySeconds, 1) == 0 {
						r = Responses{GivenUp: p.givenUp, Rejected: p.rejected, ClientErrors: p.givenUp + p.rejected + p.refused}
						r.Requests = r.ClientErrors + p.served
					}
					second++
					history = history.next(second, r)
				}
			}
			if got := failingClass(history.recent(second)); (got == "499") != isDegraded {
				t.Errorf("got the class %q; want 499: %t", got, isDegraded)
			}
		})
	}
	healthy := phase{seconds: 100, served: 10}
	hanging := phase{seconds: 31, givenUp: 10}

	f("all give up", true, healthy, hanging)
	f("for less than 30 s", false, healthy, phase{seconds: 30, givenUp: 10})
	f("and then are served", false, hanging, phase{seconds: 1, served: 10})
	f("and then stay away", false, hanging, phase{seconds: 30})
	f("in one burst", false, phase{seconds: 1, givenUp: 1000}, phase{seconds: 40})
	f("in one burst, and then one is served", false,
		phase{seconds: 1, givenUp: 50}, phase{seconds: 30}, phase{seconds: 1, served: 1})
	f("a few, while the upstream sends 404s", false, phase{seconds: 60, givenUp: 1, rejected: 100})
	f("all that a concurrency limit admits", true, phase{seconds: 60, givenUp: 1, refused: 100})
	f("nine of ten", true, phase{seconds: 60, givenUp: 9, served: 1})
	f("eight of ten", false, phase{seconds: 60, givenUp: 8, served: 2})
	f("eight of ten, and all in the last seconds", false,
		phase{seconds: 60, givenUp: 8, served: 2}, phase{seconds: 5, givenUp: 10})
	f("twelve in a minute", true, phase{seconds: 60, givenUp: 1, everySeconds: 5})
	f("six in a minute", false, phase{seconds: 60, givenUp: 1, everySeconds: 10})
}

func TestClientsOfSeveralNodesGiveUp(t *testing.T) {
	t.Parallel()
	f := func(name, want string, nodes ...Responses) {
		t.Helper()
		var sum Responses
		for _, recent := range nodes {
			sum.add(recent)
		}
		if got := failingClass(sum); got != want {
			t.Errorf("%s: got the class %q, want %q", name, got, want)
		}
	}
	few := Responses{Requests: 4, ClientErrors: 4, GivenUp: 4}

	f("a few on each node", "499", few, few, few)
	f("all on one node of three", "", Responses{Requests: 100, ClientErrors: 100, GivenUp: 100}, Responses{Requests: 200})
}

func TestGivingUpNamesWhatClientsWaitFor(t *testing.T) {
	t.Parallel()
	backend := func(name string, health pool.Health) Backend {
		return Backend{BackendStatus: pool.BackendStatus{Backend: name, Upstream: name[:1], Health: health}}
	}
	view := &View{Backends: []Backend{
		backend("a/1", pool.Unknown), backend("a/2", pool.Unhealthy), backend("b/1", pool.Healthy), backend("c/1", pool.Healthy),
	}}
	route := &Route{Upstreams: []string{"a"}, Backups: []string{"b"}, Access: []string{"forward_auth"}}

	if got, want := awaitedServers(view, route), "a/1 or the forward_auth service"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSplitRedis(t *testing.T) {
	t.Parallel()
	f := func(name, wantCause string, nonces ...redisclient.Nonces) {
		t.Helper()
		statuses := map[string]Status{}
		for i, n := range nonces {
			statuses[string(rune('a'+i))] = Status{Nonces: n}
		}

		cause := ""
		for _, p := range splitRedisProblems(statuses) {
			cause, _, _ = strings.Cut(p.Cause, ";")
		}
		if cause != wantCause {
			t.Errorf("%s: got the cause %q, want %q", name, cause, wantCause)
		}
	}
	type nonces = redisclient.Nonces

	f("one server", "", nonces{"1", "2"}, nonces{"2", "3"}, nonces{"1", "2"})
	f("a node without Redis", "", nonces{"1", "2"}, nonces{})
	f("a node that has just started", "", nonces{"1", "2"}, nonces{"", "3"})
	f("two servers", "one of them is used only by b", nonces{"1", "2"}, nonces{"8", "9"}, nonces{"2", "3"})
}

// Only a request closes a breaker. A backup gets none while the primaries work, and must not keep the status degraded.
func TestBreakerWithoutRequestsIsOnlyANote(t *testing.T) {
	t.Parallel()
	now := time.Now()
	f := func(name string, b Breaker, requests uint64, isProblem bool) {
		t.Helper()
		b.Backend = "a"
		backend := Backend{Load: Load{Recent: Responses{Requests: requests}}}
		backend.Backend = "a"
		view := &View{Now: now, Breakers: []Breaker{b}, Backends: []Backend{backend}}

		problems, notes := findProblems(view, 0), findNotes(view)
		if len(problems)+len(notes) != 1 || (len(problems) == 1) != isProblem {
			t.Errorf("%s: got the problems %v and the notes %v", name, problems, notes)
		}
	}
	due := now.Add(-time.Second)

	f("no requests", Breaker{State: "open", NextProbe: due}, 0, false)
	f("no requests, open on another node", Breaker{State: "suspect", By: []string{"b"}}, 0, false)
	f("a recent request", Breaker{State: "open", NextProbe: due}, 1, true)
	f("it refuses requests", Breaker{State: "open", NextProbe: now.Add(time.Second)}, 0, true)
	f("its probe hangs", Breaker{State: "half_open"}, 0, true)
	f("an override", Breaker{State: "open", Override: &Override{State: "open"}}, 0, true)
}
