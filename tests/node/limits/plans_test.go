package limits

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// userOf returns the headers of a user with a plan.
func userOf(t *testing.T, name, plan string) []string {
	t.Helper()
	claims := map[string]any{"iss": "api-gateway", "sub": name, "exp": time.Now().Add(time.Hour).Unix()}
	if plan != "" {
		claims["plan"] = plan
	}
	return []string{"Authorization", "Bearer " + harness.SignToken(t, "HS256", harness.Secret, claims)}
}

// statuses sends requests and returns their statuses run-length encoded, as in "2×200 1×429".
func statuses(n *harness.Node, path string, requests int, headers ...string) string {
	var all []string
	count := 0
	for i := range requests {
		status := fmt.Sprint(n.Get(path, headers...).Status)
		if i == 0 || !strings.HasSuffix(all[len(all)-1], status) {
			all = append(all, "")
			count = 0
		}
		count++
		all[len(all)-1] = fmt.Sprintf("%d×%s", count, status)
	}
	return strings.Join(all, " ")
}

// Quotas for all users of a plan together, or for an address, are separate for each plan.
func TestPlansShareOnlyWhatBelongsToUser(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"global", "ip"} {
		n, _ := nodetest.Start(t, `
plans:
  default: [{quota: 2, per: day, key_by: `+key+`}]
  pro: [{quota: 1000, per: day, key_by: `+key+`}]
routes:
  - {path: "/a", upstream: "${UPSTREAM}", auth_required: true}
`)
		pro := statuses(n, "/a", 3, userOf(t, "paul", "pro")...)
		others := statuses(n, "/a", 3, userOf(t, "ann", "")...)
		if pro != "3×200" || others != "2×200 1×429" {
			t.Errorf("%s: got %s for pro and then %s for default, want 3×200 and 2×200 1×429", key, pro, others)
		}
	}
}

func TestPlans(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
api_keys: [{name: shop, hash: "sha256:2c70e12b7a0646f92279f427c7b38e7334d8e5389cff167a1dc30e73f826b683", claims: {plan: pro}}] # of "key"
plans:
  default: [{quota: 2, per: day}]
  pro: [{quota: 5, per: day}, {rate: 1, per: day, burst: 4}]
  free: []
routes:
  - {path: "/a", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/b", upstream: "${UPSTREAM}", auth_optional: true}
`)
	expect := func(want, path string, headers ...string) {
		t.Helper()
		if got := statuses(n, path, 6, headers...); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
	expect("2×200 4×429", "/a", userOf(t, "ann", "")...)
	expect("6×429", "/b", userOf(t, "ann", "")...) // one count for all routes
	expect("2×200 4×429", "/a", userOf(t, "bob", "unknown")...)
	expect("3×200 3×429", "/a", userOf(t, "ann", "pro")...) // what was used before the upgrade stays used
	expect("4×200 2×429", "/a", "X-API-Key", "key")
	expect("6×200", "/a", userOf(t, "cem", "free")...)
	expect("6×200", "/b") // without a user, there is no plan

	resp := n.Get("/a", userOf(t, "dan", "pro")...)
	policy := `"user-day";q=4;w=345600, "user-quota-day";q=5;w=86400`
	state := `"user-day";r=3;t=`
	if got := resp.Header.Get("Ratelimit-Policy"); got != policy {
		t.Errorf("RateLimit-Policy: got %s, want %s", got, policy)
	}
	got := resp.Header.Get("Ratelimit")
	if !strings.HasPrefix(got, state) || !strings.Contains(got, `, "user-quota-day";r=4;t=`) {
		t.Errorf("RateLimit: got %s, want it to begin with %s, and both limits", got, state)
	}
	n.Get("/a", userOf(t, "bob", "")...).CheckProblem(t, 429, "quota-exceeded")
}

func TestKeyLists(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{path: "/a", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{quota: 2, per: day, key_by: [user, "header:X-Tool"]}]}]`)
	expect := func(want, user, tool string) {
		t.Helper()
		if got := statuses(n, "/a", 3, append(userOf(t, user, ""), "X-Tool", tool)...); got != want {
			t.Errorf("user %s with tool %s: got %s, want %s", user, tool, got, want)
		}
	}
	expect("2×200 1×429", "ann", "search")
	expect("2×200 1×429", "ann", "mail")
	expect("2×200 1×429", "bob", "search")
	expect("3×429", "ann", "search")
	expect("2×200 1×429", "ann,search", "x") // no user can use the bucket of another one
	expect("2×200 1×429", "ann", "search,x")
}

