package config

import (
	"slices"
	"strings"
	"testing"
)

const (
	oneIssuer  = "jwt: {secret: a-secret-of-more-than-thirty-two-bytes}\n"
	twoIssuers = `jwt:
  - {name: staff, issuer: a, user_prefix: "", secret: a-secret-of-more-than-thirty-two-bytes}
  - {name: partners, issuer: b, user_prefix: "p:", secret: another-secret-of-more-than-thirty-two-bytes}
`
	twoPlans = "plans: {default: [], pro: []}\n"
)

// routeWithLimit returns a routes section with one limit.
func routeWithLimit(limit string) string {
	return `routes: [{path: /a, upstream: "http://a", auth_required: true, rate_limit: {` + limit + "}}]\n"
}

func TestMistakesInPlans(t *testing.T) {
	t.Parallel()

	f := func(name, text, want string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if !strings.Contains(text, "jwt:") {
				text = oneIssuer + text
			}

			_, err := Parse([]byte(text), env())
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		})
	}
	byPlan := func(limit string) string { return twoPlans + routeWithLimit("key_by: user, "+limit) }
	rule := func(rule string) string { return twoPlans + "plan_rules: [" + rule + "]" }

	f("undeclared plan in by_plan", byPlan("rps: 1, by_plan: {por: 5}"),
		`rate_limit.by_plan.por: must be one of the plans default, pro, got "por"; to declare a plan, write NAME: []`)
	f("by_plan without plans", routeWithLimit("rps: 1, by_plan: {pro: 5}"),
		"write plans: {default: [], NAME: []}")
	f("zero", byPlan("rps: 1, by_plan: {pro: 0}"),
		"by_plan.pro: must be above 0, got 0; to keep callers out, require a claim on the route")
	f("off as the number", byPlan("rps: 1, by_plan: {pro: off}"),
		`by_plan.pro: must be a whole number or unlimited, got "off"`)
	f("no number of its own", byPlan("per: minute, by_plan: {default: 1, pro: 2}"),
		"by_plan: needs rps, rate, quota or concurrency beside it")
	f("a negative number", byPlan("rps: 1, by_plan: {pro: -1}"),
		"by_plan.pro: must be between 1 and 100000, or unlimited, got -1")
	f("too large a number", byPlan("concurrency: 1, by_plan: {pro: 10001}"),
		"by_plan.pro: must be between 1 and 10000, or unlimited")
	f("an empty variable as the number", byPlan(`rps: 1, by_plan: {pro: "${NONE:-}"}`),
		"by_plan.pro: must be between 1")
	f("a quota below the cost", byPlan("quota: 100, per: day, cost: 10, by_plan: {default: 9}"),
		"by_plan.default: must allow one request with the cost 10, got 9")
	f("a scaled burst below the cost", byPlan("rps: 100, burst: 10, cost: 5, by_plan: {default: 20}"),
		"got 20, which allows 2 at once")
	f("by_plan in a plan", "plans: {default: [{rps: 1, by_plan: {default: 2}}]}",
		"plans.default.by_plan: must not be used in a plan")
	f("by_plan in a lockout", byPlan(`rps: 1, cost_from: "status:401", by_plan: {pro: 5}`),
		"by_plan: must not be used with cost_from: status:401")
	f("by_plan in a global limit", twoPlans+"global_rate_limit: {rps: 1, by_plan: {pro: 5}}",
		"global_rate_limit.by_plan: must not be used with key_by: global")
	f("one name with different numbers", twoPlans+`routes:
  - {path: /a, respond: {}, auth_required: true, rate_limit: {name: q, rps: 1, by_plan: {pro: 5}}}
  - {path: /b, respond: {}, auth_required: true, rate_limit: {name: q, rps: 1, by_plan: {pro: 6}}}`,
		"only cost and except may differ")

	f("undeclared plan in a rule", rule("{plan: gold, addresses: 10.0.0.0/8}"),
		`plan_rules[0].plan: must be one of the plans default, pro, got "gold"`)
	f("a rule without a plan", rule("{addresses: 10.0.0.0/8}"),
		"plan_rules[0].plan: must be one of the plans")
	f("a rule without a condition", rule("{plan: pro}"),
		"plan_rules[0]: must have claims, issuers or addresses")
	f("a rule with empty conditions", rule("{plan: pro, claims: {}, addresses: []}"),
		"plan_rules[0]: must have claims, issuers or addresses")
	f("addresses that a variable has emptied", rule(`{plan: pro, claims: {a: b}, addresses: "${NONE:-}"}`),
		"plan_rules[0].addresses: must have an element")
	f("a claim that a variable has emptied", rule(`{plan: pro, claims: {groups: "${NONE:-}"}}`),
		"plan_rules[0].claims.groups: must name a claim and one or more values")
	f("an invalid address", rule("{plan: pro, addresses: office}"),
		"plan_rules[0].addresses[0]: must be an address or a CIDR")
	f("a condition on headers", rule("{plan: pro, headers: {User-Agent: app}}"),
		"plan_rules[0].headers: unknown key")
	f("claims of any issuer", twoIssuers+rule("{plan: pro, claims: {groups: premium}}"),
		"plan_rules[0].issuers: must name the entries of jwt whose claims can select the plan")
	f("an unknown issuer", twoIssuers+rule("{plan: pro, issuers: [stuff]}"),
		"plan_rules[0].issuers[0]: must be one of staff, partners")

	f("plans: off without plans", "routes: [{path: /a, respond: {}, plans: off}]",
		"routes[0].plans: has no effect without plans at the top level")
	f("a variant that escapes the plans", twoPlans+`routes:
  - {path: /a, upstream: "http://a", auth_required: true}
  - {path: /a, upstream: "http://a", headers: {X-Free: "1"}, plans: off}`,
		"routes[1].plans: must not switch off or change what routes[0] requires")
}

