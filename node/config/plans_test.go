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
			checkErrorContains(t, text, err, want)
		})
	}
	withLimit := func(limit string) string { return twoPlans + routeWithLimit("key_by: user, "+limit) }
	withRule := func(rule string) string { return twoPlans + "plan_rules: [" + rule + "]" }

	// by_plan gives a limit another number for some plans, which here are default and pro. A rate can be at most
	// 100,000 a second, and a concurrency 10,000.
	f("undeclared plan in by_plan", withLimit("rps: 1, by_plan: {por: 5}"),
		`rate_limit.by_plan.por: must be one of the plans default, pro, got "por"; to declare a plan, write NAME: []`)
	f("by_plan without plans", routeWithLimit("rps: 1, by_plan: {pro: 5}"),
		"write plans: {default: [], NAME: []}")
	f("off as the number", withLimit("rps: 1, by_plan: {pro: off}"),
		`by_plan.pro: must be a whole number or unlimited, got "off"`)
	f("no number of its own", withLimit("per: minute, by_plan: {default: 1, pro: 2}"),
		"by_plan: needs rps, rate, quota or concurrency beside it")
	f("a negative number", withLimit("rps: 1, by_plan: {pro: -1}"),
		"by_plan.pro: must be between 0 and 100000, or unlimited, got -1")
	f("too large a number", withLimit("concurrency: 1, by_plan: {pro: 10001}"),
		"by_plan.pro: must be between 0 and 10000, or unlimited")
	f("an empty variable as the number", withLimit(`rps: 1, by_plan: {pro: "${NONE:-}"}`),
		"by_plan.pro: must be a whole number or unlimited, got nothing")
	f("a quota below the cost", withLimit("quota: 100, per: day, cost: 10, by_plan: {default: 9}"),
		"by_plan.default: must allow one request with the cost 10, got 9")
	f("a scaled burst below the cost", // a fifth of the rate, so a fifth of the burst of 10
		withLimit("rps: 100, burst: 10, cost: 5, by_plan: {default: 20}"),
		"got 20, which allows 2 at once")
	f("by_plan in a plan", "plans: {default: [{rps: 1, by_plan: {default: 2}}]}",
		"plans.default.by_plan: must not be used in a plan")
	f("by_plan in a lockout", withLimit(`rps: 1, cost_from: "status:401", by_plan: {pro: 5}`),
		"by_plan: must not be used with cost_from: status:401")
	f("by_plan in a global limit", twoPlans+"global_rate_limit: {rps: 1, by_plan: {pro: 5}}",
		"global_rate_limit.by_plan: must not be used with key_by: global")
	f("one name with different numbers", twoPlans+`routes:
  - {path: /a, respond: {}, auth_required: true, rate_limit: {name: q, rps: 1, by_plan: {pro: 5}}}
  - {path: /b, respond: {}, auth_required: true, rate_limit: {name: q, rps: 1, by_plan: {pro: 6}}}`,
		"only cost, except, if_json and split_by may differ")

	// plan_rules assign a plan to callers.
	f("undeclared plan in a rule", withRule("{plan: gold, addresses: 10.0.0.0/8}"),
		`plan_rules[0].plan: must be one of the plans default, pro, got "gold"`)
	f("a rule without a plan", withRule("{addresses: 10.0.0.0/8}"),
		"plan_rules[0].plan: must be one of the plans")
	f("a rule without a condition", withRule("{plan: pro}"),
		"plan_rules[0]: must have claims, issuers or addresses")
	f("a rule with empty conditions", withRule("{plan: pro, claims: {}, addresses: []}"),
		"plan_rules[0]: must have claims, issuers or addresses")
	f("addresses that a variable has emptied", withRule(`{plan: pro, claims: {a: b}, addresses: "${NONE:-}"}`),
		"plan_rules[0].addresses: must have an element")
	f("a claim that a variable has emptied", withRule(`{plan: pro, claims: {groups: "${NONE:-}"}}`),
		"plan_rules[0].claims.groups: must name a claim and one or more values")
	f("an invalid address", withRule("{plan: pro, addresses: office}"),
		"plan_rules[0].addresses[0]: must be an address or a CIDR")
	f("a condition on headers", withRule("{plan: pro, headers: {User-Agent: app}}"),
		"plan_rules[0].headers: unknown key")
	// With two issuers, a rule must say whose claims it trusts.
	f("claims of any issuer", twoIssuers+withRule("{plan: pro, claims: {groups: premium}}"),
		"plan_rules[0].issuers: must name the entries of jwt whose claims can select the plan")
	f("an unknown issuer", twoIssuers+withRule("{plan: pro, issuers: [stuff]}"),
		"plan_rules[0].issuers[0]: must be one of staff, partners")

	// A route can opt out of the plans.
	f("plans: off without plans", "routes: [{path: /a, respond: {}, plans: off}]",
		"routes[0].plans: has no effect without plans at the top level")
	f("a variant that escapes the plans", twoPlans+`routes:
  - {path: /a, upstream: "http://a", auth_required: true}
  - {path: /a, upstream: "http://a", headers: {X-Free: "1"}, plans: off}`,
		"routes[1].plans: must not switch off or change what routes[0] requires")
}

