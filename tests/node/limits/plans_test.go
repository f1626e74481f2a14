package limits

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Quotas for all users of a plan together, or for an address, are separate for each plan.
func TestPlansShareOnlyWhatBelongsToUser(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"global", "ip"} {
		node, _ := nodetest.Start(t, `
plans:
  default: [{quota: 2, per: day, key_by: `+key+`}]
  pro: [{quota: 1000, per: day, key_by: `+key+`}]
routes:
  - {path: "/a", upstream: "${UPSTREAM}", auth_required: true}
`)

		// Paul's three requests take nothing from the two of the default plan.
		expectStatuses(t, node, "/a", 3, "3×200", bearer(t, claims{"sub": "paul", "plan": "pro"})...)
		expectStatuses(t, node, "/a", 3, "2×200 1×429", bearer(t, claims{"sub": "ann"})...)
	}
}

// The limits of a user's plan apply to all routes together. They count by user, and f sends six requests each time.
func TestPlans(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
api_keys: [{name: shop, hash: "`+nodetest.KeyHash("key")+`", claims: {plan: pro}}]
plans:
  default: [{quota: 2, per: day}]
  pro: [{quota: 5, per: day}, {rate: 1, per: day, burst: 4}]
  free: []
routes:
  - {path: "/a", upstream: "${UPSTREAM}", auth_required: true}
  - path: "/b"
    upstream: "${UPSTREAM}"
    auth_optional: true
    rate_limit: {rate: 6, per: day, by_plan: {default: unlimited, pro: unlimited, free: unlimited}}
`)
	f := func(path, want string, headers ...string) {
		t.Helper()
		expectStatuses(t, node, path, 6, want, headers...)
	}

	f("/a", "2×200 4×429", bearer(t, claims{"sub": "ann"})...)
	f("/b", "6×429", bearer(t, claims{"sub": "ann"})...)                      // one count for all routes
	f("/a", "3×200 3×429", bearer(t, claims{"sub": "ann", "plan": "pro"})...) // 2 of the 5 were used before the upgrade

	f("/a", "2×200 4×429", bearer(t, claims{"sub": "bob", "plan": "unknown"})...) // the default plan
	node.Get("/a", bearer(t, claims{"sub": "bob"})...).CheckProblem(t, 429, "quota-exceeded")

	f("/a", "4×200 2×429", "X-API-Key", "key")                           // the burst of pro ends before its quota
	f("/a", "6×200", bearer(t, claims{"sub": "cem", "plan": "free"})...) // a plan without limits
	f("/b", "6×200")                                                     // without a user, there is no plan

	// A response describes both limits of the plan: q is the size, w the window in seconds, and r what is left after
	// this request. The burst of 4 refills in four days.
	resp := node.Get("/a", bearer(t, claims{"sub": "dan", "plan": "pro"})...)
	nodetest.CheckHeaders(t, "a first request", resp.Header, map[string]string{
		"RateLimit-Policy": `"user-day";q=4;w=345600, "user-quota-day";q=5;w=86400`,
	})
	want := regexp.MustCompile(`^"user-day";r=3;t=\d+;a=3;w=\d+, "user-quota-day";r=4;t=`)
	if got := resp.Header.Get("RateLimit"); !want.MatchString(got) {
		t.Errorf("got RateLimit: %s, want it to match %s", got, want)
	}
}

func TestKeyListHasABucketForEachCombination(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: [{quota: 2, per: day, key_by: [user, "header:X-Tool"]}]
`)
	f := func(user, tool, want string) {
		t.Helper()
		expectStatuses(t, node, "/a", 3, want, append(bearer(t, claims{"sub": user}), "X-Tool", tool)...)
	}

	f("ann", "search", "2×200 1×429")
	f("ann", "mail", "2×200 1×429")
	f("bob", "search", "2×200 1×429")
	f("ann", "search", "3×429")

	// A comma in a value does not lead to the bucket of another user.
	f("ann,search", "x", "2×200 1×429")
	f("ann", "search,x", "2×200 1×429")
}

