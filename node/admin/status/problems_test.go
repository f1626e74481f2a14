package status

import (
	"slices"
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

// expectFindings checks in a subtest the problems that a view has, followed by its notes. Each reads "TEXT: CAUSE", and
// a note begins with "note: ". TestStatusNamesWhatIsDegraded in node/cli stages other problems on a running cluster.
func expectFindings(t *testing.T, name string, view View, want ...string) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Helper()
		view.Now = time.Now()

		var got []string
		for _, problem := range findProblems(&view, 0) {
			got = append(got, problem.Text+withPrefix(": ", problem.Cause))
		}
		for _, note := range findNotes(&view) {
			got = append(got, "note: "+note.Text+withPrefix(": ", note.Cause))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// It takes at least five unmatched requests, which are more than half of all. In View.routing, ClientErrors are the
// requests without a route.
func TestManyUnmatchedRequestsAreANote(t *testing.T) {
	t.Parallel()
	expectFindings(t, "five of nine", View{routing: Responses{Requests: 9, ClientErrors: 5}},
		"note: 5 of 9 requests match no route: gateway refusals shows what they ask for, or why they are invalid")
	expectFindings(t, "only half", View{routing: Responses{Requests: 10, ClientErrors: 5}})
	expectFindings(t, "only four", View{routing: Responses{Requests: 4, ClientErrors: 4}})
}

func TestProblemsOfNodes(t *testing.T) {
	t.Parallel()
	expectFindings(t, "Redis is not configured", View{Members: []Member{{Name: "a", Mode: limiter.ModeLocal}}})

	expectFindings(t, "no Redis", View{
		Redis: Redis{Configured: true},
		Members: []Member{
			{Name: "a", Mode: limiter.ModeLocal}, // its status has not arrived
			{Name: "b", Mode: limiter.ModeLocal, RedisFailure: "redis:6379: EOF"},
			{Name: "c", Mode: limiter.ModeRedis},
		},
	}, "no Redis on 2 nodes, so limits are local: redis:6379: EOF")

	expectFindings(t, "no address for Redis", View{
		Redis: Redis{Configured: true},
		Members: []Member{
			{Name: "a", Mode: limiter.ModeRedis, RedisLookupFailure: "lookup redis: timeout"},
		},
	}, "the name of Redis does not resolve on node a: lookup redis: timeout")

	expectFindings(t, "one node does not get through the load balancer",
		View{Members: []Member{{Name: "a"}, {Name: "b", LoadBalancerFailure: "nginx:8080: no response within 5s"}}},
		"node b cannot reach a gateway through the load balancer: nginx:8080: no response within 5s")

	expectFindings(t, "a full disk", View{Members: []Member{{Name: "a", StateFailure: "no space left on device"}}},
		"the state file cannot be written on node a: no space left on device")

	expectFindings(t, "another configuration", View{Members: []Member{{Name: "a", Drifted: true}}},
		"the configuration of node a differs from the majority")

	// A node that has rejected a file also differs from the majority, which must be no second problem.
	rejected := func(name string, errs ...string) Member {
		return Member{Name: name, Drifted: true, Config: ConfigStatus{Result: ResultRejected, Errors: errs}}
	}
	expectFindings(t, "failed reloads are grouped by their errors",
		View{Members: []Member{rejected("a", "x", "y"), rejected("b", "z"), rejected("c", "x", "y")}},
		"the reload has failed on 2 nodes: x\ny",
		"the reload has failed on node b: z")

	expectFindings(t, "an expired certificate", View{Certificates: []acme.Status{
		{Domain: "a", Expires: time.Now().Add(time.Hour)},
		{Domain: "b", Expires: time.Now().Add(-time.Hour)},
	}}, "there is no valid certificate for b")

	noon := time.Date(2030, time.May, 1, 12, 0, 0, 0, time.UTC)
	expectFindings(t, "failed orders", View{Certificates: []acme.Status{
		{Domain: "a", Failure: "NXDOMAIN", NextAttempt: noon},
		{Domain: "b", Failure: "timeout", NextAttempt: noon, Expires: time.Now().Add(time.Hour)},
	}},
		"there is no valid certificate for a: NXDOMAIN\nthe next attempt is at 2030-05-01T12:00:00Z",
		"the renewal of the certificate for b has failed: timeout\nthe next attempt is at 2030-05-01T12:00:00Z")

	expectFindings(t, "an unwritable directory is listed once", View{Self: "one", Certificates: []acme.Status{
		{Domain: "a", StorageFailure: "permission denied", Expires: time.Now().Add(time.Hour)},
		{Domain: "b", StorageFailure: "permission denied", Expires: time.Now().Add(time.Hour)},
	}}, "node one cannot keep certificates on its disk: permission denied")
}

func TestProblemsOfBackends(t *testing.T) {
	t.Parallel()
	expectFindings(t, "a half-open breaker counts, but not a suspect one",
		View{Breakers: []Breaker{{Backend: "a", State: "suspect"}, {Backend: "b", State: "half_open"}}},
		"the breaker of b is open")

	// Without a recent request, the open breaker would only be a note.
	inUse := Backend{Backend: "a", Recent: Responses{Requests: 1}}
	expectFindings(t, "a breaker that is open on another node",
		View{Backends: []Backend{inUse}, Breakers: []Breaker{{Backend: "a", State: "closed", By: []string{"two"}}}},
		"the breaker of a is open on two")

	// Only another member sees that the backend is down.
	backends := mergeBackends([]pool.BackendStatus{{Backend: "b", Health: pool.Healthy}}, "self", map[string]Status{
		"other": {Backends: []pool.BackendStatus{
			{Backend: "b", Health: pool.Unreachable, LastError: "EOF", LastErrorAt: time.Now()},
		}},
	})
	expectFindings(t, "the breaker of an unreachable backend is no second problem",
		View{Backends: backends, Breakers: []Breaker{{Backend: "b", State: "open"}}},
		"backend b cannot be reached: EOF")
}

// Slowness is named once, with the longest time. A worse problem of the same node or backend replaces it.
func TestSlownessIsAProblem(t *testing.T) {
	t.Parallel()
	slowRedis := func(name, mode string, ms float64) Member {
		return Member{Name: name, Mode: mode, RedisMS: ms, IsRedisSlow: true}
	}
	const overAQuarter = "that is over a quarter of redis.timeout_ms, and each check in Redis waits for it"

	// Only IsRedisSlow counts, not the time.
	expectFindings(t, "the node does not find Redis slow",
		View{Members: []Member{{Name: "a", Mode: limiter.ModeRedis, RedisMS: 40}}})
	expectFindings(t, "Redis is slow on two nodes",
		View{Members: []Member{slowRedis("a", limiter.ModeRedis, 20), slowRedis("b", limiter.ModeRedis, 40.2)}},
		"Redis takes up to 40 ms on 2 nodes: "+overAQuarter+" (a 20 ms, b 40 ms)")
	expectFindings(t, "one of them has lost Redis", View{
		Redis:   Redis{Configured: true},
		Members: []Member{slowRedis("a", limiter.ModeRedis, 20), slowRedis("b", limiter.ModeLocal, 80)},
	}, "no Redis on node b, so limits are local", "Redis takes 20 ms on node a: "+overAQuarter)

	// Two other members find a backend slow, and this one does not.
	backendWith := func(slowness *pool.Slowness) []pool.BackendStatus {
		return []pool.BackendStatus{{Backend: "b/1", Upstream: "b", Health: pool.Healthy, Slow: slowness}}
	}
	backends := mergeBackends(backendWith(nil), "self", map[string]Status{
		"one": {Backends: backendWith(&pool.Slowness{MS: 1500, OthersMS: 7, IsAvoided: true})},
		"two": {Backends: backendWith(&pool.Slowness{MS: 900, OthersMS: 8})},
	})
	expectFindings(t, "a slow backend",
		View{Backends: backends, Routes: []Route{{Route: "tiles", Upstreams: []string{"b"}}}},
		"backend b/1 (route tiles) takes 1.5 s, and the others 7.0 ms; it gets few requests")
	expectFindings(t, "a slow backend with an open breaker",
		View{Backends: backends, Breakers: []Breaker{{Backend: "b/1", State: "half_open"}}},
		"the breaker of b/1 is open")
}

func TestProblemsOfRoutes(t *testing.T) {
	t.Parallel()

	// A route whose backends are all down is an effect. With a working backend, it has a problem of its own.
	failing := func(label string, upstreams ...string) Route {
		load := Load{Recent: Responses{Requests: 10, Errors: 10}}
		return Route{Route: label, Upstreams: upstreams, Load: load, Failing: "5xx"}
	}
	view := View{
		Routes: []Route{failing("/dead", "a"), failing("/half", "a", "b")},
		Backends: []Backend{
			{Backend: "a/1", Upstream: "a", Health: pool.Unreachable},
			{Backend: "b/1", Upstream: "b", Health: pool.Healthy},
		},
	}
	expectFindings(t, "5xx", view,
		"backend a/1 cannot be reached (routes /dead and /half)",
		"route /half answers 10 of 10 requests with 5xx: no refusal is listed; look at the upstream a, b")

	// A label gets one note, which names its most frequent recent refusal of the same class.
	route := Route{Route: "/a", Recent: Responses{Requests: 10, ClientErrors: 9, Errors: 1}, Failing: "4xx"}
	kind := refusal.Kind{Route: "/a"}
	now := time.Now()
	expectFindings(t, "4xx", View{
		Routes: []Route{route, {Route: "/b"}, route},
		Refusals: []refusal.Refusal{
			{Kind: kind, At: now, Status: 403, Cause: "rare", Count: 1},
			{Kind: kind, At: now, Status: 401, Cause: "expired", Count: 8},
			{Kind: kind, At: now, Status: 502, Cause: "another class", Count: 50},
			{Kind: kind, At: now.Add(-time.Hour), Status: 429, Cause: "old", Count: 50},
		},
	}, "note: route /a answers 9 of 10 requests with 4xx: 401 expired")
}

// A route fails after at least five errors: with 5xx if they are half of its requests, and with 4xx if nine tenths of
// its requests fail in any way.
func TestWhenARouteCountsAsFailing(t *testing.T) {
	t.Parallel()
	const healthy = ""

	for recent, want := range map[Responses]string{
		{Requests: 4, Errors: 4}:  healthy,
		{Requests: 11, Errors: 5}: healthy,
		{Requests: 10, Errors: 5}: "5xx",

		{Requests: 4, ClientErrors: 4}:             healthy,
		{Requests: 10, ClientErrors: 8}:            healthy,
		{Requests: 10, ClientErrors: 9}:            "4xx",
		{Requests: 10, ClientErrors: 6, Errors: 4}: "4xx",
	} {
		t.Run(testutil.CaseName(recent), func(t *testing.T) {
			if got := failingClass(recent); got != want {
				t.Errorf("%+v: got %q, want %q", recent, got, want)
			}
		})
	}
}

// A route fails with 499 if two things hold. In some period that ends now and lasts at most a minute, at least ten
// clients have given up over a span of at least 30 s, nine for each one that got an answer. And nine tenths of the
// recent requests have failed; on a busy route, those are the last 5 s. The test in tests/system/status has these cases
// with real clients.
func TestRouteIsDegradedWhenClientsKeepGivingUp(t *testing.T) {
	t.Parallel()
	type phase struct {
		seconds         int
		givenUp, served uint64 // in each second that has requests
		rejected        uint64 // by the upstream, with 4xx
		refused         uint64 // by the gateway, with 4xx
		everySeconds    int    // 0: each second has requests
	}
	const degraded, fine = true, false
	f := func(name string, isDegraded bool, phases ...phase) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			var history traffic
			var second uint32
			for _, phase := range phases {
				busy := Responses{GivenUp: phase.givenUp, Rejected: phase.rejected}
				busy.ClientErrors = phase.givenUp + phase.rejected + phase.refused
				busy.Requests = busy.ClientErrors + phase.served

				for i := range phase.seconds {
					var responses Responses
					if i%max(phase.everySeconds, 1) == 0 {
						responses = busy
					}
					second++
					history = history.next(second, responses)
				}
			}

			if got := failingClass(history.recent(second)); (got == "499") != isDegraded {
				t.Errorf("got the class %q; want 499: %t", got, isDegraded)
			}
		})
	}
	healthy := phase{seconds: 100, served: 10}
	hanging := phase{seconds: 31, givenUp: 10} // its first and last second are 30 s apart; in 30 seconds, only 29

	f("all give up", degraded, healthy, hanging)
	f("for less than 30 s", fine, healthy, phase{seconds: 30, givenUp: 10})
	// Only 40 of the 50 requests of the last 5 s have failed.
	f("and then are served", fine, hanging, phase{seconds: 1, served: 10})
	// The first second of hanging has left the last minute, so the rest spans less than 30 s.
	f("and then stay away", fine, hanging, phase{seconds: 30})
	f("in one burst", fine, phase{seconds: 1, givenUp: 1000}, phase{seconds: 40})
	f("in one burst, and then one is served", fine,
		phase{seconds: 1, givenUp: 50}, phase{seconds: 30}, phase{seconds: 1, served: 1})

	// The upstream's 4xx are answers.
	f("a few, while the upstream sends 404s", fine, phase{seconds: 60, givenUp: 1, rejected: 100})
	// The gateway's own refusals are no answers.
	f("all that a concurrency limit admits", degraded, phase{seconds: 60, givenUp: 1, refused: 100})
	f("nine of ten", degraded, phase{seconds: 60, givenUp: 9, served: 1})
	f("eight of ten", fine, phase{seconds: 60, givenUp: 8, served: 2})
	f("eight of ten, and all in the last seconds", fine,
		phase{seconds: 60, givenUp: 8, served: 2}, phase{seconds: 5, givenUp: 10})

	// On either side of the minimum of ten clients.
	f("twelve in a minute", degraded, phase{seconds: 60, givenUp: 1, everySeconds: 5})
	f("ten in 50 s", degraded, phase{seconds: 50, givenUp: 1, everySeconds: 5})
	f("nine in 45 s", fine, phase{seconds: 45, givenUp: 1, everySeconds: 5})
	f("six in a minute", fine, phase{seconds: 60, givenUp: 1, everySeconds: 10})
}