func TestRoutesInheritPlansOff(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, twoPlans+`defaults: {upstream: "http://a", plans: off}
routes:
  - {path: /free}
  - {path: /free, headers: {A: b}}
  - {path: /paid, plans: true}
  - {path: /paid, headers: {A: b}}`)

	// Each variant follows its base, even against the default.
	var got []bool
	for _, route := range cfg.Routes {
		got = append(got, route.Plans)
	}
	if want := []bool{false, false, true, true}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Each file also has a JWT secret, and the plans default and pro.
func TestWarningsAndNotesAboutPlans(t *testing.T) {
	t.Parallel()
	const (
		publicRoute = "routes: [{path: /a, respond: {}, rate_limit: {rps: 1, by_plan: {pro: 5}}}]\n"
		officeRule  = "plan_rules: [{plan: pro, addresses: 10.0.0.0/8}]\n"
	)

	// A warning or a note must contain want, and none may contain wantNot.
	tests := []struct{ name, text, want, wantNot string }{
		// Anonymous callers have no plan, unless a rule gives them one by their address.
		{name: "by_plan on a public route", text: publicRoute, want: "by_plan has no effect"},
		{
			name:    "by_plan on a public route with a rule by address",
			text:    publicRoute + officeRule,
			wantNot: "by_plan has no effect",
		},
		// The note advises trusted_proxies: behind an unlisted load balancer in that network, all clients would match.
		{name: "a private network", text: officeRule, want: "server.trusted_proxies"},
		{
			name:    "a private network behind a trusted proxy",
			text:    officeRule + "server: {trusted_proxies: [10.0.0.1]}",
			wantNot: "server.trusted_proxies",
		},
		{
			// The plan is known only after the middleware, so the limit is checked too late to protect it.
			name: "middleware behind by_plan",
			text: `
routes:
  - path: /a
    respond: {}
    middleware: [login]
    rate_limit: [{key_by: ip, rps: 1, by_plan: {pro: 5}}]`,
			want: "does not protect the middleware",
		},
		{
			// The second limit has no by_plan, so it is checked before the middleware.
			name: "middleware behind two limits",
			text: `
routes:
  - path: /a
    respond: {}
    middleware: [login]
    rate_limit:
      - {key_by: ip, rps: 1, by_plan: {pro: 5}}
      - {key_by: ip, rate: 600, per: minute}`,
			wantNot: "does not protect the middleware",
		},
		{
			name: "an API key with an undeclared plan",
			text: `api_keys: [{name: shop, hash: "sha256:` + strings.Repeat("ab", 32) + `", claims: {plan: por}}]`,
			want: `the API key shop has the plan "por"`,
		},
		{
			// A cost in bytes is known only afterwards, so parallel requests of the plan pro can overdraw the quota.
			name: "a budget with unlimited concurrency",
			text: `
routes:
  - path: /a
    upstream: "http://a"
    auth_required: true
    rate_limit:
      - {key_by: user, quota: 1000, per: day, cost_from: bytes}
      - {key_by: user, concurrency: 4, by_plan: {pro: unlimited}}`,
			want: "parallel requests",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			cfg := mustParse(t, oneIssuer+twoPlans+test.text)

			got := strings.Join(slices.Concat(cfg.Warnings(), cfg.Notes()), "\n")
			if !strings.Contains(got, test.want) {
				t.Errorf("got %q, want %q in it", got, test.want)
			}
			if test.wantNot != "" && strings.Contains(got, test.wantNot) {
				t.Errorf("got %q, want no %q in it", got, test.wantNot)
			}
		})
	}
}

