package jsonfields

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithUpstreams starts a node and some upstreams. ${NAME} is the URL of the upstream with that name, which
// responds with its name until the test changes that.
func startWithUpstreams(t *testing.T, sections string, names ...string) (*harness.Node, map[string]*harness.Upstream) {
	t.Helper()
	upstreams := map[string]*harness.Upstream{}
	var env []string
	for _, name := range names {
		upstream := harness.StartUpstream(t)
		upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name) })
		upstreams[name] = upstream
		env = append(env, name+"="+upstream.URL)
	}
	return harness.Start(t, nodetest.ConfigFile(sections), env...), upstreams
}

// expectServedBy posts a body to /a, and checks the name of the upstream that responds.
func expectServedBy(t *testing.T, node *harness.Node, body, want string, headers ...string) {
	t.Helper()
	if resp := post(t, node, "/a", body, headers...); resp.Status != 200 || resp.Body != want {
		t.Errorf("%s: got status %d and %q, want the response of %s", body, resp.Status, resp.Body, want)
	}
}

func respondUnavailable(w http.ResponseWriter, _ *http.Request) {
	w.WriteHeader(http.StatusServiceUnavailable)
}

const (
	forSmall = `{"model": "small"}`
	forLarge = `{"model": "large"}`
)

func TestFirstGroupThatMatchesGetsTheRequest(t *testing.T) {
	t.Parallel()
	node, _ := startWithUpstreams(t, `
routes:
  - path: /a
    upstreams:
      - {url: "${REST}"}
      - {url: "${PRO}", if_json: {model: "*-pro"}}
      - {url: "${LARGE}", if_json: {model: "large-*"}}
`, "REST", "PRO", "LARGE")

	expectServedBy(t, node, `{"model": "large-1"}`, "LARGE")
	expectServedBy(t, node, `{"model": "LARGE-1"}`, "LARGE")
	expectServedBy(t, node, `{"model": "large-pro"}`, "PRO")
	expectServedBy(t, node, `{"model": "small"}`, "REST")
	expectServedBy(t, node, `{}`, "REST")
	expectServedBy(t, node, ``, "REST")
}

func TestBodyWithoutAGroupIsDenied(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: /a, upstreams: [{url: "${UPSTREAM}", if_json: {model: large}}]}
`)

	post(t, node, "/a", forSmall).CheckProblem(t, 403, "json-denied")
	post(t, node, "/a", `{}`).CheckProblem(t, 403, "json-denied")
	node.Get("/a").CheckProblem(t, 403, "json-denied")

	expectReceived(t, upstream, 0)
	nodetest.WaitForLog(t, node, "the body meets the if_json of none of routes[0].upstreams")
}

// Each group has its own balancer, so the requests for the other group do not disturb the rotation.
func TestUpstreamsWithOneConditionShareItsRequests(t *testing.T) {
	t.Parallel()
	node, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    balance: round_robin
    upstreams:
      - {url: "${LARGE1}", if_json: {model: [large, huge]}}
      - {url: "${REST}"}
      - {url: "${LARGE2}", if_json: {model: [huge, large]}}
`, "LARGE1", "REST", "LARGE2")

	for range 6 {
		post(t, node, "/a", forLarge).CheckStatus(t, "the large model", 200)
		expectServedBy(t, node, forSmall, "REST")
	}

	expectReceived(t, upstreams["LARGE1"], 3)
	expectReceived(t, upstreams["LARGE2"], 3)
}

