package limits

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestBucketIsChargedOnceWithHighestCost(t *testing.T) {
	t.Parallel()
	handlers := middleware.Handlers{"next": func(c fiber.Ctx) error { return c.Next() }}
	const inPlanAndRoute = "plans: {default: [%s]}\nroutes: [{path: /a, rate_limit: %s"
	layouts := map[string]string{
		"variant":    "routes: [{path: /a, rate_limit: %s}, {path: /a, query: {X-Cost: '*'}, rate_limit: %s}]",
		"global":     "global_rate_limit: %s\nroutes: [{path: /a, rate_limit: %s}]",
		"plan":       inPlanAndRoute + "}]",
		"middleware": inPlanAndRoute + ", middleware: [next]}]", // the route's limit is checked before the plan's
	}
	f := func(limit, first, second, want string) {
		t.Helper()
		for name, layout := range layouts {
			t.Run(name+" "+limit+" "+first+" "+second, func(t *testing.T) {
				t.Parallel()
				shared := "{name: shared, key_by: ip, " + limit + ", "
				n := nodetest.StartWithMiddleware(t, "defaults: {upstream: '${UPSTREAM}', auth_required: true}\n"+
					fmt.Sprintf(layout, shared+first+"}", shared+second+"}"), handlers)
				ann := userOf(t, "ann", "")

				header := n.Get("/a?X-Cost=2", ann...).Header.Get("RateLimit")
				if strings.Count(header, "shared") != 1 {
					t.Errorf("got RateLimit: %s, want the limit once", header)
				}
				if got := statuses(n, "/a?X-Cost=2", 10, ann...); got != want {
					t.Errorf("got %s after the first request, want %s", got, want)
				}
			})
		}
	}
	const quota = "quota: 10, per: month"
	f(quota, "cost: 1", "cost: 1", "9×200 1×429")
	f(quota, "cost: 1", "cost: 5", "1×200 9×429")
	f(quota, "cost: 5", "cost: 1", "1×200 9×429")
	f(quota, "cost: 5, except: [127.0.0.1]", "cost: 2", "4×200 6×429")
	f(quota+", cost_from: 'header:X-Cost'", "cost: 2", "cost: 1", "4×200 6×429")
	f(quota+", cost_from: llm_tokens", "cost: 5", "cost: 1", "1×200 9×429")
	f("rate: 10, per: day", "cost: 5", "cost: 2", "1×200 9×429")
	f("concurrency: 1", "", "", "10×200")
}

func TestSharedLockoutCountsFailureOnce(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
global_rate_limit: &login {name: login, key_by: ip, rate: 4, per: day, cost_from: "status:401"}
routes: [{path: /a, upstream: "${UPSTREAM}", rate_limit: *login}]`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })

	for i, want := range []int{401, 401, 401, 401, 429} {
		if got := harness.Request(t, http.MethodPost, n.URL("/a"), "wrong").Status; got != want {
			t.Errorf("attempt %d: got %d, want %d", i+1, got, want)
		}
	}
}

func TestNumberFromAppliesWithoutPartOfKey(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: q, key_by: [user, "header:Mcp-Name"], quota: 10, per: month, number_from: "claim:n"}`)

	for number, want := range map[string]string{"2": "2×200 11×429", "12": "12×200 1×429"} {
		claims := map[string]any{"iss": "api-gateway", "sub": number, "n": number, "exp": time.Now().Add(time.Hour).Unix()}
		token := harness.SignToken(t, "HS256", harness.Secret, claims)
		if got := statuses(n, "/a", 13, "Authorization", "Bearer "+token); got != want {
			t.Fatalf("got %s for a claim of %s, want %s", got, number, want)
		}
		nodetest.WaitForLog(t, n, "the claim of the caller is "+number)
	}
}
