package limits

import (
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A client could not tell two limits with one name apart. So the second one gets a number, unless it has a configured
// name. The limits of the plan count as the first ones. The caller has the plan pro, if the case defines it.
func TestLimitsInOneHeaderHaveDifferentNames(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name        string
		plans       string
		routeLimits string
		want        []string // name and size of each limit in RateLimit-Policy, for one request after the other
	}{
		{
			name:        "plan and route",
			plans:       `plans: {default: [{rps: 5}], pro: [{rps: 50}]}`,
			routeLimits: `[{key_by: user, rps: 100}]`,
			want:        []string{`"user-2";q=100, "user";q=50`},
		},
		{
			name:        "by_plan",
			plans:       `plans: {default: [{rps: 5}], pro: [{rps: 50}]}`,
			routeLimits: `[{key_by: user, rps: 100, by_plan: {pro: 200}}]`,
			want:        []string{`"user-2";q=200, "user";q=50`},
		},
		{
			name:        "configured name",
			plans:       `plans: {default: [{rps: 5}], pro: [{rps: 50}]}`,
			routeLimits: `[{name: user, key_by: user, rps: 100}]`,
			want:        []string{`"user";q=100, "user-2";q=50`},
		},
		{
			name:        "several headers",
			routeLimits: `[{key_by: "header:A", rps: 1}, {key_by: "header:B", rps: 2}, {key_by: "header:C", rps: 3}]`,
			want:        []string{`"header";q=1, "header-2";q=2, "header-3";q=3`},
		},
		{
			// The route's limit rejects the second request. The 429 shows only that limit, with the same number.
			name:        "the same in a 429",
			plans:       `plans: {default: [], pro: [{rate: 9, per: day}]}`,
			routeLimits: `[{key_by: user, rate: 1, per: day}]`,
			want:        []string{`"user-day-2";q=1, "user-day";q=9`, `"user-day-2";q=1`},
		},
		{
			// The plan's shadow limit is not shown, so it takes no name.
			name:        "a shadow limit changes nothing",
			plans:       `plans: {default: [{rps: 9, shadow: true}]}`,
			routeLimits: `[{key_by: user, rps: 1}]`,
			want:        []string{`"user";q=1`},
		},
	}
	nameAndSize := regexp.MustCompile(`"[^"]+";q=\d+`)
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, _ := nodetest.Start(t, test.plans+`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: `+test.routeLimits)

			for i, want := range test.want {
				policy := node.Get("/a", bearer(t, claims{"plan": "pro"})...).Header.Get("RateLimit-Policy")
				if got := strings.Join(nameAndSize.FindAllString(policy, -1), ", "); got != want {
					t.Errorf("request %d: got %s, want %s", i+1, got, want)
				}
			}
		})
	}
}
