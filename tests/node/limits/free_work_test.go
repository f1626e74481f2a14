package limits

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// freeWorkCase compares a warning with what a node does. *quota in its configuration allows one request for each user.
type freeWorkCase struct {
	name    string
	config  string
	request string // method and path

	wantStatus  int // of the second request; 200 means that it has escaped the quota
	wantWarning bool
}

// check sends the request twice, and expects wantStatus for the second. The node must have a configuration warning that
// contains the text if wantWarning is set, and otherwise none.
func (c freeWorkCase) check(t *testing.T, warning string, headers ...string) {
	t.Helper()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
x-quota: &quota {name: calls, key_by: user, quota: 1, per: month}
`+c.config)

	method, path, _ := strings.Cut(c.request, " ")
	harness.Request(t, method, node.URL(path), "", headers...)
	if got := harness.Request(t, method, node.URL(path), "", headers...).Status; got != c.wantStatus {
		t.Errorf("got status %d, want %d", got, c.wantStatus)
	}

	var view struct{ Warnings []string }
	node.AdminRequest(http.MethodGet, "/cluster", "").JSON(t, &view)
	got := slices.ContainsFunc(view.Warnings, func(text string) bool { return strings.Contains(text, warning) })
	if got != c.wantWarning {
		t.Errorf("got the warnings %q, want one with %q: %t", view.Warnings, warning, c.wantWarning)
	}
}

// A request that narrowly misses a route with a quota may reach the same upstream through a broader route, for free.
// The node warns about such a configuration, unless the request is rejected or is meant to be free.
func TestWarningAboutNearMissesOfQuotas(t *testing.T) {
	t.Parallel()
	tests := []freeWorkCase{
		// The request escapes the quota by accident.
		{
			name: "method",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 200, wantWarning: true,
		},
		{
			name: "rare method",
			config: `routes:
  - {path: /a, methods: [GET, POST, PUT, PATCH, DELETE], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "X /a", wantStatus: 200, wantWarning: true,
		},
		{
			// A route for OPTIONS does not show that the upstream tells GET from POST.
			name: "route for preflights",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /export, methods: [OPTIONS], auth_required: false}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 200, wantWarning: true,
		},
		{
			name: "host",
			config: `routes:
  - {path: /export, methods: [GET], hosts: [127.0.0.1], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 200, wantWarning: true,
		},
		{
			// The broader route asks for more, so it avoids no access rule. The caller has both scopes.
			name: "more scopes",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, require: {scope: a}, rate_limit: *quota}
  - {path: /*, auth_required: true, require: {scope: a b}}`,
			request: "POST /export", wantStatus: 200, wantWarning: true,
		},
		{
			// The caller has the plan default, which counts nothing.
			name: "plan without a quota",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}
plans: {default: [], pro: *quota}`,
			request: "POST /export", wantStatus: 200, wantWarning: true,
		},

		// A quota counts the request.
		{
			name: "all methods",
			config: `routes:
  - {path: /export, auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 429,
		},
		{
			name: "all paths",
			config: `routes:
  - {path: [/a.php, /a.php/*], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "GET /a.php/x", wantStatus: 429,
		},
		{
			name: "quota on both",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true, rate_limit: *quota}`,
			request: "POST /export", wantStatus: 429,
		},
		{
			name: "global quota",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}
global_rate_limit: *quota`,
			request: "POST /export", wantStatus: 429,
		},
		{
			name: "plan with a quota",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}
plans: {default: *quota}`,
			request: "POST /export", wantStatus: 429,
		},

		// The request is rejected, because no broader route is as well protected as the one that it has missed.
		{
			// PHP serves /a.php/x with the script /a.php.
			name: "path info",
			config: `routes:
  - {path: /a.php, auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "GET /a.php/x", wantStatus: 400,
		},
		{
			name: "no other route",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}`,
			request: "POST /export", wantStatus: 405,
		},
		{
			name: "guard by login",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*}`,
			request: "POST /export", wantStatus: 405,
		},
		{
			name: "guard by scope",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, require: {scope: a}, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 405,
		},
		{
			// The broader route would avoid the plan's rate.
			name: "guard by plans",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true, plans: off}
plans: {default: {rps: 9}}`,
			request: "POST /export", wantStatus: 405,
		},
		{
			// The broader route would avoid the limit on failed logins.
			name: "guard by lockout",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: false, rate_limit: [*quota, {rps: 9, cost_from: "status:401"}]}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 405,
		},

		// The request is meant to be free.
		{
			// The POST goes to the default upstream, which is not the metered one.
			name: "other upstream",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota, upstream: "http://127.0.0.1:1"}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 200,
		},
		{
			// In this case and the next, the operator has written a route for exactly this request.
			name: "free methods",
			config: `routes:
  - {path: /export, methods: [GET], auth_required: true, rate_limit: *quota}
  - {path: /export, methods: [POST], auth_required: false}
  - {path: /*, auth_required: true}`,
			request: "POST /export", wantStatus: 200,
		},
		{
			name: "free paths",
			config: `routes:
  - {path: /a.php, auth_required: true, rate_limit: *quota}
  - {path: /a.php/*, auth_required: false}
  - {path: /*, auth_required: true}`,
			request: "GET /a.php/x", wantStatus: 200,
		},
		{
			// Only writing is metered, and a GET is not taken for a POST.
			name: "free reading",
			config: `routes:
  - {path: /a, methods: [POST], auth_required: true, rate_limit: *quota}
  - {path: /*, auth_required: true}`,
			request: "GET /a", wantStatus: 200,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			test.check(t, "no quota counts", bearer(t, claims{"scope": "a b"})...)
		})
	}
}

// On a route with auth_optional, a user escapes their plan by leaving out the token. So a node only starts if
// something else limits anonymous callers, or the route is meant to be free.
func TestAnonymousCallersUnderPlans(t *testing.T) {
	t.Parallel()
	tests := []freeWorkCase{
		{
			// In this case and the next two, an anonymous caller gets only one request.
			name: "the limit that the error advises",
			config: `
plans: {default: *quota}
routes: [{path: /a, auth_optional: true, rate_limit: {rate: 1, per: day, by_plan: {default: unlimited}}}]`,
			request: "GET /a", wantStatus: 429,
		},
		{
			name: "global limit by address",
			config: `
plans: {default: *quota}
global_rate_limit: {key_by: ip, rate: 1, per: day}
routes: [{path: /a, auth_optional: true}]`,
			request: "GET /a", wantStatus: 429,
		},
		{
			name: "plan for everybody",
			config: `
plans: {default: *quota}
plan_rules: [{plan: default, addresses: [0.0.0.0/0, "::/0"]}]
routes: [{path: /a, auth_optional: true}]`,
			request: "GET /a", wantStatus: 429,
		},
		{
			// In this case and the next, users have no limit either, so there is nothing to escape.
			name: "free route",
			config: `
plans: {default: *quota}
routes: [{path: /a, auth_optional: true, plans: off}]`,
			request: "GET /a", wantStatus: 200,
		},
		{
			name: "plans without limits",
			config: `
plans: {default: []}
routes: [{path: /a, auth_optional: true}]`,
			request: "GET /a", wantStatus: 200,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			test.check(t, "without credentials")
		})
	}
}
