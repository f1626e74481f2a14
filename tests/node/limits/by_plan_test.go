package limits

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// The claim "plan" selects the plan, or else the first rule that matches. The access log shows the result. A user whom
// neither selects has the plan default, and an anonymous caller has none.
func TestSelectionOfThePlan(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
			requests++ // gives each case its own path, to find its log line
			path := fmt.Sprint("/", requests)
			node.For(t).Get(path, headers...)

			_, line := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, `"path":"`+path+`"`))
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
	f("only one condition holds", bearer(t, admin), "default") // an admin, but outside the office
	f("an issuer", []string{"X-API-Key", "key"}, "machines")
	f("anonymous in the office", inOffice(nil), "office")

	// These callers try to get a better plan than they own.
	f("a group with a comma", bearer(t, claims{"groups": []string{"x,premium"}}), "default")
	f("a group with a longer name", bearer(t, claims{"groups": "not-premium"}), "default")
	f("headers", append(bearer(t, nil), "Plan", "pro", "X-Plan", "pro", "Groups", "premium"), "default")
	f("a forged address", []string{"X-Forwarded-For", "10.1.2.3, 203.0.113.9"}, "") // the last entry counts
	const otherSecret = "not the secret of the gateway, but long"
	forged := harness.SignToken(t, "HS256", otherSecret, claims{"sub": "x", "plan": "pro"})
	f("a forged token", []string{"Authorization", "Bearer " + forged}, "")
}

// The conditions of rules and the requirements of routes are evaluated together, and must not be mixed up.
func TestRulesBesideRequirements(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [{quota: 1, per: day}], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}}]
routes:
  - {path: /admin, upstream: "${UPSTREAM}", auth_required: true, require: {claims: {groups: admin}}}
`)

	// Ann meets the rule, but not the requirement. Bob meets only the requirement, so he has the default plan.
	expectStatuses(t, node, "/admin", 2, "2×403", bearer(t, claims{"sub": "ann", "groups": "premium"})...)
	expectStatuses(t, node, "/admin", 2, "1×200 1×429", bearer(t, claims{"sub": "bob", "groups": "admin"})...)
}

func TestRuleTrustsOnlyItsIssuers(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt:
  - {name: own, issuer: api-gateway, user_prefix: "", secret: `+harness.Secret+`}
  - {name: partners, issuer: partner, user_prefix: "partner:", secret: `+harness.Secret+`}
plans: {default: [], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}, issuers: [own]}]
routes:
  - {path: /a, respond: {}, auth_required: true, rate_limit: {key_by: user, rate: 1, per: day, by_plan: {pro: 3}}}
`)

	// Both tokens have the group. Only the one of the issuer api-gateway gets the 3 requests of the plan pro.
	expectStatuses(t, node, "/a", 4, "3×200 1×429", bearer(t, claims{"groups": "premium"})...)
	expectStatuses(t, node, "/a", 4, "1×200 3×429", bearer(t, claims{"groups": "premium", "iss": "partner"})...)
}

