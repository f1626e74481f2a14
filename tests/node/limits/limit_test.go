package limits

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

const limitedRoutes = `
routes:
  - {path: "/tenant", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 2, key_by: "header:X-Tenant"}]}
  - {path: "/plan", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{rate: 1, per: day, burst: 2, key_by: "claim:plan"}, {rate: 1, per: day, burst: 3, key_by: "claim:org"}]}
  - {path: "/mcp", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{key_by: [user, "header:Mcp-Name"], rate: 2, per: day}]}
  - {path: "/cost", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 10, cost: 4, key_by: ip}]}
  - {path: "/both", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: hour, burst: 5, key_by: ip}, {rate: 1, per: day, burst: 3, key_by: ip}]}
  - {path: "/shadow", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 2, key_by: ip, shadow: true}]}
  - {path: "/login", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 2, key_by: user, name: login}, {rate: 1, per: day, burst: 6, key_by: ip, name: login-ip}]}
  - {path: "/a", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 3, key_by: ip, name: shared}]}
  - {path: "/b", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, burst: 3, key_by: ip, name: shared}]}
`

func TestLimitsWithExceptionsAndOwnNumbers(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
jwt: {secret: "`+harness.Secret+`"}
routes:
  - {path: "/except", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, key_by: ip, except: ["127.0.0.0/8"]}]}
  - {path: "/other", upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, key_by: ip, except: ["10.0.0.0/8"]}]}
  - {path: "/rate", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{rate: 2, per: day, burst: 4, number_from: "claim:rpm"}]}
  - {path: "/low", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{rate: 100, per: day, burst: 10, key_by: user, number_from: "claim:rpm"}]}
  - {path: "/quota", upstream: "${UPSTREAM}", auth_required: true, rate_limit: [{quota: 2, per: week, cost: 2, key_by: user, number_from: "claim:rpm"}]}
`)
	expectAdmitted := func(path string, want int, user string, number any) {
		t.Helper()
		token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
			"iss": "api-gateway",
			"sub": user,
			"exp": time.Now().Add(time.Hour).Unix(),
			"rpm": number,
		})
		got := 0
		for range 10 {
			if n.Get(path, "Authorization", "Bearer "+token).Status == 200 {
				got++
			}
		}
		if got != want {
			t.Errorf("%s with the number %v: %d requests are admitted, want %d", path, number, got, want)
		}
	}
	expectAdmitted("/except", 10, "ann", nil)
	expectAdmitted("/other", 1, "ann", nil)
	for _, invalid := range []any{nil, 0, -3, 1.5, "many", json.Number("1e999999999")} {
		expectAdmitted("/quota", 1, fmt.Sprint("user", invalid), invalid)
	}
	expectAdmitted("/quota", 10, "cem", json.Number("20.0"))
	expectAdmitted("/quota", 10, "dan", json.Number("2e1"))
	expectAdmitted("/quota", 3, "bob", 6)
	expectAdmitted("/quota", 4, "bob", "14") // 4 of 7 are left
	expectAdmitted("/quota", 1, "eve", 1)    // the cost is above the quota
	expectAdmitted("/rate", 6, "ann", 3)     // keyed by IP address, which all users share
	expectAdmitted("/low", 1, "ann", 4)      // the burst is at least 1
}

func TestNumberFromIsNeverIgnoredSilently(t *testing.T) {
	t.Parallel()
	var paths []string
	for i := range 12 {
		paths = append(paths, fmt.Sprintf("/a-path-of-27-characters/%02d", i))
	}
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: [`+strings.Join(paths, ", ")+`], rate_limit: {key_by: user, rate: 60, per: minute, number_from: "claim:n"}}
  - {path: /burst, rate_limit: {key_by: user, rps: 10, burst: 20, number_from: "claim:n"}}
  - {path: /quota, rate_limit: {key_by: user, quota: 10, per: day, number_from: "claim:n"}}
  - {path: /permits, rate_limit: {key_by: user, concurrency: 10, number_from: "claim:n"}}
`)
	f := func(path string, claim any, wantLimit string, wantInvalid float64) {
		t.Helper()
		const metric = "gateway_limiter_invalid_claims_total"
		before := n.Metrics().Sum(metric)
		token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
			"iss": "api-gateway",
			"sub": fmt.Sprint(claim),
			"exp": time.Now().Add(time.Hour).Unix(),
			"n":   claim,
		})
		resp := n.Get(path, "Authorization", "Bearer "+token)
		_, limit, _ := strings.Cut(resp.Header.Get("RateLimit-Policy"), ";q=")
		limit, _, _ = strings.Cut(limit, ";")
		invalid := n.Metrics().Sum(metric) - before
		if resp.Status != 200 || limit != wantLimit || invalid != wantInvalid {
			t.Errorf("%s with the claim %v: got status %d, limit %s and %v invalid claims, want 200, %s and %v",
				path, claim, resp.Status, limit, invalid, wantLimit, wantInvalid)
		}
	}
	f(paths[0], 900, "900", 0)
	f(paths[0], 5, "5", 0)
	f(paths[0], nil, "60", 0)
	f(paths[0], 10_000_000, "6000000", 0)
	f("/burst", 10_000_000, "200000", 0)
	f("/quota", int64(1)<<62, "100000000000", 0)
	f("/quota", strings.Repeat("9", 30), "100000000000", 0)
	f("/permits", 10_001, "10000", 0)
	for _, invalid := range []any{0, -3, 1.5, "many", true} {
		f("/quota", invalid, "10", 1)
	}
}

