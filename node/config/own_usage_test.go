package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// usageFile returns a file whose route /usage has these keys, and whose route /api has the limits calls, team, app and
// rate. The sections follow, and can begin with further routes. calls is a quota by user, team one by the claim org,
// and app one by user and a header; rate is no quota. /api accepts only the JWT issuer "own".
func usageFile(keys, sections string) string {
	return `
jwt: {name: own, secret: a-secret-of-more-than-thirty-two-bytes}
routes:
  - {path: /usage, ` + keys + `}
  - path: /api
    upstream: "http://a"
    auth_required: true
    issuers: [own]
    rate_limit:
      - {name: calls, key_by: user, quota: 5, per: day}
      - {name: team, key_by: "claim:org", quota: 5, per: day}
      - {name: app, key_by: [user, "header:X-App"], quota: 5, per: day}
      - {name: rate, key_by: user, rps: 5}
` + sections
}

// A usage route shows callers their own quotas. It must know who asks, and must not be charged to what it shows.
func TestValidationOfUsageRoutes(t *testing.T) {
	t.Parallel()
	f := func(keys, sections, want string) {
		t.Run(testutil.CaseName(keys+sections), func(t *testing.T) {
			text := usageFile(keys, sections)
			_, err := Parse([]byte(text), env())
			checkErrorContains(t, text, err, want)
		})
	}

	// What it can show: at most 8 quotas (maxShownQuotas), which count only by user and claims. In a cluster, they must
	// be in Redis.
	f("auth_required: true, respond: {usage: [calls]}", "", valid)
	f("auth_required: true, respond: {usage: []}", "", "routes[0].respond.usage: must name 1 to 8 quotas, got 0")
	f("auth_required: true, respond: {usage: [a, b, c, d, e, f, g, h, i]}", "", "must name 1 to 8 quotas, got 9")
	f("auth_required: true, respond: {usage: [calls, calls]}", "", "each quota once")
	f("auth_required: true, respond: {usage: [cals]}", "", `must be the name of a quota, got "cals"`)
	f("auth_required: true, respond: {usage: [rate]}", "", "only user and claims")
	f("auth_required: true, respond: {usage: [app]}", "", "only user and claims")
	f("auth_required: true, respond: {usage: [calls]}", `cluster: {join: ["127.0.0.1:7946"]}`, "needs redis.addrs")
	f("auth_required: true, respond: {usage: [calls], body: x}", "", "together with status, body or headers")

	// It needs a user.
	f("auth_optional: true, respond: {usage: [calls]}", "", "needs auth_required")
	f("respond: {usage: [calls]}", "defaults: {auth_required: true}", valid)
	f("respond: {usage: [calls]}", `forward_auth: {url: "http://a"}`, "with user_header") // this service names no user

	// For a quota that counts by a claim, the route itself must say whose claims it trusts, if that is more than the
	// issuer of /api. Without issuers, it would trust API keys too.
	f("auth_required: true, respond: {usage: [team]}", "", "routes[0].issuers: must be written")
	f("auth_required: true, respond: {usage: [team]}, issuers: [own]", "", valid)
	f("auth_required: true, respond: {usage: [team]}, issuers: [api_keys]", "", valid)
	f("auth_required: true, respond: {usage: [team]}", "defaults: {issuers: [own, api_keys]}",
		"issuers: must be written")

	// That also holds if one of the two routes gets its claims from forward_auth.
	const login = `forward_auth: {url: "http://a", user_header: X-User}`
	routeWithOrg := func(keys string) string {
		return `  - {path: /b, respond: {}, rate_limit: {name: org, key_by: "claim:org", quota: 5, per: day}, ` +
			keys + "}\n"
	}
	f("auth_required: true, respond: {usage: [org]}", routeWithOrg(login), "issuers: must be written")
	f("respond: {usage: [org]}", routeWithOrg("auth_required: true, forward_auth: off")+login,
		"forward_auth: must be written")
	f("respond: {usage: [org]}, "+login, routeWithOrg("auth_required: true"), valid)

	// It must not be charged to the quota through the defaults, its base route or a plan. user-quota-day is the name
	// that the unnamed quota of the plan gets.
	const (
		charged = "that the route is charged to"
		calls   = "{name: calls, key_by: user, quota: 5, per: day}"
		inPlan  = "plans: {default: [], pro: {key_by: user, quota: 5, per: day}}"
	)
	f("auth_required: true, respond: {usage: [calls]}", "defaults: {rate_limit: "+calls+"}", charged)
	f("auth_required: true, respond: {usage: [calls]}, query: {a: b}",
		"  - {path: /usage, respond: {}, rate_limit: "+calls+"}", charged)
	f("auth_required: true, respond: {usage: [user-quota-day]}", inPlan, charged)
	f("auth_required: true, respond: {usage: [user-quota-day]}, plans: off", inPlan, valid)

	// Two quotas without a name get the same generated one.
	f("auth_required: true, respond: {usage: [claim-quota-day]}, plans: off",
		`plans: {default: [{key_by: "claim:a", quota: 5, per: day}, {key_by: "claim:b", quota: 5, per: day}]}`,
		"give the quota a name")
}

// Without an enforced rate for each caller, one caller could flood Redis with questions about usage.
func TestUsageRouteShouldHaveARate(t *testing.T) {
	t.Parallel()
	for limit, wantsWarning := range map[string]bool{
		"[]":                                   true,
		"{key_by: global, rps: 2}":             true,
		"{key_by: user, rps: 2, shadow: true}": true,
		"{key_by: user, rps: 2}":               false,
	} {
		cfg := mustParse(t, usageFile("auth_required: true, respond: {usage: [calls]}, rate_limit: "+limit, ""))

		if got := strings.Join(cfg.Warnings(), "\n"); strings.Contains(got, "respond.usage") != wantsWarning {
			t.Errorf("%s: got %q, want a warning: %v", limit, got, wantsWarning)
		}
	}
}

// Asking about one quota should not use up the quota of a plan.
func TestUsageRouteShouldBeFree(t *testing.T) {
	t.Parallel()
	for keys, wantsWarning := range map[string]bool{
		"auth_required: true, respond: {usage: [calls]}":             true,
		"auth_required: true, respond: {usage: [calls]}, plans: off": false,
	} {
		cfg := mustParse(t, usageFile(keys, "plans: {default: {quota: 5, per: day}}"))

		if got := strings.Join(cfg.Warnings(), "\n"); strings.Contains(got, "is not free") != wantsWarning {
			t.Errorf("%s: got %q, want a warning: %v", keys, got, wantsWarning)
		}
	}
}

func TestShowingAnotherQuotaOpensAccess(t *testing.T) {
	t.Parallel()
	before := mustParse(t, usageFile("auth_required: true, issuers: [own], respond: {usage: [calls]}", ""))
	after := mustParse(t, usageFile("auth_required: true, issuers: [own], respond: {usage: [calls, team]}", ""))

	got := strings.Join(before.Diff(after).OpensAccess, "\n")

	if !strings.Contains(got, "respond.usage") {
		t.Errorf("got %q, want respond.usage", got)
	}
}