// A lookup has no token, so it knows the caller's number only from the last request.
func TestLookupOfCapacityByPlanOrClaim(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
	node.Get("/a", bearer(t, claims{"sub": "paul", "plan": "pro"})...)

	type usage struct{ Used, Capacity, Remaining any } // nil: unknown
	f := func(limit, user string, want usage) {
		t.Helper()
		var got usage
		node.AdminRequest("GET", "/limits/"+url.PathEscape(limit)+"?key="+user, "").JSON(t, &got)
		if got != want {
			t.Errorf("%s of %s: got %+v, want %+v", limit, user, got, want)
		}
	}

	// The limits of all plans share an ID for each key and period. JSON numbers are decoded as floats.
	f("plan|user/quota-month", "paul", usage{Used: 1.0, Capacity: 1000.0, Remaining: 999.0})
	f("plan|user/quota-day", "paul", usage{Used: 1.0, Capacity: 7.0, Remaining: 6.0}) // all plans agree

	// Without a request to that limit, the capacity is unknown.
	f("plan|user/quota-month", "never-served", usage{Used: 0.0})
	f("plan|user/concurrency", "served-by-another-node", usage{Used: 0.0})
	f("own", "paul", usage{Used: 0.0})
}

// The text that a model writes cannot change the cost. If the response does not say it, the reserved 10 stay charged.
func TestRequestCostsWhatItsResponseSays(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
x-quota: &quota {quota: 1000, per: month, key_by: "header:X-Team", cost: 10}
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /json, rate_limit: {<<: *quota, name: json, cost_from: "json:usage.total_tokens"}}
  - {path: /header, rate_limit: {<<: *quota, name: header, cost_from: "header:X-Cost"}}
  - {path: /bytes, rate_limit: {<<: *quota, name: bytes, cost_from: bytes}}
  - path: /dead
    upstream: "http://127.0.0.1:1"
    rate_limit: {<<: *quota, name: dead, cost_from: "json:usage.total_tokens"}