// A caller's rate comes from their claim, or else from their plan, or else from the limit. The burst scales with it, so
// here it is always twice the rate.
func TestCallerGetsTheRateOfTheirClaimOrPlan(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
      number_from: "claim:rate"
`)

	f := func(name string, headers []string, wantBurst int) {
		t.Run(name, func(t *testing.T) {
			want := fmt.Sprintf("%d×200 %d×429", wantBurst, 10-wantBurst)
			expectStatuses(t, node.For(t), "/a", 10, want, headers...)

			resp := node.For(t).Get("/a", headers...)
			nodetest.CheckHeaders(t, name, resp.Header, map[string]string{"X-RateLimit-Limit": strconv.Itoa(wantBurst)})
			if got := resp.Header.Get("RateLimit-Policy"); !strings.Contains(got, fmt.Sprintf(";q=%d;", wantBurst)) {
				t.Errorf("got the policy %q, want q=%d", got, wantBurst)
			}
		})
	}

	f("anonymous", nil, 2*1)
	f("a plan that is not listed", bearer(t, claims{"sub": "tim", "plan": "trial"}), 2*1)
	f("default", bearer(t, claims{"sub": "ann"}), 2*2)
	f("pro", bearer(t, claims{"sub": "paul", "plan": "pro"}), 2*3)
	f("a claim beats the plan", bearer(t, claims{"sub": "nina", "plan": "pro", "rate": 4}), 2*4)
	f("a claim beats unlimited", bearer(t, claims{"sub": "nico", "plan": "office", "rate": 1}), 2*1)

	// An unlimited plan is never rejected, and gets no header that names a limit.
	unlimited := bearer(t, claims{"sub": "olga", "plan": "office"})
	expectStatuses(t, node, "/a", 10, "10×200", unlimited...)
	nodetest.CheckHeaders(t, "unlimited", node.Get("/a", unlimited...).Header, map[string]string{
		"X-RateLimit-Limit": "",
	})

	// The log explains a rejection with the numbers of the plan.
	const cause = `routes[0].rate_limit is {key_by: user, rate: 3, per: day, burst: 6} for the plan pro`
	nodetest.WaitForLog(t, node, `"user":"paul"`, `"plan":"pro"`, cause)
}

func TestUpgradeTakesEffectWithTheNextRequest(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /rate, rate_limit: {key_by: user, rate: 2, per: day, by_plan: {pro: 5}}}
  - {path: /quota, rate_limit: {name: q, key_by: user, quota: 2, per: day, by_plan: {pro: 5}}}
`)
	before := bearer(t, claims{"sub": "ann"})
	after := bearer(t, claims{"sub": "ann", "plan": "pro"})

	// A rate starts with a full bucket in the new plan.
	expectStatuses(t, node, "/rate", 3, "2×200 1×429", before...)
	expectStatuses(t, node, "/rate", 6, "5×200 1×429", after...)

	// The quota keeps its usage, so switching between the two tokens gains nothing.
	expectStatuses(t, node, "/quota", 3, "2×200 1×429", before...)
	expectStatuses(t, node, "/quota", 6, "3×200 3×429", after...) // 2 of the 5 are used
	expectStatuses(t, node, "/quota", 1, "1×429", before...)

	// A reload keeps the buckets of each plan.
	if err := node.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	expectStatuses(t, node, "/rate", 1, "1×429", after...)
}

// Users behind one address have different plans. In a shared bucket, the slower plan would empty it for both.
func TestRateHasBucketsForEachPlan(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_optional: true
    rate_limit: {name: r, key_by: ip, rate: 1, per: day, by_plan: {pro: 4}}
`)

	expectStatuses(t, node, "/a", 2, "1×200 1×429", bearer(t, claims{"sub": "ann"})...)
	expectStatuses(t, node, "/a", 5, "4×200 1×429", bearer(t, claims{"sub": "paul", "plan": "pro"})...)

	// Without by_plan, a limit by address would also be the rate for failed logins. Here, they keep the built-in 20 a
	// second.
	expectStatuses(t, node, "/a", 3, "3×401", "Authorization", "Bearer wrong")

	// An operator finds the bucket by the ID in the refusal.
	var refusals []struct{ Plan, Limit string }
	node.AdminRequest(http.MethodGet, "/refusals", "").JSON(t, &refusals)
	id := ""
	for _, r := range refusals {
		if r.Plan == "pro" {
			id = r.Limit
		}
	}
	if got := nodetest.LimitOf(t, node, url.PathEscape(id), "127.0.0.1"); got.Used != 4 || got.Capacity != 4 {
		t.Errorf("%q: got %+v, want 4 of 4", id, got)
	}
}

// Ann and Paul share an address and a team, which are the keys of these limits. But they have different plans.
func TestCallerCannotUseUpTheLimitOfAnotherPlan(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
plans: {default: [], pro: []}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /quota, rate_limit: {key_by: ip, quota: 2, per: day, by_plan: {pro: 100}}}
  - {path: /permits, rate_limit: {key_by: "claim:team", concurrency: 1, by_plan: {pro: 20}}}
`)
	ann := bearer(t, claims{"sub": "ann", "team": "a"})
	paul := bearer(t, claims{"sub": "paul", "team": "a", "plan": "pro"})

	// Paul's requests take nothing from ann's quota of 2, and his open request does not take her only permit.
	expectStatuses(t, node, "/quota", 5, "5×200", paul...)
	expectStatuses(t, node, "/quota", 3, "2×200 1×429", ann...)

	defer nodetest.HoldRequest(t, node, upstream, "/permits", paul...)()
	expectStatuses(t, node, "/permits", 1, "1×200", ann...)
}

