package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestSharedNameAllowsOnlyCostAndExceptToDiffer(t *testing.T) {
	t.Parallel()
	f := func(common, extra string, wantValid bool) {
		t.Helper()
		text := fmt.Sprintf(`jwt: {secret: a-secret-of-more-than-thirty-two-bytes}
defaults: {upstream: "http://a", auth_required: true}
routes:
  - {path: /a, rate_limit: {name: q, %s}}
  - {path: /b, rate_limit: {name: q, %[1]s, %s}}`, common, extra)

		_, err := Parse([]byte(text), env())
		isRefused := err != nil && strings.Contains(err.Error(), "only cost and except may differ")
		if (err == nil) != wantValid || isRefused == wantValid {
			t.Errorf("%s: got the error %v", extra, err)
		}
	}
	f("rps: 10", "cost: 5, except: [10.0.0.0/8]", true)
	f("rps: 10", "number_from: 'claim:n'", false)
	f("rps: 10, cost_from: 'status:401'", "block_s: 60", false)
}

func TestBudgetWithoutConcurrencyLimitIsWarning(t *testing.T) {
	t.Parallel()
	const head = `jwt: {secret: a-secret-of-more-than-thirty-two-bytes}
defaults: {upstream: "http://a", auth_required: true}
x-budget: &budget {name: tokens, key_by: user, quota: 100000, per: month, cost: 1000, cost_from: llm_tokens}
x-permits: &permits {key_by: user, concurrency: 4}
`
	f := func(plans, routes, want string) {
		t.Helper()
		c, err := Parse([]byte(head+plans+"\nroutes: ["+routes+"]"), env())
		if err != nil {
			t.Fatal(err)
		}

		var paths []string
		for _, warning := range c.Warnings() {
			if path, _, found := strings.Cut(warning, ": parallel requests"); found {
				paths = append(paths, path)
			}
		}
		if got := strings.Join(paths, " "); got != want {
			t.Errorf("%s %s: got warnings for %q, want %q", plans, routes, got, want)
		}
	}
	const route = "{path: /a, rate_limit: *budget}"

	f("", route, "routes[0].rate_limit")
	f("", "{path: /a, rate_limit: [*budget, *permits]}", "")
	f("", "{path: /a, rate_limit: [*budget, {concurrency: 4, shadow: true}]}", "routes[0].rate_limit[0]")
	f("", "{path: /a, rate_limit: *permits}, {path: /a, headers: {A: b}, rate_limit: *budget}", "")
	f("", "{path: /a, rate_limit: {rps: 1, cost_from: 'status:401'}}", "")
	f("plans: {default: [*permits]}", route, "")
	f("plans: {default: [*permits], pro: []}", route, "routes[0].rate_limit")
	f("plans: {default: [*budget]}", "{path: /a}, {path: /b}", "plans.default")
	f("plans: {default: [*budget]}", "{path: /a, rate_limit: *permits}, {path: /b, auth_required: false}", "")
}
