package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// usageFile returns a file whose first route has these keys, and which has these further sections.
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

func showing(names string) string { return "auth_required: true, respond: {usage: [" + names + "]}" }

func TestUsageRoutes(t *testing.T) {
	t.Parallel()
	f := func(keys, sections, want string) {
		t.Run(testutil.CaseName(keys+sections), func(t *testing.T) {
			if _, err := Parse([]byte(usageFile(keys, sections)), env()); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %s", err, want)
			}
		})
	}
	const (
		valid   = "<nil>"
		charged = "that the route is charged to"
		calls   = "{name: calls, key_by: user, quota: 5, per: day}"
		inPlan  = "plans: {default: [], pro: {key_by: user, quota: 5, per: day}}"
	)

	f(showing("calls"), "", valid)
	f(showing(""), "", "routes[0].respond.usage: must name 1 to 8 quotas, got 0")
	f(showing("a, b, c, d, e, f, g, h, i"), "", "must name 1 to 8 quotas, got 9")
	f(showing("calls, calls"), "", "each quota once")
	f(showing("cals"), "", `must be the name of a quota, got "cals"`)
	f(showing("rate"), "", "only user and claims")
	f(showing("app"), "", "only user and claims")
	f(showing("calls"), `cluster: {join: ["127.0.0.1:7946"]}`, "needs redis.addrs")
	f("auth_required: true, respond: {usage: [calls], body: x}", "", "together with status, body or headers")

	f("auth_optional: true, respond: {usage: [calls]}", "", "needs auth_required")
	f("respond: {usage: [calls]}", "defaults: {auth_required: true}", valid)
	f("respond: {usage: [calls]}", `forward_auth: {url: "http://a"}`, "with user_header")
	f(showing("team"), "", "routes[0].issuers: must be written")
	f(showing("team")+", issuers: [own]", "", valid)
	f(showing("team")+", issuers: [api_keys]", "", valid)
	f(showing("team"), "defaults: {issuers: [own, api_keys]}", "issuers: must be written")

	const (
		service = `forward_auth: {url: "http://a", user_header: X-User}`
		byOrg   = `  - {path: /b, respond: {}, rate_limit: {name: org, key_by: "claim:org", quota: 5, per: day}, `
	)
	f(showing("org"), byOrg+service+"}", "issuers: must be written")
	f("respond: {usage: [org]}", byOrg+"auth_required: true, forward_auth: off}\n"+service, "forward_auth: must be written")
	f("respond: {usage: [org]}, "+service, byOrg+"auth_required: true}", valid)

	f(showing("calls"), "defaults: {rate_limit: "+calls+"}", charged)
	f(showing("calls")+", query: {a: b}", "  - {path: /usage, respond: {}, rate_limit: "+calls+"}", charged)
	f(showing("user-quota-day"), inPlan, charged)
	f(showing("user-quota-day")+", plans: off", inPlan, valid)
	f(showing("claim-quota-day")+", plans: off",
		`plans: {default: [{key_by: "claim:a", quota: 5, per: day}, {key_by: "claim:b", quota: 5, per: day}]}`,
		"give the quota a name")
}

func TestUsageRouteShouldHaveARate(t *testing.T) {
	t.Parallel()
	for limit, wantsWarning := range map[string]bool{
		"[]":                                   true,
		"{key_by: global, rps: 2}":             true,
		"{key_by: user, rps: 2, shadow: true}": true,
		"{key_by: user, rps: 2}":               false,
	} {
		c, err := Parse([]byte(usageFile(showing("calls")+", rate_limit: "+limit, "")), env())
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(c.Warnings()); strings.Contains(got, "respond.usage") != wantsWarning {
			t.Errorf("%s: got %s, want a warning: %v", limit, got, wantsWarning)
		}
	}
}

func TestUsageRouteShouldBeFree(t *testing.T) {
	t.Parallel()
	for keys, wantsWarning := range map[string]bool{"": true, ", plans: off": false} {
		c := testutil.Must(Parse([]byte(usageFile(showing("calls")+keys, "plans: {default: {quota: 5, per: day}}")), env()))
		if got := fmt.Sprint(c.Warnings()); strings.Contains(got, "is not free") != wantsWarning {
			t.Errorf("%q: got %s, want a warning: %v", keys, got, wantsWarning)
		}
	}
}

func TestShowingAnotherQuotaOpensAccess(t *testing.T) {
	t.Parallel()
	parse := func(names string) *Config {
		c, err := Parse([]byte(usageFile(showing(names)+", issuers: [own]", "")), env())
		if err != nil {
			t.Fatal(err)
		}
		return c
	}

	d := parse("calls").Diff(parse("calls, team"))
	if got := fmt.Sprint(d.OpensAccess); !strings.Contains(got, "respond.usage") {
		t.Errorf("got %s, want respond.usage", got)
	}
}