func TestRoutesInheritPlansOff(t *testing.T) {
	t.Parallel()
	c, err := Parse([]byte(twoPlans+`defaults: {upstream: "http://a", plans: off}
routes:
  - {path: /free}
  - {path: /free, headers: {A: b}}
  - {path: /paid, plans: true}
  - {path: /paid, headers: {A: b}}`), env())
	if err != nil {
		t.Fatal(err)
	}

	var got []bool
	for _, r := range c.Routes {
		got = append(got, r.Plans)
	}
	if want := []bool{false, false, true, true}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestWarningsAndNotesAboutPlans(t *testing.T) {
	t.Parallel()

	f := func(name, text, part string, want bool) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, err := Parse([]byte(oneIssuer+twoPlans+text), env())
			if err != nil {
				t.Fatal(err)
			}

			all := strings.Join(slices.Concat(c.Warnings(), c.Notes()), "\n")
			if strings.Contains(all, part) != want {
				t.Errorf("has %q: got %t, want %t:\n%s", part, !want, want, all)
			}
		})
	}
	const (
		publicRoute = "routes: [{path: /a, respond: {}, rate_limit: {rps: 1, by_plan: {pro: 5}}}]\n"
		officeRule  = "plan_rules: [{plan: pro, addresses: 10.0.0.0/8}]\n"
		noEffect    = "by_plan has no effect"
	)

	f("by_plan on a public route", publicRoute, noEffect, true)
	f("by_plan on a public route with a rule by address", publicRoute+officeRule, noEffect, false)

	f("a private network", officeRule, "server.trusted_proxies", true)
	f("a private network behind a trusted proxy", officeRule+"server: {trusted_proxies: [10.0.0.1]}",
		"server.trusted_proxies", false)

	withMiddleware := func(limits string) string {
		return "routes: [{path: /a, respond: {}, middleware: [login], rate_limit: [" + limits + "]}]"
	}
	const byAddress = "{key_by: ip, rps: 1, by_plan: {pro: 5}}"
	f("middleware behind by_plan", withMiddleware(byAddress), "does not protect the middleware", true)
	f("middleware behind two limits", withMiddleware(byAddress+", {key_by: ip, rate: 600, per: minute}"),
		"does not protect the middleware", false)

	f("an API key with an undeclared plan",
		`api_keys: [{name: shop, hash: "sha256:`+strings.Repeat("ab", 32)+`", claims: {plan: por}}]`,
		`the API key shop has the plan "por"`, true)

	f("a budget with unlimited concurrency", `routes:
  - path: /a
    upstream: "http://a"
    auth_required: true
    rate_limit:
      - {key_by: user, quota: 1000, per: day, cost_from: bytes}
      - {key_by: user, concurrency: 4, by_plan: {pro: unlimited}}`, "parallel requests", true)
}

