package limits

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startBeforeMidnight starts a node with an admin token, whose clock stands at 23:00 UTC.
func startBeforeMidnight(t *testing.T, sections string) *harness.Node {
	t.Helper()
	config := harness.Config{
		Token:    "an-admin-token-of-the-tests",
		Upstream: harness.StartUpstream(t).URL,
		Server:   "drain_delay_ms: 0",
		Sections: sections,
	}
	now := time.Now().Truncate(24 * time.Hour).Add(-time.Hour)

	node := harness.StartWithClock(t, config.YAML(), func() time.Time { return now })
	node.Token = config.Token
	return node
}

// startWithZeroPlan starts a node whose route /api has the limit calls with these keys. The plan free has 0 in it, and
// the claim n sets its number.
func startWithZeroPlan(t *testing.T, keys string) *harness.Node {
	t.Helper()
	return startBeforeMidnight(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
plans: {default: [], free: []}
routes:
  - {path: /api, rate_limit: {name: calls, key_by: user, by_plan: {free: 0}, number_from: "claim:n", `+keys+`}}
`)
}

// expectJSON checks that a response has each of these parts, ignoring the white space in the response.
func expectJSON(t *testing.T, resp harness.Response, parts ...string) {
	t.Helper()
	compact := strings.Join(strings.Fields(resp.Body), "")
	for _, part := range parts {
		if !strings.Contains(compact, part) {
			t.Errorf("got %d %s, want %s in it", resp.Status, compact, part)
		}
	}
}

func TestZeroAdmitsNothing(t *testing.T) {
	t.Parallel()
	tests := []struct {
		keys       string
		wantCode   string
		wantPolicy string
		wantRetry  string
	}{
		{keys: `rps: 5, burst: 9`, wantCode: "rate-limited", wantPolicy: `"calls";q=0;w=1`, wantRetry: "60"},
		{
			keys:       `rate: 5, per: hour, wait_ms: 600000, cost: 2, cost_from: bytes`,
			wantCode:   "rate-limited",
			wantPolicy: `"calls";q=0;w=3600;qu="content-bytes"`,
			wantRetry:  "3600",
		},
		{
			keys:       `quota: 50, per: day, time_zone: UTC`,
			wantCode:   "quota-exceeded",
			wantPolicy: `"calls";q=0;w=86400`,
			wantRetry:  "3600",
		},
		{
			keys:       `quota: unlimited, per: day, time_zone: UTC`,
			wantCode:   "quota-exceeded",
			wantPolicy: `"calls";q=0;w=86400`,
			wantRetry:  "3600",
		},
		{
			keys:       `concurrency: 5, wait_ms: 600000`,
			wantCode:   "concurrency-exceeded",
			wantPolicy: `"calls";q=0;qu="concurrent-requests"`,
			wantRetry:  "60",
		},
	}
	for _, test := range tests {
		t.Run(test.keys, func(t *testing.T) {
			t.Parallel()
			node := startWithZeroPlan(t, test.keys)
			expectRejection := func(caller claims, wantRetry string) {
				t.Helper()
				resp := node.Get("/api", bearer(t, caller)...)
				resp.CheckProblem(t, 429, test.wantCode)
				nodetest.CheckHeaders(t, fmt.Sprint(caller), resp.Header, map[string]string{
					"RateLimit-Policy":      test.wantPolicy,
					"RateLimit":             `"calls";r=0;t=` + wantRetry + ";a=0;w=" + wantRetry,
					"X-RateLimit-Limit":     "0",
					"X-RateLimit-Remaining": "0",
					"Retry-After":           wantRetry,
					"X-Should-Retry":        "false",
				})
			}

			for _, n := range []any{0, "0", -3, 0.4, json.Number("-0.0"), "0\n", "many", claims{"a": 1}, []any{}} {
				expectRejection(claims{"n": n}, test.wantRetry)
			}
			expectRejection(claims{"plan": "free"}, test.wantRetry)
			expectStatuses(t, node, "/api", 1, "1×200", bearer(t, claims{"sub": "bob", "plan": "free", "n": 5})...)

			// An override of 0 wins over a claim, and one of 5 wins over a plan of 0.
			const override = `{"limit": "calls", "key": "%s", "number": %d, "for_s": 7200}`
			expectJSON(t, node.AdminRequest("POST", "/overrides", fmt.Sprintf(override, "ann", 0)), `"number":0`)
			expectRejection(claims{"n": 5}, "7200")
			expectJSON(t, node.AdminRequest("GET", "/overrides", ""), `"number":0`)
			expectJSON(t, node.AdminRequest("GET", "/limits/calls?key=ann", ""),
				`"capacity":0`, `"remaining":0`, `"allowance":{"number":0,"source":"override"`)

			node.AdminRequest("POST", "/overrides", fmt.Sprintf(override, "cid", 5))
			expectStatuses(t, node, "/api", 1, "1×200", bearer(t, claims{"sub": "cid", "plan": "free"})...)
		})
	}
}

func TestOverrideWithoutANumberIsNotZero(t *testing.T) {
	t.Parallel()
	node := startWithZeroPlan(t, `quota: 50, per: day`)

	for _, number := range []string{``, `, "number": null`, `, "number": -1`} {
		resp := node.AdminRequest("POST", "/overrides", `{"limit": "calls", "key": "ann"`+number+`}`)
		resp.CheckStatus(t, number, 400)
	}
}

func TestShadowLimitOfZeroOnlyReports(t *testing.T) {
	t.Parallel()
	for keys, wantUsed := range map[string]int{`rps: 5`: 0, `concurrency: 5`: 0, `quota: 50, per: day`: 3} {
		node := startWithZeroPlan(t, keys+`, shadow: true`)

		expectStatuses(t, node, "/api", 3, "3×200", bearer(t, claims{"n": 0})...)

		waitForUsage(t, node, "calls", "ann", wantUsed)
		testutil.Eventually(t, keys+" would have rejected all", func() bool {
			return node.Metrics().Sum("gateway_limiter_shadow_rejections_total") == 3
		})
	}
}

func TestAPIKeyWithoutBalanceStillSeesItsUsage(t *testing.T) {
	t.Parallel()
	node := startBeforeMidnight(t, `
defaults: {auth_required: true}
plans: {default: [], vip: []}
routes:
  - {path: /usage, respond: {usage: [calls]}}
  - path: /api
    upstream: "${UPSTREAM}"
    rate_limit:
      {name: calls, key_by: user, quota: 50, per: month, number_from: "claim:n", by_plan: {default: 0, vip: unlimited}}
`)
	var added struct{ Key string }
	node.AdminRequest("POST", "/keys", `{"name": "shop", "claims": {"n": "20"}}`).JSON(t, &added)
	key := []string{"Authorization", "Bearer " + added.Key}
	expectStatuses(t, node, "/api", 2, "2×200", key...)

	node.AdminRequest("PATCH", "/keys/shop", `{"claims": {"n": "0"}}`)

	expectStatuses(t, node, "/api", 2, "2×429", key...)
	expectJSON(t, node.Get("/usage", key...), `"used":2,"limit":0,"remaining":0`)
	expectJSON(t, node.AdminRequest("GET", "/limits/calls?key=key:shop", ""),
		`"capacity":0`, `"used":2`, `"allowance":{"number":0,"source":"claim"}`)
	expectJSON(t, node.AdminRequest("GET", "/cluster", ""), `"by_plan":{"default":0,"vip":0},"unlimited_plans":["vip"]`)
}

// A limit by address is charged before the authorization service has named the claim.
func TestZeroFromAnAuthorizationServiceAdmitsNothing(t *testing.T) {
	t.Parallel()
	login := harness.StartUpstream(t)
	login.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", "ann")
		w.Header().Set("X-Balance", r.Header.Get("Cookie"))
	})
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
forward_auth: {url: "`+login.URL+`", user_header: X-User, claims: {n: X-Balance}}
routes:
  - {path: /ip, rate_limit: {key_by: ip, rate: 50, per: day, number_from: "claim:n"}}
  - {path: /user, rate_limit: {key_by: user, rate: 50, per: day, number_from: "claim:n"}}
  - {path: /login, rate_limit: {key_by: user, rate: 5, per: day, cost_from: "status:401", number_from: "claim:n"}}
`)

	for _, path := range []string{"/ip", "/user", "/login"} {
		expectStatuses(t, node, path, 1, "1×429", "Cookie", "0")
		expectStatuses(t, node, path, 1, "1×200", "Cookie", "5")
	}
}