// The thresholds apply to the sum of all nodes: ten clients, and nine tenths of the requests.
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
	allGiveUp := Responses{Requests: 100, ClientErrors: 100, GivenUp: 100}

	f("a few on each node", "499", few, few, few) // 12 clients, and all requests
	// The other two nodes serve 200, so only a third fail.
	f("all on one node of three", "", allGiveUp, Responses{Requests: 200})
}

// Only a/1 can get the route's requests: a/2 is unhealthy, b is a backup that is not needed, and c is another route's.
func TestGivingUpNamesWhatClientsWaitFor(t *testing.T) {
	t.Parallel()
	backend := func(name string, health pool.Health) Backend {
		return Backend{Backend: name, Upstream: name[:1], Health: health}
	}
	view := &View{Backends: []Backend{
		backend("a/1", pool.Unknown),
		backend("a/2", pool.Unhealthy),
		backend("b/1", pool.Healthy),
		backend("c/1", pool.Healthy),
	}}
	route := &Route{Upstreams: []string{"a"}, Backups: []string{"b"}, Access: []string{"forward_auth"}}

	if got, want := awaitedServers(view, route), "a/1 or the forward_auth service"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestGivingUpBlamesTheNodeIfItsLagExplainsIt(t *testing.T) {
	t.Parallel()
	route := &Route{Upstreams: []string{"users"}, Failing: "499", MeanMS: 2000} // clients wait for 2 s

	for lagMS, want := range map[float64]string{
		499: "no answer in time from the upstream",
		500: "a shortage of CPU on b explains that",
	} {
		view := &View{Members: []Member{{Name: "a"}, {Name: "b", CPULagMS: lagMS}}}

		if got := describeRoute(view, route).Cause; !strings.HasPrefix(got, want) {
			t.Errorf("with a lag of %g ms: got the cause %q, want %q", lagMS, got, want)
		}
	}
}

// Each node remembers the last two random values that it has read from Redis. Nodes on one server have one in common.
// The nodes here are called a, b and c. A node that has not read two values yet is not judged. The cause names the
// smallest group.
func TestNodesOnDifferentRedisServersAreAProblem(t *testing.T) {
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
	due := now.Add(-time.Second) // a probe is allowed, so the breaker would admit the next request

	tests := []struct {
		name           string
		breaker        Breaker
		recentRequests uint64
		wantProblem    bool // otherwise, a note
	}{
		{name: "no requests", breaker: Breaker{State: "open", NextProbe: due}},
		{name: "no requests, open on another node", breaker: Breaker{State: "suspect", By: []string{"b"}}},
		{
			name:           "a recent request",
			breaker:        Breaker{State: "open", NextProbe: due},
			recentRequests: 1,
			wantProblem:    true,
		},
		{
			name:        "it refuses requests",
			breaker:     Breaker{State: "open", NextProbe: now.Add(time.Second)},
			wantProblem: true,
		},
		{name: "its probe hangs", breaker: Breaker{State: "half_open"}, wantProblem: true},
		{name: "an override", breaker: Breaker{State: "open", Override: &Override{State: "open"}}, wantProblem: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.breaker.Backend = "a"
			backend := Backend{Recent: Responses{Requests: test.recentRequests}}
			backend.Backend = "a"
			view := &View{Now: now, Breakers: []Breaker{test.breaker}, Backends: []Backend{backend}}

			problems, notes := findProblems(view, 0), findNotes(view)

			if len(problems)+len(notes) != 1 || (len(problems) == 1) != test.wantProblem {
				t.Errorf("got the problems %v and the notes %v, want one; a problem: %t",
					problems, notes, test.wantProblem)
			}
		})
	}
}

func TestOverloadedNodeIsAProblem(t *testing.T) {
	t.Parallel()
	view := View{Members: []Member{{Name: "a"}, {Name: "b", IsOverloaded: true}}}

	expectFindings(t, "one of two nodes", view,
		"node b is overloaded: it sheds the requests that its CPU cannot handle; add CPU or nodes, or block a flood")
}

func TestShortageOfCPUIsANote(t *testing.T) {
	t.Parallel()
	member := func(name string, lagMS float64) Member { return Member{Name: name, CPULagMS: lagMS} }
	const advice = "; add CPU or nodes, or block a flood"

	expectFindings(t, "one node", View{Members: []Member{member("a", 0), member("b", 80)}},
		"note: node b is short of CPU: each step of a request waits up to 80 ms"+advice)
	expectFindings(t, "two nodes", View{Members: []Member{member("a", 1500), member("b", 80)}},
		"note: 2 nodes are short of CPU (a, b): each step of a request waits up to 1.5 s"+advice)
}