func TestGroupHasItsOwnHashKeyAndHeaders(t *testing.T) {
	t.Parallel()
	node, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    balance: hash
    hash_by: "header:X-Session"
    upstreams:
      - {url: "${LARGE1}", if_json: {model: large}, request_headers: {set: {X-Team: "{query:team}"}}}
      - {url: "${LARGE2}", if_json: {model: large}, request_headers: {set: {X-Team: "{query:team}"}}}
      - {url: "${REST}"}
`, "LARGE1", "LARGE2", "REST")
	for name, upstream := range upstreams {
		upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, name, r.Header["X-Team"]) })
	}

	var responses []string
	for session := range 40 { // all have one upstream only once in 2^39 runs
		responses = append(responses, post(t, node, "/a?team=red", forLarge, "X-Session", fmt.Sprint(session)).Body)
	}
	responses = append(responses, post(t, node, "/a?team=red", forSmall).Body)

	slices.Sort(responses)
	want := []string{"LARGE1[red]", "LARGE2[red]", "REST[]"}
	if got := slices.Compact(responses); !slices.Equal(got, want) {
		t.Errorf("got the responses %q, want %q", got, want)
	}
}

func TestRetriesStayInsideTheGroup(t *testing.T) {
	t.Parallel()
	node, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    retry: {attempts: 3, backoff_ms: 1, methods: [POST]}
    upstreams:
      - {url: "${LARGE1}", if_json: {model: large}}
      - {url: "${LARGE2}", if_json: {model: large}}
      - {url: "${REST}"}
`, "LARGE1", "LARGE2", "REST")

	upstreams["LARGE1"].Handle(respondUnavailable)
	expectServedBy(t, node, forLarge, "LARGE2")
	expectServedBy(t, node, forLarge, "LARGE2")

	upstreams["LARGE2"].Handle(respondUnavailable)
	post(t, node, "/a", forLarge).CheckStatus(t, "while the whole group fails", 503)
	expectReceived(t, upstreams["REST"], 0)
}

func TestBreakersAndBackupsStayInsideTheGroup(t *testing.T) {
	t.Parallel()
	node, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    breaker: {failures: 1, open_ms: 600000}
    upstreams:
      - {url: "${LARGE}", if_json: {model: large}}
      - {url: "${LARGE_BACKUP}", if_json: {model: large}, backup: true}
      - {url: "${REST}"}
      - {url: "${REST_BACKUP}", backup: true}
`, "LARGE", "LARGE_BACKUP", "REST", "REST_BACKUP")
	expectServedBy(t, node, forLarge, "LARGE")

	upstreams["LARGE"].Handle(respondUnavailable)
	post(t, node, "/a", forLarge) // opens the breaker
	expectServedBy(t, node, forLarge, "LARGE_BACKUP")

	upstreams["LARGE_BACKUP"].Handle(respondUnavailable)
	post(t, node, "/a", forLarge)
	post(t, node, "/a", forLarge).CheckProblem(t, 503, "circuit-open")

	expectReceived(t, upstreams["REST"], 0)
	expectReceived(t, upstreams["REST_BACKUP"], 0)
	expectServedBy(t, node, forSmall, "REST")
}

func TestOneHostCanServeTwoGroupsUnderDifferentPaths(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /chat
    upstreams:
      - {url: "${UPSTREAM}/deployments/large", if_json: {model: large}}
      - {url: "${UPSTREAM}/deployments/small", if_json: {model: small}}
`)

	paths := map[string]string{forLarge: "/deployments/large/chat", forSmall: "/deployments/small/chat"}
	for body, want := range paths {
		if got := nodetest.Received(t, post(t, node, "/chat", body)).Path; got != want {
			t.Errorf("%s: the upstream got the path %s, want %s", body, got, want)
		}
	}
}

