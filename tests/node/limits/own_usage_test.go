package limits

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// expectOwnUsage checks that the response of a usage route is a 200 with no-store, and has this plan and these quotas.
// Each quota is described as "calls: 1 of 3, 2 left", and must reset in the future.
func expectOwnUsage(t *testing.T, resp harness.Response, wantPlan string, wantQuotas ...string) {
	t.Helper()
	var usage struct {
		Plan   string
		Quotas []struct {
			Name                   string
			Used, Limit, Remaining json.RawMessage
			ResetsAt               time.Time `json:"resets_at"`
		}
	}
	resp.JSON(t, &usage)

	var quotas []string
	for _, q := range usage.Quotas {
		quotas = append(quotas, fmt.Sprintf("%s: %s of %s, %s left", q.Name, q.Used, q.Limit, q.Remaining))
		if !q.ResetsAt.After(time.Now()) {
			t.Errorf("%s resets at %v, want the future", q.Name, q.ResetsAt)
		}
	}
	if usage.Plan != wantPlan || !slices.Equal(quotas, wantQuotas) {
		t.Errorf("got the plan %q with %q, want %q with %q", usage.Plan, quotas, wantPlan, wantQuotas)
	}
	resp.CheckStatus(t, "the usage", http.StatusOK)
	nodetest.CheckHeaders(t, "the usage", resp.Header, map[string]string{"Cache-Control": "no-store"})
}

// The route /usage lists the quotas to show; user-quota-day is the name that the quota of a plan gets by default. The
// unnamed quota of /api is never shown. The public Cache-Control of the defaults must not apply to a usage.
func TestCallersSeeOnlyTheirOwnUsage(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {auth_required: true, response_headers: {set: {Cache-Control: "public, max-age=60"}}}
plans:
  default: []
  pro: {key_by: user, quota: 20, per: day}
  soft: {key_by: user, quota: 1, per: day, shadow: true}
routes:
  - {path: /usage, plans: off, respond: {usage: [calls, team, user-quota-day]}}
  - path: /api
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: calls, key_by: user, quota: 3, per: month, by_plan: {pro: unlimited}, number_from: "claim:calls"}
      - {name: team, key_by: "claim:org", quota: 100, per: month}
      - {key_by: user, quota: 1000, per: day}
`)

	// The steps build on each other.
	steps := []struct {
		name       string
		caller     claims
		requests   int // to /api, before the caller asks
		wantPlan   string
		wantQuotas []string
	}{
		{
			name:       "used up",
			caller:     claims{"sub": "ann", "org": "acme"},
			requests:   5, // the last two are rejected
			wantPlan:   "default",
			wantQuotas: []string{"calls: 3 of 3, 0 left", "team: 3 of 100, 97 left"},
		},
		{
			name:       "an idle colleague",
			caller:     claims{"sub": "bob", "org": "acme"},
			wantPlan:   "default",
			wantQuotas: []string{"calls: 0 of 3, 3 left", "team: 3 of 100, 97 left"},
		},
		{
			// The quota team counts cid by address. Others may share that, so it is not shown.
			name:       "without the claim org",
			caller:     claims{"sub": "cid"},
			requests:   2,
			wantPlan:   "default",
			wantQuotas: []string{"calls: 2 of 3, 1 left"},
		},
		{
			name:       "a claim like the address by which cid was counted",
			caller:     claims{"sub": "eve", "org": "127.0.0.1"},
			wantPlan:   "default",
			wantQuotas: []string{"calls: 0 of 3, 3 left", "team: 0 of 100, 100 left"},
		},
		{
			name:       "a number in the token",
			caller:     claims{"sub": "ann", "calls": 50},
			wantPlan:   "default",
			wantQuotas: []string{"calls: 3 of 50, 47 left"},
		},
		{
			// Ann's 3 earlier calls still count, but not for the quota of her new plan. null stands for unlimited.
			name:       "an upgrade to unlimited",
			caller:     claims{"sub": "ann", "plan": "pro"},
			requests:   2,
			wantPlan:   "pro",
			wantQuotas: []string{"calls: 5 of null, null left", "user-quota-day: 2 of 20, 18 left"},
		},
		{
			name:       "a downgrade",
			caller:     claims{"sub": "ann"},
			wantPlan:   "default",
			wantQuotas: []string{"calls: 5 of 3, 0 left"},
		},
		{
			// The plan's quota of 1 rejects nothing, so both requests count.
			name:       "a shadow quota",
			caller:     claims{"sub": "dan", "plan": "soft"},
			requests:   2,
			wantPlan:   "soft",
			wantQuotas: []string{"calls: 2 of 3, 1 left", "user-quota-day: 2 of 1, 0 left"},
		},
	}
	for _, step := range steps {
		t.Run(step.name, func(t *testing.T) {
			caller := bearer(t, step.caller)
			statuses(node.For(t), "/api", step.requests, caller...)

			expectOwnUsage(t, node.For(t).Get("/usage", caller...), step.wantPlan, step.wantQuotas...)

			// Naming ann in the query and the headers still gives the caller's own usage.
			asAnn := slices.Concat(caller, []string{"X-User-ID", "ann", "Org", "acme"})
			resp := node.For(t).Get("/usage?key=ann&user=ann&org=acme", asAnn...)
			expectOwnUsage(t, resp, step.wantPlan, step.wantQuotas...)
		})
	}

	node.Get("/usage").CheckProblem(t, 401, "token-missing")
}

func TestOwnUsageBehindAnAuthorizationService(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") == "session=1" {
			w.Header().Set("X-User", "ann")
		}
	})
	node, _ := nodetest.Start(t, `
forward_auth: {url: "`+service+`", upstream_headers: [X-User], user_header: X-User}
routes:
  - {path: /usage, respond: {usage: [calls]}}
  - {path: /api, upstream: "${UPSTREAM}", rate_limit: {name: calls, key_by: user, quota: 3, per: month}}
`)
	node.Get("/api")
	node.Get("/api", "Cookie", "session=1")

	// Only the request with the session is ann's, and only the service can name her.
	const noPlan = ""
	expectOwnUsage(t, node.Get("/usage", "Cookie", "session=1"), noPlan, "calls: 1 of 3, 2 left")
	node.Get("/usage", "X-User", "ann").CheckProblem(t, 403, "forbidden") // the service names nobody
}
