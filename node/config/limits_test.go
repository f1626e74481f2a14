package config

import (
	"strings"
	"testing"
)

// Limits with the same name share their buckets, so they must agree on how those work.
func TestSharedNameNeedsEqualSettings(t *testing.T) {
	t.Parallel()
	f := func(common, onlyInSecond, wantErr string) {
		t.Helper()
		text := `
jwt: {secret: a-secret-of-more-than-thirty-two-bytes}
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: /a, rate_limit: {name: q, ` + common + `}}
  - {path: /b, rate_limit: {name: q, ` + common + `, ` + onlyInSecond + `}}`

		_, err := Parse([]byte(text), env())
		checkErrorContains(t, text, err, wantErr)
	}

	const refused = "only cost, except, if_json and split_by may differ"
	f("rps: 10", "cost: 5, except: [10.0.0.0/8]", valid)
	f("rps: 10", "number_from: 'claim:n'", refused)
	f("rps: 10, cost_from: 'status:401'", "block_s: 60", refused)
}

// The real cost is known only from the response, so parallel requests can overdraw a budget. The warning goes away if
// an enforced concurrency limit applies to every caller who has the budget.
func TestBudgetWithoutConcurrencyLimitIsWarning(t *testing.T) {
	t.Parallel()
	const head = `jwt: {secret: a-secret-of-more-than-thirty-two-bytes}
defaults: {upstream: "http://a", auth_required: true}
x-budget: &budget {name: tokens, key_by: user, quota: 100000, per: month, cost: 1000, cost_from: llm_tokens}
x-permits: &permits {key_by: user, concurrency: 4}
`

	tests := []struct {
		plans, routes string
		wantWarningAt string // empty: no warning
	}{
		{routes: "{path: /a, rate_limit: *budget}", wantWarningAt: "routes[0].rate_limit"},
		{routes: "{path: /a, rate_limit: [*budget, *permits]}"},
		{
			routes:        "{path: /a, rate_limit: [*budget, {concurrency: 4, shadow: true}]}",
			wantWarningAt: "routes[0].rate_limit[0]",
		},
		// A variant also has the limits of its base, and a limit of failed logins is no budget.
		{routes: "{path: /a, rate_limit: *permits}, {path: /a, headers: {A: b}, rate_limit: *budget}"},
		{routes: "{path: /a, rate_limit: {rps: 1, cost_from: 'status:401'}}"},

		// Either limit can come from a plan.
		{plans: "plans: {default: [*permits]}", routes: "{path: /a, rate_limit: *budget}"},
		{
			// The plan pro has no concurrency limit.
			plans:         "plans: {default: [*permits], pro: []}",
			routes:        "{path: /a, rate_limit: *budget}",
			wantWarningAt: "routes[0].rate_limit",
		},
		{plans: "plans: {default: [*budget]}", routes: "{path: /a}, {path: /b}", wantWarningAt: "plans.default"},
		{
			plans: "plans: {default: [*budget]}",
			// /b is public, so its callers have no plan and no budget.
			routes: "{path: /a, rate_limit: *permits}, {path: /b, auth_required: false}",
		},
	}
	for _, test := range tests {
		cfg := mustParse(t, head+test.plans+"\nroutes: ["+test.routes+"]")

		var paths []string
		for _, warning := range cfg.Warnings() {
			if path, _, found := strings.Cut(warning, ": parallel requests"); found {
				paths = append(paths, path)
			}
		}
		if got := strings.Join(paths, " "); got != test.wantWarningAt {
			t.Errorf("%s %s: got warnings for %q, want %q", test.plans, test.routes, got, test.wantWarningAt)
		}
	}
}

// The cost bounds the estimate for a response without usage. With a default of 1, such responses would be almost free.
func TestDefaultCostWithLLMTokens(t *testing.T) {
	t.Parallel()
	tests := map[string]int{
		`quota: 100000, per: month`:          1000,
		`quota: unlimited, per: month`:       1000,
		`rate: 20000, per: minute`:           200,
		`quota: 50, per: day`:                1,
		`quota: 100000, per: month, cost: 7`: 7,
	}
	for keys, want := range tests {
		cfg := mustParse(t, routeWith(`rate_limit: {cost_from: llm_tokens, `+keys+`}`))

		if got := cfg.Routes[0].RateLimits[0].Tokens(); got != want {
			t.Errorf("%s: got the cost %d, want %d", keys, got, want)
		}
	}
}