func TestCacheKeepsGroupsApart(t *testing.T) {
	t.Parallel()
	node, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    cache: {ttl_s: 600}
    upstreams:
      - {url: "${LARGE}", if_json: {model: large}}
      - {url: "${REST}"}
`, "LARGE", "REST")

	for _, get := range []struct{ body, want string }{
		{forLarge, "LARGE"},
		{"", "REST"},
		{forLarge, "LARGE"},
		{"", "REST"},
	} {
		resp := harness.Request(t, "GET", node.URL("/a"), get.body, "Content-Type", "application/json")
		if resp.Body != get.want {
			t.Errorf("a GET with the body %q: got %q, want %q", get.body, resp.Body, get.want)
		}
	}
	expectReceived(t, upstreams["REST"], 1) // the second response was stored

	// A POST passes through the cache too, because it invalidates its URL.
	expectServedBy(t, node, forLarge, "LARGE")
}

func TestCacheKeepsTheForwardedValuesOfAGroupApart(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /a
    cache: {ttl_s: 600}
    upstreams:
      - {url: "${UPSTREAM}/large", if_json: {model: large}}
      - {url: "${UPSTREAM}", request_headers: {set: {X-Team: "{header:X-Group}"}}}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("X-Team")) })

	for _, team := range []string{"red", "blue", "red"} {
		if got := node.Get("/a", "X-Group", team).Body; got != team {
			t.Errorf("got the response for %q, want that for %q", got, team)
		}
	}
	expectReceived(t, upstream, 2)
}

func TestReloadKeepsTheStateOfGroupsAndAppliesNewConditions(t *testing.T) {
	t.Parallel()
	const sections = `
routes:
  - path: /a
    breaker: {failures: 1, open_ms: 600000}
    upstreams:
      - {url: "${BROKEN}", if_json: {model: broken}}
      - {url: "${LARGE}", if_json: {model: large}}
      - {url: "${REST}"}
`
	node, upstreams := startWithUpstreams(t, sections, "BROKEN", "LARGE", "REST")
	upstreams["BROKEN"].Handle(respondUnavailable)
	post(t, node, "/a", `{"model": "broken"}`) // opens the breaker
	expectServedBy(t, node, forLarge, "LARGE")

	nodetest.Reload(t, node, nodetest.ConfigFile(strings.Replace(sections, "model: large", "model: huge", 1)))

	post(t, node, "/a", `{"model": "broken"}`).CheckProblem(t, 503, "circuit-open")
	expectServedBy(t, node, `{"model": "huge"}`, "LARGE")
	expectServedBy(t, node, forLarge, "REST")

	// Without conditions, the route no longer looks at the body.
	nodetest.Reload(t, node, nodetest.ConfigFile(`routes: [{path: /a, upstream: "${LARGE}"}]`))
	expectServedBy(t, node, "no JSON", "LARGE")
}

func TestEachGroupHasHealthChecks(t *testing.T) {
	t.Parallel()
	_, upstreams := startWithUpstreams(t, `
routes:
  - path: /a
    health_check: {path: /check, interval_ms: 100, timeout_ms: 100}
    upstreams:
      - {url: "${LARGE}", if_json: {model: large}}
      - {url: "${REST}"}
`, "LARGE", "REST")

	for name, upstream := range upstreams {
		testutil.Eventually(t, name+" is checked repeatedly", func() bool { return upstream.CountPath("/check") >= 2 })
	}
}

// A provider limits each model apart, so its 429 for one says nothing about the other.
func TestRateLimitOfAnUpstreamMovesOnlyItsGroupToTheBackup(t *testing.T) {
	t.Parallel()
	node, primary := nodetest.Start(t, `
routes:
  - path: /a
    request_headers: {set: {Authorization: "Bearer the-providers-key"}}
    upstreams:
      - {url: "${UPSTREAM}/large", if_json: {model: large}}
      - {url: "`+harness.StartUpstream(t).URL+`", if_json: {model: large}, backup: true}
      - {url: "${UPSTREAM}/small"}
      - {url: "`+harness.StartUpstream(t).URL+`", backup: true}
`)
	primary.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/large/a" {
			w.Header().Set("Retry-After", "60")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	})

	expectSteps(t, node, "/a", []step{{`{"model": "large"}`, 429}, {`{"model": "large"}`, 200}})
	expectReceived(t, primary, 1)

	expectSteps(t, node, "/a", []step{{`{"model": "small"}`, 200}})
	expectReceived(t, primary, 2)
}

func TestCacheKeysTheValuesOfTheGroupForMissingFields(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /a
    cache: {ttl_s: 600}
    upstreams:
      - {url: "${UPSTREAM}/large", if_json: {model: large}}
      - {url: "${UPSTREAM}/small", if_json: {model: [small, ""]}, request_headers: {set: {X-Team: "{header:X-Group}"}}}
      - {url: "${UPSTREAM}"}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("X-Team")) })

	for _, team := range []string{"red", "blue", "red"} {
		if got := node.Get("/a", "X-Group", team).Body; got != team {
			t.Errorf("got the response for %q, want that for %q", got, team)
		}
	}
	expectReceived(t, upstream, 2)
}

// Many servers ignore the suffix, so the other route would take a prompt to the upstream of another model.
func TestNearMissDoesNotAvoidTheGroups(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: /v1/chat
    upstreams: [{url: "${UPSTREAM}/large", if_json: {model: large}}, {url: "${UPSTREAM}/small"}]
  - {path: "/v1/*", upstream: "${UPSTREAM}/small"}
`)

	post(t, node, "/v1/chat.json", forLarge).CheckProblem(t, 400, "ambiguous-path")

	expectReceived(t, upstream, 0)
}
