package limits

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// expectOwnUsage compares the plan, and the name, usage, limit and remainder of each quota.
func expectOwnUsage(t *testing.T, resp harness.Response, want string) {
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

	got := usage.Plan
	for _, q := range usage.Quotas {
		got += fmt.Sprintf("; %s %s %s %s", q.Name, q.Used, q.Limit, q.Remaining)
		if !q.ResetsAt.After(time.Now()) {
			t.Errorf("%s resets at %v, want the future", q.Name, q.ResetsAt)
		}
	}
	if resp.Status != http.StatusOK || got != want {
		t.Errorf("got %d %q, want %q", resp.Status, got, want)
	}
	if got := fmt.Sprint(resp.Header.Values("Cache-Control")); got != "[no-store]" {
		t.Errorf("got Cache-Control %s, want no-store", got)
	}
}

func TestCallersSeeOnlyTheirOwnUsage(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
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
	f := func(name string, c claims, requests int, want string) {
		t.Run(name, func(t *testing.T) {
			statuses(n, "/api", requests, bearer(t, c)...)
			expectOwnUsage(t, n.Get("/usage", bearer(t, c)...), want)

			asAnother := append(bearer(t, c), "X-User-ID", "ann", "Org", "acme")
			expectOwnUsage(t, n.Get("/usage?key=ann&user=ann&org=acme", asAnother...), want)
		})
	}

	f("used up", claims{"sub": "ann", "org": "acme"}, 5, "default; calls 3 3 0; team 3 100 97")
	f("an idle colleague", claims{"sub": "bob", "org": "acme"}, 0, "default; calls 0 3 3; team 3 100 97")
	f("without the claim", claims{"sub": "cid"}, 2, "default; calls 2 3 1")
	f("a claim like an address", claims{"sub": "eve", "org": "127.0.0.1"}, 0, "default; calls 0 3 3; team 0 100 100")
	f("a number in the token", claims{"sub": "ann", "calls": 50}, 0, "default; calls 3 50 47")
	f("an upgrade", claims{"sub": "ann", "plan": "pro"}, 2, "pro; calls 5 null null; user-quota-day 2 20 18")
	f("a downgrade", claims{"sub": "ann"}, 0, "default; calls 5 3 0")
	f("a shadow quota", claims{"sub": "dan", "plan": "soft"}, 2, "soft; calls 2 3 1; user-quota-day 2 1 0")

	n.Get("/usage").CheckProblem(t, 401, "token-missing")
}

func TestOwnUsageBehindAnAuthorizationService(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Cookie") == "session=1" {
			w.Header().Set("X-User", "ann")
		}
	})
	n, _ := nodetest.Start(t, `
forward_auth: {url: "`+service+`", upstream_headers: [X-User], user_header: X-User}
routes:
  - {path: /usage, respond: {usage: [calls]}}
  - {path: /api, upstream: "${UPSTREAM}", rate_limit: {name: calls, key_by: user, quota: 3, per: month}}
`)
	n.Get("/api")
	n.Get("/api", "Cookie", "session=1")

	expectOwnUsage(t, n.Get("/usage", "Cookie", "session=1"), "; calls 1 3 2")
	n.Get("/usage", "X-User", "ann").CheckProblem(t, 403, "forbidden")
}
