package limits

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// claims are the claims of a token, besides those that make it valid.
type claims = map[string]any

// bearer returns the headers of a request with these claims.
func bearer(t *testing.T, c claims) []string {
	t.Helper()
	return []string{"Authorization", nodetest.TokenWith(t, c)}
}

// expectStatuses sends requests, and compares the result of [statuses].
func expectStatuses(t *testing.T, n *harness.Node, path string, requests int, headers []string, want string) {
	t.Helper()
	if got := statuses(n, path, requests, headers...); got != want {
		t.Errorf("%s: got %s, want %s", path, got, want)
	}
}

func TestSelectionOfThePlan(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
api_keys: [{name: shop, hash: "`+nodetest.KeyHash("key")+`"}]
plans: {default: [], pro: [], office: [], staff: [], machines: []}
plan_rules:
  - {plan: staff, claims: {realm_access.roles: admin}, addresses: 10.0.0.0/8}
  - {plan: pro, claims: {groups: [premium, gold]}}
  - {plan: machines, issuers: [api_keys]}
  - {plan: office, addresses: 10.0.0.0/8}
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_optional: true}
`, "trusted_proxies: [127.0.0.1]")

	requests := 0
	f := func(name string, headers []string, want string) {
		t.Run(name, func(t *testing.T) {
			requests++
			path := fmt.Sprint("/", requests)
			n.For(t).Get(path, headers...)

			_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, n, `"path":"`+path+`"`))
			if got, _ := line["plan"].(string); got != want {
				t.Errorf("got the plan %q, want %q", got, want)
			}
		})
	}
	inOffice := func(headers []string) []string { return append(headers, "X-Forwarded-For", "10.1.2.3") }
	admin := claims{"realm_access": claims{"roles": []string{"user", "admin"}}}

	f("anonymous", nil, "")
	f("a user", bearer(t, nil), "default")
	f("the claim", bearer(t, claims{"plan": "pro"}), "pro")
	f("the claim comes before the rules", inOffice(bearer(t, claims{"plan": "default"})), "default")
	f("the rules apply to an unknown plan", inOffice(bearer(t, claims{"plan": "gold"})), "office")
	f("a claim in a list", bearer(t, claims{"groups": []string{"a", "gold"}}), "pro")
	f("the first match wins", inOffice(bearer(t, claims{"groups": "premium"})), "pro")
	f("all conditions hold", inOffice(bearer(t, admin)), "staff")
	f("only one condition holds", bearer(t, admin), "default")
	f("an issuer", []string{"X-API-Key", "key"}, "machines")
	f("anonymous in the office", inOffice(nil), "office")

	// These callers try to get a better plan than they own.
	f("a group with a comma", bearer(t, claims{"groups": []string{"x,premium"}}), "default")
	f("a group with a longer name", bearer(t, claims{"groups": "not-premium"}), "default")
	f("headers", append(bearer(t, nil), "Plan", "pro", "X-Plan", "pro", "Groups", "premium"), "default")
	f("a forged address", []string{"X-Forwarded-For", "10.1.2.3, 203.0.113.9"}, "")
	forged := harness.SignToken(t, "HS256", "not the secret of the gateway, but long", claims{"sub": "x", "plan": "pro"})
	f("a forged token", []string{"Authorization", "Bearer " + forged}, "")
}

// The conditions of rules and the requirements of routes are evaluated together, and must not be mixed up.
func TestRulesBesideRequirements(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [{quota: 1, per: day}], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}}]
routes:
  - {path: /admin, upstream: "${UPSTREAM}", auth_required: true, require: {claims: {groups: admin}}}
`)

	expectStatuses(t, n, "/admin", 2, bearer(t, claims{"sub": "ann", "groups": "premium"}), "2×403")
	expectStatuses(t, n, "/admin", 2, bearer(t, claims{"sub": "bob", "groups": "admin"}), "1×200 1×429")
}

func TestRuleTrustsOnlyItsIssuers(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
jwt:
  - {name: own, issuer: api-gateway, user_prefix: "", secret: `+harness.Secret+`}
  - {name: partners, issuer: partner, user_prefix: "partner:", secret: `+harness.Secret+`}
plans: {default: [], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}, issuers: [own]}]
routes:
  - {path: /a, respond: {}, auth_required: true, rate_limit: {key_by: user, rate: 1, per: day, by_plan: {pro: 3}}}