// Any change of by_plan or plan_rules may give somebody more, so each is named. So is a route that leaves the plans.
func TestDiffNamesChangesOfPlansThatOpenAccess(t *testing.T) {
	t.Parallel()
	const premium = `plan_rules: [{plan: pro, claims: {groups: premium}}]`

	tests := []struct{ name, before, after, want string }{
		{
			name:   "a new number",
			before: `routes: [{path: /a, rate_limit: {rps: 1}}]`,
			after:  `routes: [{path: /a, rate_limit: {rps: 1, by_plan: {pro: unlimited}}}]`,
			want:   "routes[/a].rate_limit[0].by_plan.pro changes",
		},
		{
			name:   "another number",
			before: `routes: [{path: /a, rate_limit: {rps: 1, by_plan: {pro: 2}}}]`,
			after:  `routes: [{path: /a, rate_limit: {rps: 1, by_plan: {pro: 3}}}]`,
			want:   "routes[/a].rate_limit[0].by_plan.pro changes",
		},
		{name: "a new rule", before: `plan_rules: []`, after: premium, want: "plan_rules[0] is added"},
		{name: "a removed rule", before: premium, after: `plan_rules: []`, want: "plan_rules[0] is removed"},
		{
			name:   "another claim",
			before: premium,
			after:  `plan_rules: [{plan: pro, claims: {groups: all}}]`,
			want:   "plan_rules[0].claims.groups changes",
		},
		{
			name:   "a claim that becomes false",
			before: premium,
			after:  `plan_rules: [{plan: pro, claims: {groups: false}}]`,
			want:   "plan_rules[0].claims.groups changes",
		},
		{
			name:   "a removed condition",
			before: `plan_rules: [{plan: pro, claims: {groups: premium}, addresses: 10.0.0.0/8}]`,
			after:  premium,
			want:   "plan_rules[0].addresses changes",
		},
		{
			name:   "plans: off",
			before: `routes: [{path: /a}]`,
			after:  `routes: [{path: /a, plans: off}]`,
			want:   "GET /a loses plans (route /a)",
		},
		{
			name:   "a new route with plans: off",
			before: `routes: [{path: /*}]`,
			after:  `routes: [{path: /*}, {path: /a, plans: off}]`,
			want:   "GET /a loses plans (route /a)",
		},
		{name: "plans are turned on", before: `routes: [{path: /a, plans: off}]`, after: `routes: [{path: /a}]`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			diff := diffOf(t, twoPlans+test.before, twoPlans+test.after)

			if got := strings.Join(diff.OpensAccess, "; "); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// A user keeps the same counter after a change of plan, so both plans must count the same thing in the same window.
func TestQuotasThatPlansShareMustAgree(t *testing.T) {
	t.Parallel()
	f := func(inDefault, inPro, wantError string) {
		t.Helper()
		plans := `
plans:
  default: {quota: 5, per: day, ` + inDefault + `}
  pro: {quota: 8, per: day, ` + inPro + `}
`

		_, err := Parse([]byte(oneIssuer+plans+routeWithLimit("rps: 1")), env())
		checkErrorContains(t, plans, err, wantError)
	}

	f("", "time_zone: Asia/Tokyo", "plans.pro.time_zone: must be UTC as in plans.default")
	f("", "history_days: 30", "plans.pro.history_days: must be none as in plans.default")
	f("cost_from: bytes", "", "plans.pro.cost_from: must be bytes as in plans.default")
	f(`key_by: [user, "header:A"]`, `key_by: ["header:A", user]`, "plans.pro.key_by: must be user, header:A as in")

	// These differences do not affect the counter. Or the quotas do not share one, because they have different names or
	// count addresses.
	f("", "time_zone: UTC, cost: 2, strict: true, shadow: true", valid)
	f("name: calls", "name: traffic, cost_from: bytes", valid)
	f("key_by: ip", "key_by: ip, time_zone: Asia/Tokyo", valid)
}

// Tokens with the claim plan: pro stay in use after that plan is renamed. Their owners would drop to the default plan.
func TestDiffWarnsWhenThePlanOfAClaimIsGone(t *testing.T) {
	t.Parallel()
	parse := func(plans string) *Config {
		t.Helper()
		return mustParse(t, oneIssuer+plans+routeWithLimit("rps: 1"))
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