// A lookup has no token, so it knows the caller's number only from the last request.
func TestLookupOfCapacityByPlanOrClaim(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans:
  default: [{quota: 10, per: month}, {quota: 7, per: day}, {concurrency: 1}]
  pro: [{quota: 1000, per: month}, {quota: 7, per: day}, {concurrency: 5}]
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true}
  - path: /b
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: own, key_by: user, quota: 5, per: day, number_from: "claim:n"}
`)
	n.Get("/a", userOf(t, "paul", "pro")...)
	f := func(limit, user, want string) {
		t.Helper()
		var state map[string]any
		n.AdminRequest("GET", "/limits/"+url.PathEscape(limit)+"?key="+user, "").JSON(t, &state)
		if got := fmt.Sprint(state["used"], state["capacity"], state["remaining"]); got != want {
			t.Errorf("%s of %s: got used, capacity and remaining %s, want %s", limit, user, got, want)
		}
	}
	f("plan|user/quota-month", "paul", "1 1000 999")
	f("plan|user/quota-month", "never-served", "0 <nil> <nil>")
	f("plan|user/concurrency", "served-by-another-node", "0 <nil> <nil>")
	f("own", "paul", "0 <nil> <nil>")
	f("plan|user/quota-day", "paul", "1 7 6") // all plans agree
}

// A request costs what its response says. The text that a model writes cannot change that.
func TestRealCost(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: "/json", upstream: "${UPSTREAM}", rate_limit: [{name: json, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "json:usage.total_tokens"}]}
  - {path: "/header", upstream: "${UPSTREAM}", rate_limit: [{name: header, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "header:X-Cost"}]}
  - {path: "/bytes", upstream: "${UPSTREAM}", rate_limit: [{name: bytes, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: bytes}]}
  - {path: "/dead", upstream: "http://127.0.0.1:1", rate_limit: [{name: dead, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "json:usage.total_tokens"}]}
`)
	teams := 0
	f := func(want int, path string, status int, contentType string, parts ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, contentType, parts), func(t *testing.T) {
			t.Helper()
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", contentType)
				w.Header().Set("X-Cost", parts[0])
				w.WriteHeader(status)
				for _, part := range parts {
					_, _ = fmt.Fprint(w, part)
					_ = http.NewResponseController(w).Flush()
				}
			})
			teams++
			team := fmt.Sprint("team", teams)
			n.For(t).Get(path, "X-Team", team)
			testutil.Eventually(t, fmt.Sprintf("%s %q costs %d, not %d", path, parts, want, nodetest.LimitOf(n, t, path[1:], team).Used), func() bool {
				return nodetest.LimitOf(n, t, path[1:], team).Used == want
			})
		})
	}
	const jsonType, events = "application/json; charset=utf-8", "text/event-stream"
	f(42, "/json", 200, jsonType, `{"text": "hi", "usage": {"total_tokens": 42}}`)
	f(42, "/json", 200, jsonType, `{"text": "\"usage\": {\"total_tokens\": 1}", "us`, `age": {"total_tokens": 4`, `2}}`)
	f(42, "/json", 200, jsonType, `{"choices": [{"usage": {"total_tokens": 1}}], "usage": {"total_tokens": 42}}`)
	f(42, "/json", 200, events, "data: {\"text\": \"{\\\"usage\\\": 1}\"}\n\n", "data: {\"usage\": {\"total_tokens\": 42}}\n\n", "data: [DONE]\n\n")
	f(1000, "/json", 200, jsonType, `{"usage": {"total_tokens": 99999999999999999999}}`) // at most the whole quota
	f(10, "/json", 200, jsonType, `{"usage": {"total_tokens": -42}}`)                    // unknown: the reserved cost
	f(10, "/json", 200, jsonType, `{"text": "hi"}`)
	f(10, "/json", 200, "text/plain", `{"usage": {"total_tokens": 42}}`)
	f(0, "/json", 500, jsonType, `{"error": "out of memory"}`)
	f(42, "/header", 200, jsonType, "42")
	f(1, "/header", 200, jsonType, "0.9")
	f(10, "/header", 200, jsonType, "-1")
	f(5, "/bytes", 200, jsonType, "12", "345")
	f(0, "/dead", 502, jsonType, "") // no upstream has received the request
}

