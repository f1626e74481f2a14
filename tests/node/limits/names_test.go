package limits

import (
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestLimitsInOneHeaderHaveDifferentNames(t *testing.T) {
	t.Parallel()
	f := func(name, shared, ofRoute string, wantPolicies ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			n, _ := nodetest.Start(t, shared+`
jwt: {secret: "`+harness.Secret+`"}
routes:
  - {path: /a, upstream: "${UPSTREAM}", auth_required: true, rate_limit: [`+ofRoute+`]}
`)
			nameAndSize := regexp.MustCompile(`"[^"]+";q=\d+`)
			for _, want := range wantPolicies {
				policy := n.Get("/a", userOf(t, "ann", "pro")...).Header.Get("RateLimit-Policy")
				if got := strings.Join(nameAndSize.FindAllString(policy, -1), ", "); got != want {
					t.Errorf("got %s, want %s", got, want)
				}
			}
		})
	}

	const plans = "plans: {default: [{rps: 5}], pro: [{rps: 50}]}"
	f("plan and route", plans, "{key_by: user, rps: 100}",
		`"user-2";q=100, "user";q=50`)
	f("by_plan", plans, "{key_by: user, rps: 100, by_plan: {pro: 200}}",
		`"user-2";q=200, "user";q=50`)
	f("configured name", plans, "{name: user, key_by: user, rps: 100}",
		`"user";q=100, "user-2";q=50`)
	f("several headers", "",
		`{key_by: "header:A", rps: 1}, {key_by: "header:B", rps: 2}, {key_by: "header:C", rps: 3}`,
		`"header";q=1, "header-2";q=2, "header-3";q=3`)
	f("the same in a 429", "plans: {default: [], pro: [{rate: 9, per: day}]}", "{key_by: user, rate: 1, per: day}",
		`"user-day-2";q=1, "user-day";q=9`, `"user-day-2";q=1`)
	f("a shadow limit changes nothing", "plans: {default: [{rps: 9, shadow: true}]}", "{key_by: user, rps: 1}",
		`"user";q=1`)
}