func TestDiffOfPlans(t *testing.T) {
	t.Parallel()

	f := func(name, before, after, want string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			diff := diffOf(t, before+"\n"+twoPlans, after+"\n"+twoPlans)
			if got := strings.Join(diff.OpensAccess, "; "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
	limit := func(more string) string { return "[{path: /a, rate_limit: {rps: 1" + more + "}}]" }
	rules := func(list string) string { return "[]\nplan_rules: [" + list + "]" }
	const premium = "{plan: pro, claims: {groups: premium}}"

	f("a new number", limit(""), limit(", by_plan: {pro: unlimited}"), "routes[/a].rate_limit[0].by_plan.pro changes")
	f("another number", limit(", by_plan: {pro: 2}"), limit(", by_plan: {pro: 3}"),
		"routes[/a].rate_limit[0].by_plan.pro changes")
	f("a new rule", rules(""), rules(premium), "plan_rules[0] is added")
	f("a removed rule", rules(premium), rules(""), "plan_rules[0] is removed")
	f("another claim", rules(premium), rules("{plan: pro, claims: {groups: all}}"), "plan_rules[0].claims.groups changes")
	f("a claim that becomes false", rules(premium), rules("{plan: pro, claims: {groups: false}}"),
		"plan_rules[0].claims.groups changes")
	f("a removed condition", rules("{plan: pro, claims: {groups: premium}, addresses: 10.0.0.0/8}"), rules(premium),
		"plan_rules[0].addresses changes")
	f("plans: off", "[{path: /a}]", "[{path: /a, plans: off}]", "GET /a loses plans (route /a)")
	f("a new route with plans: off", "[{path: /*}]", "[{path: /*}, {path: /a, plans: off}]", "GET /a loses plans (route /a)")
	f("plans are turned on", "[{path: /a, plans: off}]", "[{path: /a}]", "")
}

func TestQuotasThatPlansShareMustAgree(t *testing.T) {
	t.Parallel()
	f := func(inDefault, inPro, wantError string) {
		t.Helper()
		plans := "plans: {default: {quota: 5, per: day, " + inDefault + "}, pro: {quota: 8, per: day, " + inPro + "}}\n"

		_, err := Parse([]byte(oneIssuer+plans+routeWithLimit("rps: 1")), env())
		if (err == nil) != (wantError == "") || (err != nil && !strings.Contains(err.Error(), wantError)) {
			t.Errorf("%sgot the error %v, want %q", plans, err, wantError)
		}
	}

	f("", "time_zone: Asia/Tokyo", "plans.pro.time_zone: must be UTC as in plans.default")
	f("cost_from: bytes", "", "plans.pro.cost_from: must be bytes as in plans.default")
	f(`key_by: [user, "header:A"]`, `key_by: ["header:A", user]`, "plans.pro.key_by: must be user, header:A as in")

	f("", "time_zone: UTC, cost: 2, strict: true, shadow: true", "")
	f("name: calls", "name: traffic, cost_from: bytes", "")
	f("key_by: ip", "key_by: ip, time_zone: Asia/Tokyo", "")
}

func TestDiffWarnsWhenThePlanOfAClaimIsGone(t *testing.T) {
	t.Parallel()
	parse := func(plans string) *Config {
		t.Helper()
		c, err := Parse([]byte(oneIssuer+plans+routeWithLimit("rps: 1")), env())
		if err != nil {
			t.Fatal(err)
		}
		return c
	}

	const renamed = "plans: {default: [], business: []}\n"
	mapped := parse(renamed + "plan_rules: [{plan: business, claims: {plan: pro}}]\n")

	if got := parse(twoPlans).Diff(mapped).AffectsCustomers; len(got) != 0 {
		t.Errorf("got %q although a rule maps the old name, want nothing", got)
	}
	if got := mapped.Diff(parse(renamed)).AffectsCustomers; len(got) != 1 || !strings.Contains(got[0], "plan pro") {
		t.Errorf("got %q after that rule was removed, want a warning about pro", got)
	}
}