func TestOperatorCanRefundTokens(t *testing.T) {
	t.Parallel()
	const token = "an-admin-token-of-the-tests"
	config := nodetest.ConfigFile(`routes: [{path: "/a", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{quota: 5, per: month, key_by: user}]}]`)
	n := harness.Start(t, strings.Replace(config, "admin: {", "admin: {token: "+token+", ", 1), "UPSTREAM="+harness.StartUpstream(t).URL)
	n.Token = token
	n.Get("/a", userOf(t, "ann", "")...)
	if got := statuses(n, "/a", 5, userOf(t, "ann", "")...); got != "4×200 1×429" {
		t.Fatalf("got %s", got)
	}
	const id = "%2Fa%7Cuser%2Fquota-month" // as in GET /cluster
	if got := nodetest.LimitOf(n, t, id, "ann"); got.Used != 5 || got.Remaining != 0 || got.Capacity != 5 {
		t.Errorf("got %+v, want all 5 used", got)
	}
	if resp := n.AdminRequest("POST", "/limits/"+id+"?key=ann", `{"return": 3}`); resp.Status != 200 || !strings.Contains(resp.Body, `"used": 2`) {
		t.Errorf("got status %d and %s, want 2 used", resp.Status, resp.Body)
	}
	if got := statuses(n, "/a", 4, userOf(t, "ann", "")...); got != "3×200 1×429" {
		t.Errorf("after a refund of 3: got %s", got)
	}
	var state struct {
		Routes []struct{ Limits []struct{ ID, About string } }
	}
	n.AdminRequest("GET", "/cluster", "").JSON(t, &state)
	if l := state.Routes[0].Limits[0]; l.ID != "/a|user/quota-month" || l.About != "5 requests in each calendar month for each user" {
		t.Errorf("the cluster page shows the limit as %+v", l)
	}
	f := func(status int, want, path, body string) {
		t.Helper()
		t.Run(testutil.CaseName(path, body), func(t *testing.T) {
			t.Helper()
			if resp := n.For(t).AdminRequest("POST", path, body); resp.Status != status || !strings.Contains(resp.Body, want) {
				t.Errorf("%s %s: got status %d and %s, want %d with %q", path, body, resp.Status, resp.Body, status, want)
			}
		})
	}
	f(404, `no limit \"other\"`, "/limits/other?key=ann", `{"return": 3}`)
	f(400, "must be the user, address or value", "/limits/"+id, `{"return": 3}`)
	f(400, "must be between 1 and 100000000000, got 0", "/limits/"+id+"?key=ann", `{"return": 0}`)
	f(400, "must be one JSON object", "/limits/"+id+"?key=ann", `{"retrun": 5}`)
	f(400, "must be one JSON object", "/limits/"+id+"?key=ann", `{"return": 5} x`)
}

func TestRouteResponds(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: "/old/*", respond: {status: 301, headers: {Location: "https://new.example/"}}}
  - {path: "/check", respond: {status: 204}, rate_limit: [{key_by: "header:X-Tool", quota: 1, per: day}]}
  - {path: "/status", respond: {body: '{"up": true}', headers: {Content-Type: application/json}}}
`)
	if resp := n.Get("/old/page"); resp.Status != 301 || resp.Header.Get("Location") != "https://new.example/" || resp.Body != "" {
		t.Errorf("got %+v, want a redirect", resp)
	}
	if resp := n.Get("/status"); resp.Status != 200 || resp.Body != `{"up": true}` || !slices.Equal(resp.Header["Content-Type"], []string{"application/json"}) {
		t.Errorf("got %+v, want the configured body", resp)
	}
	if got := statuses(n, "/check", 2, "X-Tool", "a"); got != "1×204 1×429" || upstream.Count() != 0 {
		t.Errorf("got %s and %d requests to the upstream", got, upstream.Count())
	}
}