// Two routes charge different costs to one quota, whose size depends on the plan.
func TestCreditsWithTiers(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [], pro: []}
x-credits: &credits {name: credits, key_by: user, quota: 12, per: month, by_plan: {pro: 33}}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /search, rate_limit: {<<: *credits, cost: 10}}
  - {path: /lookup, rate_limit: *credits}
`)
	ann := bearer(t, claims{"sub": "ann"})
	paul := bearer(t, claims{"sub": "paul", "plan": "pro"})

	// 12 credits are one search and two lookups.
	expectStatuses(t, node, "/search", 4, "1×200 3×429", ann...)
	expectStatuses(t, node, "/lookup", 4, "2×200 2×429", ann...)

	// 33 credits are three searches and three lookups.
	expectStatuses(t, node, "/search", 4, "3×200 1×429", paul...)
	expectStatuses(t, node, "/lookup", 4, "3×200 1×429", paul...)

	if got := nodetest.LimitOf(t, node, "credits", "paul"); got.Used != 33 || got.Capacity != 33 {
		t.Errorf("got %+v, want 33 of 33 used", got)
	}
}

// A user whose quota is used up can still pay, but cannot reach a metered route through a route with plans: off.
func TestRouteWithPlansOff(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
	ann := bearer(t, claims{"sub": "ann"})

	expectStatuses(t, node, "/billing/pay", 3, "3×200", ann...) // uses no quota
	expectStatuses(t, node, "/api", 3, "2×200 1×429", ann...)
	expectStatuses(t, node, "/billing/pay", 3, "3×200", ann...) // needs no quota

	// by_plan still applies to the route's own limit.
	expectStatuses(t, node, "/invoice", 4, "3×200 1×429", ann...)

	// Each of these matches a route with plans: off, but the upstream may serve it like /api or a report, which are
	// metered. So it is refused: with 400 for an ambiguous path, and with 405 for another method.
	for line, want := range map[string]int{
		"GET /api/":                 400,
		"GET /API":                  400,
		"GET /billing/../api":       400,
		"GET /billing/..%2fapi":     400,
		"GET /billing/..;/api":      400,
		"POST /billing/report":      405,
		"GET /billing/report.php/x": 400,
	} {
		request := fmt.Sprintf("%s HTTP/1.1\r\nHost: a\r\n%s: %s\r\n\r\n", line, ann[0], ann[1])
		harness.RequestRaw(t, node.Addr, request).CheckStatus(t, line, want)
	}
}

// A narrower route with plans guards its path against other methods. A broader one must not, or nobody could pay.
func TestBroaderRouteWithPlansDoesNotGuardTheBillingPage(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
plans: {default: [{quota: 2, per: day}]}
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: "/*", methods: GET}
  - {path: "/billing/*", plans: off}
`)

	resp := harness.Request(t, http.MethodPost, node.URL("/billing/pay"), "", bearer(t, claims{"sub": "ann"})...)
	if resp.Status != http.StatusOK {
		t.Errorf("got %d, want 200", resp.Status)
	}
}

// A limit by address is normally checked before the middleware, when the user is not known yet. This one must wait for
// the user, to admit the 3 requests of the plan pro.
func TestMiddlewareSelectsThePlan(t *testing.T) {
	t.Parallel()
	login := func(c fiber.Ctx) error {
		middleware.SetUser(c, "ann", map[string]string{"groups": "premium"})
		return c.Next()
	}
	node := nodetest.StartWithMiddleware(t, `
plans: {default: [], pro: []}
plan_rules: [{plan: pro, claims: {groups: premium}}]
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    middleware: [login]
    rate_limit: {key_by: ip, rate: 1, per: day, by_plan: {pro: 3}}
`, middleware.Handlers{"login": login})

	expectStatuses(t, node, "/a", 4, "3×200 1×429")
}