`)

	expectStatuses(t, n, "/a", 4, bearer(t, claims{"groups": "premium"}), "3×200 1×429")
	expectStatuses(t, n, "/a", 4, bearer(t, claims{"groups": "premium", "iss": "partner"}), "1×200 3×429")
}

func TestNumberOfTheCaller(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [], trial: [], pro: [], office: []}
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_optional: true
    rate_limit:
      key_by: user
      rate: 1
      burst: 2
      per: day
      by_plan: {default: 2, pro: 3, office: unlimited}
      number_from: "claim:n"
`)

	f := func(name string, headers []string, wantStatuses, wantLimit string) {
		t.Run(name, func(t *testing.T) {
			expectStatuses(t, n.For(t), "/a", 10, headers, wantStatuses)

			h := n.For(t).Get("/a", headers...).Header
			policy := h.Get("Ratelimit-Policy")
			if got := h.Get("X-Ratelimit-Limit"); got != wantLimit || (got != "" && !strings.Contains(policy, ";q="+got+";")) {
				t.Errorf("got the limit %q and the policy %q, want %q", got, policy, wantLimit)
			}
		})
	}

	f("anonymous", nil, "2×200 8×429", "2")
	f("a plan that is not listed", userOf(t, "tim", "trial"), "2×200 8×429", "2")
	f("default", userOf(t, "ann", ""), "4×200 6×429", "4")
	f("pro", userOf(t, "paul", "pro"), "6×200 4×429", "6")
	f("unlimited", userOf(t, "olga", "office"), "10×200", "")
	f("a claim beats the plan", bearer(t, claims{"sub": "nina", "plan": "pro", "n": 4}), "8×200 2×429", "8")
	f("a claim beats unlimited", bearer(t, claims{"sub": "nico", "plan": "office", "n": 1}), "2×200 8×429", "2")

	const cause = `routes[0].rate_limit is {key_by: user, rate: 3, per: day, burst: 6} for the plan pro`
	nodetest.WaitForLog(t, n, `"user":"paul"`, `"plan":"pro"`, cause)
}

func TestUpgradeTakesEffectWithTheNextRequest(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /rate, rate_limit: {key_by: user, rate: 2, per: day, by_plan: {pro: 5}}}
  - {path: /quota, rate_limit: {name: q, key_by: user, quota: 2, per: day, by_plan: {pro: 5}}}
`)
	before := userOf(t, "ann", "")
	after := userOf(t, "ann", "pro")

	expectStatuses(t, n, "/rate", 3, before, "2×200 1×429")
	expectStatuses(t, n, "/rate", 6, after, "5×200 1×429")

	// The quota keeps its usage, so switching between the two tokens gains nothing.
	expectStatuses(t, n, "/quota", 3, before, "2×200 1×429")
	expectStatuses(t, n, "/quota", 6, after, "3×200 3×429")
	expectStatuses(t, n, "/quota", 1, before, "1×429")

	// A reload keeps the buckets of each plan.
	if err := n.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	expectStatuses(t, n, "/rate", 1, after, "1×429")
}

// Users behind one address have different plans. In a shared bucket, the slower plan would empty it for both.
func TestRateHasBucketsForEachPlan(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_optional: true, rate_limit: {name: r, key_by: ip, rate: 1, per: day, by_plan: {pro: 4}}}
`)

	expectStatuses(t, n, "/a", 2, userOf(t, "ann", ""), "1×200 1×429")
	expectStatuses(t, n, "/a", 5, userOf(t, "paul", "pro"), "4×200 1×429")

	// The limit of 1 is not the rate for failed logins.
	expectStatuses(t, n, "/a", 3, []string{"Authorization", "Bearer wrong"}, "3×401")

	// An operator finds the bucket by the ID in the refusal.
	var refusals []struct{ Plan, Limit string }
	n.AdminRequest(http.MethodGet, "/refusals", "").JSON(t, &refusals)
	id := ""
	for _, r := range refusals {
		if r.Plan == "pro" {
			id = r.Limit
		}
	}
	if got := nodetest.LimitOf(n, t, url.PathEscape(id), "127.0.0.1"); got.Used != 4 || got.Capacity != 4 {
		t.Errorf("%q: got %+v, want 4 of 4", id, got)
	}
}

