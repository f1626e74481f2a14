package limits

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// A named limit can apply to one request twice, such as through the plan and through the route.
func TestBucketIsChargedOnceWithHighestCost(t *testing.T) {
	t.Parallel()
	// Each configuration uses the limit in two places.
	configs := map[string]string{
		// The second route is a variant of the first, and the requests get the limits of both.
		"variant": `
routes:
  - {path: /a, rate_limit: %s}
  - {path: /a, query: {X-Cost: "*"}, rate_limit: %s}`,
		"global": `
global_rate_limit: %s
routes: [{path: /a, rate_limit: %s}]`,
		"plan": `
plans: {default: [%s]}
routes: [{path: /a, rate_limit: %s}]`,
		// Here, the route's limit is checked before the plan's.
		"middleware": `
plans: {default: [%s]}
routes: [{path: /a, rate_limit: %s, middleware: [next]}]`,
	}
	handlers := middleware.Handlers{"next": func(c fiber.Ctx) error { return c.Next() }}

	tests := []struct {
		name          string
		first, second string
		wantAdmitted  int // of 11 requests: 10 divided by the highest cost
	}{
		{
			name:         "equal costs",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost: 1}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost: 1}`,
			wantAdmitted: 10,
		},
		{
			name:         "the second is higher",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost: 1}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost: 5}`,
			wantAdmitted: 2,
		},
		{
			name:         "the first is higher",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost: 5}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost: 1}`,
			wantAdmitted: 2,
		},
		{
			name:         "the higher one does not apply",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost: 5, except: [127.0.0.1]}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost: 2}`,
			wantAdmitted: 5,
		},
		{
			// The upstream reports 2, which is charged once.
			name:         "a reported cost",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost_from: "header:X-Cost", cost: 2}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost_from: "header:X-Cost", cost: 1}`,
			wantAdmitted: 5,
		},
		{
			// The response has no usage, so the higher configured cost stays.
			name:         "an unknown cost",
			first:        `{name: shared, key_by: ip, quota: 10, per: month, cost_from: llm_tokens, cost: 5}`,
			second:       `{name: shared, key_by: ip, quota: 10, per: month, cost_from: llm_tokens, cost: 1}`,
			wantAdmitted: 2,
		},
		{
			name:         "a rate",
			first:        `{name: shared, key_by: ip, rate: 10, per: day, cost: 5}`,
			second:       `{name: shared, key_by: ip, rate: 10, per: day, cost: 2}`,
			wantAdmitted: 2,
		},
		{
			// The requests follow each other. One that needed two permits would be rejected.
			name:         "one permit is enough",
			first:        `{name: shared, key_by: ip, concurrency: 1}`,
			second:       `{name: shared, key_by: ip, concurrency: 1}`,
			wantAdmitted: 11,
		},
	}
	for place, config := range configs {
		for _, test := range tests {
			t.Run(place+" "+test.name, func(t *testing.T) {
				t.Parallel()
				const defaults = `defaults: {upstream: "${UPSTREAM}", auth_required: true}`
				node := nodetest.StartWithMiddleware(t, defaults+fmt.Sprintf(config, test.first, test.second), handlers)
				ann := bearer(t, claims{"sub": "ann"})

				for request := 1; request <= 11; request++ {
					resp := node.Get("/a?X-Cost=2", ann...) // the upstream responds with X-Cost: 2

					want := 200
					if request > test.wantAdmitted {
						want = 429
					}
					resp.CheckStatus(t, fmt.Sprint("request ", request), want)
					if got := resp.Header.Get("RateLimit"); strings.Count(got, "shared") != 1 {
						t.Errorf("request %d: got RateLimit: %s, want the limit once", request, got)
					}
				}
			})
		}
	}
}

// The same limit of four failures is both the global one and the route's. If each counted a failure, the third attempt
// would be rejected.
func TestSharedLockoutCountsFailureOnce(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
global_rate_limit: &login {name: login, key_by: ip, rate: 4, per: day, cost_from: "status:401"}
routes: [{path: /a, upstream: "${UPSTREAM}", rate_limit: *login}]`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })

	for i, want := range []int{401, 401, 401, 401, 429} {
		if got := harness.Request(t, http.MethodPost, node.URL("/a"), "wrong").Status; got != want {
			t.Errorf("attempt %d: got %d, want %d", i+1, got, want)
		}
	}
}

// The requests lack the header Mcp-Name. The user's claim must still set their quota, be it lower or higher than 10.
func TestNumberFromAppliesWithoutPartOfKey(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: q, key_by: [user, "header:Mcp-Name"], quota: 10, per: month, number_from: "claim:n"}`)

	for number, want := range map[string]string{"2": "2×200 11×429", "12": "12×200 1×429"} {
		expectStatuses(t, node, "/a", 13, want, bearer(t, claims{"sub": "user" + number, "n": number})...)
		nodetest.WaitForLog(t, node, "the claim of the caller is "+number)
	}
}
