package limits

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// freeWorkCase compares a warning with what a node does.
type freeWorkCase struct {
	config     string
	request    string
	wantStatus int // of the second request
	wantWarn   bool
}

func (c freeWorkCase) check(t *testing.T, warning string, headers ...string) {
	t.Helper()
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
x-quota: &quota {name: calls, key_by: user, quota: 1, per: month}
`+c.config)

	method, path, _ := strings.Cut(c.request, " ")
	harness.Request(t, method, n.URL(path), "", headers...)
	if got := harness.Request(t, method, n.URL(path), "", headers...).Status; got != c.wantStatus {
		t.Errorf("got status %d, want %d", got, c.wantStatus)
	}

	var view struct{ Warnings []string }
	n.AdminRequest(http.MethodGet, "/cluster", "").JSON(t, &view)
	got := slices.ContainsFunc(view.Warnings, func(text string) bool { return strings.Contains(text, warning) })
	if got != c.wantWarn {
		t.Errorf("warns: got %t, want %t: %q", got, c.wantWarn, view.Warnings)
	}
}

const (
	warns   = true
	isQuiet = false
)

func TestWarningAboutNearMissesOfQuotas(t *testing.T) {
	t.Parallel()
	f := func(name, config, request string, status int, wantWarn bool) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := freeWorkCase{config: config, request: request, wantStatus: status, wantWarn: wantWarn}
			c.check(t, "no quota counts", "Authorization", nodetest.TokenWith(t, map[string]any{"scope": "a b"}))
		})
	}
	routes := func(keys ...string) string { return "routes: [{" + strings.Join(keys, "}, {") + "}]\n" }
	const (
		paid    = "auth_required: true, rate_limit: *quota, "
		export  = paid + "path: /export, methods: [GET]"
		script  = paid + "path: /a.php"
		broader = "auth_required: true, path: /*"
		lockout = `path: /export, methods: [GET], rate_limit: [*quota, {rps: 9, cost_from: "status:401"}]`
		post    = "POST /export"
	)

	f("method", routes(export, broader), post, 200, warns)
	f("rare method", routes(paid+"path: /a, methods: [GET, POST, PUT, PATCH, DELETE]", broader), "X /a", 200, warns)
	f("route for preflights", routes(export, "path: /export, methods: [OPTIONS]", broader), post, 200, warns)
	f("host", routes(export+", hosts: [127.0.0.1]", broader), post, 200, warns)
	f("path info", routes(script, broader), "GET /a.php/x", 200, warns)
	f("more scopes", routes(export+", require: {scope: a}", broader+", require: {scope: a b}"), post, 200, warns)
	f("plan without a quota", routes(export, broader)+"plans: {default: [], pro: *quota}", post, 200, warns)

	f("all methods", routes(paid+"path: /export", broader), post, 429, isQuiet)
	f("all paths", routes(paid+"path: [/a.php, /a.php/*]", broader), "GET /a.php/x", 429, isQuiet)
	f("quota on both", routes(export, paid+"path: /*"), post, 429, isQuiet)
	f("global quota", routes(export, broader)+"global_rate_limit: *quota", post, 429, isQuiet)
	f("plan with a quota", routes(export, broader)+"plans: {default: *quota}", post, 429, isQuiet)

	f("no other route", routes(export), post, 405, isQuiet)
	f("guard by login", routes(export, "path: /*"), post, 405, isQuiet)
	f("guard by scope", routes(export+", require: {scope: a}", broader), post, 405, isQuiet)
	f("guard by plans", routes(export, broader+", plans: off")+"plans: {default: {rps: 9}}", post, 405, isQuiet)
	f("guard by lockout", routes(lockout, broader), post, 405, isQuiet)
	f("other upstream", routes(export+`, upstream: "http://127.0.0.1:1"`, broader), post, 200, isQuiet)

	f("free methods", routes(export, "path: /export, methods: [POST]", broader), post, 200, isQuiet)
	f("free paths", routes(script, "path: /a.php/*", broader), "GET /a.php/x", 200, isQuiet)
	f("free reading", routes(paid+"path: /a, methods: [POST]", broader), "GET /a", 200, isQuiet)
}

func TestWarningAboutAnonymousCallersUnderPlans(t *testing.T) {
	t.Parallel()
	f := func(name, sections, keys string, status int, wantWarn bool) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := sections + "\nroutes: [{path: /a, auth_optional: true, " + keys + "}]"
			c := freeWorkCase{config: config, request: "GET /a", wantStatus: status, wantWarn: wantWarn}
			c.check(t, "without credentials")
		})
	}
	const plans = "plans: {default: *quota}\n"

	f("no limit", plans, "", 200, warns)
	f("shadow limit", plans, "rate_limit: {rate: 1, per: day, shadow: true}", 200, warns)
	f("concurrency limit", plans, "rate_limit: {concurrency: 9}", 200, warns)
	f("rate for everybody together", plans+"global_rate_limit: {rps: 1000}", "", 200, warns)
	f("plan for an office", plans+"plan_rules: [{plan: default, addresses: 192.0.2.0/24}]", "", 200, warns)

	f("advice", plans, "rate_limit: {rate: 1, per: day, by_plan: {default: unlimited}}", 429, isQuiet)
	f("global limit by address", plans+"global_rate_limit: {key_by: ip, rate: 1, per: day}", "", 429, isQuiet)
	f("plan for everybody", plans+`plan_rules: [{plan: default, addresses: [0.0.0.0/0, "::/0"]}]`, "", 429, isQuiet)
	f("free route", plans, "plans: off", 200, isQuiet)
	f("plans without limits", "plans: {default: []}", "", 200, isQuiet)
}