`)

	tests := []struct {
		route       string // also the name of its limit
		status      int    // 0: 200
		contentType string // empty: JSON
		costHeader  string
		parts       []string // of the body, each sent by itself
		want        int
	}{
		{route: "json", parts: []string{`{"text": "hi", "usage": {"total_tokens": 42}}`}, want: 42},
		{
			route: "json",
			parts: []string{`{"text": "\"usage\": {\"total_tokens\": 1}", "us`, `age": {"total_tokens": 4`, `2}}`},
			want:  42,
		},
		{
			route: "json",
			parts: []string{`{"choices": [{"usage": {"total_tokens": 1}}], "usage": {"total_tokens": 42}}`},
			want:  42,
		},
		{
			route:       "json",
			contentType: "text/event-stream",
			parts: []string{
				`data: {"text": "{\"usage\": 1}"}` + "\n\n",
				`data: {"usage": {"total_tokens": 42}}` + "\n\n",
				"data: [DONE]\n\n",
			},
			want: 42,
		},
		{
			route: "json",
			parts: []string{`{"usage": {"total_tokens": 99999999999999999999}}`},
			want:  1000, // at most the whole quota
		},
		// No cost is known: it is negative, missing, or in a response that is not JSON.
		{route: "json", parts: []string{`{"usage": {"total_tokens": -42}}`}, want: 10},
		{route: "json", parts: []string{`{"text": "hi"}`}, want: 10},
		{route: "json", contentType: "text/plain", parts: []string{`{"usage": {"total_tokens": 42}}`}, want: 10},
		// An error without a cost is free.
		{route: "json", status: 500, parts: []string{`{"error": "out of memory"}`}, want: 0},

		{route: "header", costHeader: "42", parts: []string{"{}"}, want: 42},
		{route: "header", costHeader: "0.9", parts: []string{"{}"}, want: 1}, // rounded up
		{route: "header", costHeader: "-1", parts: []string{"{}"}, want: 10},

		{route: "bytes", parts: []string{"12", "345"}, want: 5},
		{route: "dead", want: 0}, // no upstream has received the request
	}
	for i, test := range tests {
		t.Run(testutil.CaseName(test.route, test.costHeader, test.parts), func(t *testing.T) {
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", cmp.Or(test.contentType, "application/json; charset=utf-8"))
				w.Header().Set("X-Cost", test.costHeader)
				w.WriteHeader(cmp.Or(test.status, 200))
				for _, part := range test.parts {
					fmt.Fprint(w, part)
					_ = http.NewResponseController(w).Flush()
				}
			})
			team := fmt.Sprint("team", i)

			node.For(t).Get("/"+test.route, "X-Team", team)

			waitForUsage(t, node, test.route, team, test.want)
		})
	}
}

func TestOperatorCanRefundTokens(t *testing.T) {
	t.Parallel()
	const token = "an-admin-token-of-the-tests"
	node := harness.Start(t, harness.Config{Token: token, Upstream: harness.StartUpstream(t).URL, Sections: `
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{quota: 5, per: month, key_by: user}]}
`}.YAML())
	node.Token = token
	ann := bearer(t, claims{"sub": "ann"})
	expectStatuses(t, node, "/a", 6, "5×200 1×429", ann...)

	// The operator finds the limit's ID on the cluster page, and looks ann up.
	type limit struct{ ID, About string }
	var cluster struct{ Routes []struct{ Limits []limit } }
	node.AdminRequest("GET", "/cluster", "").JSON(t, &cluster)
	want := limit{ID: "/a|user/quota-month", About: "5 requests in each calendar month for each user"}
	if got := cluster.Routes[0].Limits[0]; got != want {
		t.Errorf("the cluster page shows the limit as %+v, want %+v", got, want)
	}
	id := url.PathEscape(want.ID)
	if got := nodetest.LimitOf(t, node, id, "ann"); got.Used != 5 || got.Remaining != 0 || got.Capacity != 5 {
		t.Errorf("got %+v, want all 5 used", got)
	}

	check := func(resp harness.Response, wantStatus int, wantText string) {
		t.Helper()
		if resp.Status != wantStatus || !strings.Contains(resp.Body, wantText) {
			t.Errorf("got status %d and %s, want %d with %q", resp.Status, resp.Body, wantStatus, wantText)
		}
	}
	ofAnn := "/limits/" + id + "?key=ann"

	check(node.AdminRequest("POST", ofAnn, `{"return": 3}`), 200, `"used": 2`)
	expectStatuses(t, node, "/a", 4, "3×200 1×429", ann...)

	// Mistakes are explained.
	check(node.AdminRequest("POST", "/limits/other?key=ann", `{"return": 3}`), 404, `no limit \"other\"`)
	check(node.AdminRequest("POST", "/limits/"+id, `{"return": 3}`), 400, "must be the user, address or value")
	check(node.AdminRequest("POST", ofAnn, `{"return": 0}`), 400, "must be between 1 and 100000000000, got 0")
	check(node.AdminRequest("POST", ofAnn, `{"retrun": 5}`), 400, "must be one JSON object")
	check(node.AdminRequest("POST", ofAnn, `{"return": 5} x`), 400, "must be one JSON object")
}

func TestRouteRespondsWithoutAnUpstream(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/old/*", respond: {status: 301, headers: {Location: "https://new.example/"}}}
  - {path: "/check", respond: {status: 204}, rate_limit: [{key_by: "header:X-Tool", quota: 1, per: day}]}
  - {path: "/status", respond: {body: '{"up": true}', headers: {Content-Type: application/json}}}
`)

	resp := node.Get("/old/page")
	if resp.Status != 301 || resp.Body != "" {
		t.Errorf("/old/page: got %+v, want a 301 without a body", resp)
	}
	nodetest.CheckHeaders(t, "/old/page", resp.Header, map[string]string{"Location": "https://new.example/"})

	resp = node.Get("/status")
	if resp.Status != 200 || resp.Body != `{"up": true}` {
		t.Errorf("/status: got %+v, want the configured body", resp)
	}
	nodetest.CheckHeaders(t, "/status", resp.Header, map[string]string{"Content-Type": "application/json"})

	// Limits apply as on any route.
	expectStatuses(t, node, "/check", 2, "1×204 1×429", "X-Tool", "a")

	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream got %d requests, want none", got)
	}
}