func TestCallerCannotUseUpTheLimitOfAnotherPlan(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
plans: {default: [], pro: []}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /quota, rate_limit: {key_by: ip, quota: 2, per: day, by_plan: {pro: 100}}}
  - {path: /permits, rate_limit: {key_by: "claim:team", concurrency: 1, by_plan: {pro: 20}}}
`)
	ann := bearer(t, claims{"sub": "ann", "team": "a"})
	paul := bearer(t, claims{"sub": "paul", "team": "a", "plan": "pro"})

	expectStatuses(t, n, "/quota", 5, paul, "5×200")
	expectStatuses(t, n, "/quota", 3, ann, "2×200 1×429")

	defer nodetest.HoldRequest(t, n, upstream, "/permits", paul...)()
	expectStatuses(t, n, "/permits", 1, ann, "1×200")
}

func TestCreditsWithTiers(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
x-credits: &credits {name: credits, key_by: user, quota: 12, per: month, by_plan: {pro: 33}}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /search, rate_limit: {<<: *credits, cost: 10}}
  - {path: /lookup, rate_limit: *credits}
`)
	ann := userOf(t, "ann", "")
	paul := userOf(t, "paul", "pro")

	expectStatuses(t, n, "/search", 4, ann, "1×200 3×429")
	expectStatuses(t, n, "/lookup", 4, ann, "2×200 2×429")
	expectStatuses(t, n, "/search", 4, paul, "3×200 1×429")
	expectStatuses(t, n, "/lookup", 4, paul, "3×200 1×429")

	if got := nodetest.LimitOf(n, t, "credits", "paul"); got.Used != 33 || got.Capacity != 33 {
		t.Errorf("got %+v, want 33 of 33 used", got)
	}
}

func TestRouteWithPlansOff(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [{quota: 2, per: day}]}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: "/*", plans: off}
  - {path: /api}
  - {path: "/api/*", plans: off}
  - {path: "/billing/*", plans: off}
  - {path: /billing/report, methods: GET}
  - {path: /billing/report.php}
  - {path: /invoice, plans: off, rate_limit: {key_by: user, rate: 1, per: day, by_plan: {default: 3}}}
`)
	ann := userOf(t, "ann", "")

	expectStatuses(t, n, "/billing/pay", 3, ann, "3×200") // uses no quota
	expectStatuses(t, n, "/api", 3, ann, "2×200 1×429")
	expectStatuses(t, n, "/billing/pay", 3, ann, "3×200") // needs no quota
	expectStatuses(t, n, "/invoice", 4, ann, "3×200 1×429")

	// The upstream may serve these requests like those on a route with plans, so they must not be free.
	for _, line := range []string{
		"GET /api/", "GET /API", "GET /billing/../api", "GET /billing/..%2fapi", "GET /billing/..;/api",
		"POST /billing/report", "GET /billing/report.php/x",
	} {
		request := fmt.Sprintf("%s HTTP/1.1\r\nHost: a\r\n%s: %s\r\n\r\n", line, ann[0], ann[1])
		if resp := harness.RequestRaw(t, n.Addr, request); resp.Status == http.StatusOK {
			t.Errorf("%s is served without a quota", line)
		}
	}
}

func TestBroaderRouteWithPlansDoesNotGuardTheBillingPage(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
plans: {default: [{quota: 2, per: day}]}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: "/*", methods: GET}
  - {path: "/billing/*", plans: off}
`)

	resp := harness.Request(t, http.MethodPost, n.URL("/billing/pay"), "", userOf(t, "ann", "")...)
	if resp.Status != http.StatusOK {
		t.Errorf("got %d, want 200", resp.Status)
	}
}

// A limit by address is normally checked before the middleware, when the user is not known yet.
func TestMiddlewareSelectsThePlan(t *testing.T) {
	t.Parallel()
	login := func(c fiber.Ctx) error {
		middleware.SetUser(c, "ann", map[string]string{"groups": "premium"})
		return c.Next()
	}
	n := nodetest.StartWithMiddleware(t, `
plans: {default: [], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}}]
routes:
  - {path: /a, upstream: "${UPSTREAM}", middleware: [login], rate_limit: {key_by: ip, rate: 1, per: day, by_plan: {pro: 3}}}
`, middleware.Handlers{"login": login})

	expectStatuses(t, n, "/a", 4, nil, "3×200 1×429")
}