func TestQuotaOfNamedRouteSurvivesChanges(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `routes: [{name: orders, path: /a, upstream: "${UPSTREAM}", rate_limit: {quota: 3, per: month}}]`)
	if got := statuses(n, "/a", 2); got != "2×200" {
		t.Fatalf("got %s", got)
	}
	nodetest.Reload(t, n, nodetest.ConfigFile(`routes:
  - {name: other, path: /other, upstream: "${UPSTREAM}", rate_limit: {quota: 3, per: month}}
  - name: orders
    path: [/a, /b]
    methods: [GET]
    upstream: "${UPSTREAM}"
    rate_limit: [{quota: 100, per: day}, {quota: 4, per: month}]`))
	if got, want := statuses(n, "/b", 4), "2×200 2×429"; got != want {
		t.Errorf("the changed route: got %s, want %s", got, want)
	}
	if got, want := statuses(n, "/other", 4), "3×200 1×429"; got != want {
		t.Errorf("the new route: got %s, want %s", got, want)
	}
}

func TestLimitKeys(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, limitedRoutes)
	expectAdmitted := func(path string, want int, headers ...string) {
		t.Helper()
		count := map[int]int{}
		for range 10 {
			count[n.Get(path, headers...).Status]++
		}
		if count[200] != want || count[429] != 10-want {
			t.Errorf("%s %v: got statuses %v, want %d times 200, then 429", path, headers, count, want)
		}
	}
	user := func(plan, org string) string {
		return "Bearer " + harness.SignToken(t, "HS256", harness.Secret, map[string]any{
			"iss":  "api-gateway",
			"sub":  "alice",
			"exp":  time.Now().Add(time.Hour).Unix(),
			"plan": plan,
			"org":  org,
		})
	}
	expectAdmitted("/tenant", 2, "X-Tenant", "acme")
	expectAdmitted("/tenant", 0, "X-Tenant", "acme")
	expectAdmitted("/tenant", 2, "X-Tenant", "other")
	expectAdmitted("/tenant", 2)                          // without the header, the key is the address
	expectAdmitted("/tenant", 2, "X-Tenant", "127.0.0.1") // a header cannot name an address
	expectAdmitted("/plan", 2, "Authorization", user("gold", "a"))
	expectAdmitted("/plan", 0, "Authorization", user("gold", "b")) // the plan has no tokens left
	expectAdmitted("/plan", 1, "Authorization", user("free", "a")) // the organisation has one left
	expectAdmitted("/mcp", 2, "Authorization", user("free", "a"), "Mcp-Name", "search")
	expectAdmitted("/mcp", 2, "Authorization", user("free", "a"), "Mcp-Name", "draw") // each tool has its own bucket
	expectAdmitted("/mcp", 0, "Authorization", user("free", "a"), "Mcp-Name", "search")
	expectAdmitted("/cost", 2)
	expectAdmitted("/both", 3) // the smaller limit denies, and the other is not charged
	expectAdmitted("/shadow", 10)
	expectAdmitted("/login", 2) // without a user, the key is the address, in a bucket of its own
	expectAdmitted("/a", 3)
	expectAdmitted("/b", 0) // limits of one name share their buckets
	nodetest.WaitForLog(t, n, `"limit_shadow":"/shadow|ip/day"`)
}
