package limits

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The test's client has the address 127.0.0.1.
func TestLimitSkipsExceptedAddresses(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {path: /except, upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, key_by: ip, except: ["127.0.0.0/8"]}]}
  - {path: /other, upstream: "${UPSTREAM}", rate_limit: [{rate: 1, per: day, key_by: ip, except: ["10.0.0.0/8"]}]}
`)

	expectStatuses(t, node, "/except", 10, "10×200")
	expectStatuses(t, node, "/other", 10, "1×200 9×429")
}

func TestClaimReplacesTheNumberOfALimit(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /rate, rate_limit: [{rate: 2, per: day, burst: 4, number_from: "claim:n"}]}
  - {path: /low, rate_limit: [{rate: 100, per: day, burst: 10, key_by: user, number_from: "claim:n"}]}
  - {path: /quota, rate_limit: [{quota: 2, per: week, cost: 2, key_by: user, number_from: "claim:n"}]}
`)
	f := func(path string, token claims, want string) {
		t.Helper()
		expectStatuses(t, node, path, 10, want, bearer(t, token)...)
	}

	// An empty claim leaves the quota of 2, which is one request at a cost of 2.
	for _, empty := range []any{nil, ""} {
		f("/quota", claims{"sub": fmt.Sprint("user", empty), "n": empty}, "1×200 9×429")
	}

	// A quota of 20 is enough for all ten requests, and one of 6 for three.
	f("/quota", claims{"sub": "cem", "n": json.Number("20.0")}, "10×200")
	f("/quota", claims{"sub": "dan", "n": json.Number("2e1")}, "10×200")
	f("/quota", claims{"sub": "bob", "n": 6}, "3×200 7×429")
	f("/quota", claims{"sub": "bob", "n": "14"}, "4×200 6×429") // 8 of 14 are left
	f("/quota", claims{"sub": "eve", "n": 1}, "1×200 9×429")    // one request passes, although it costs more

	// The burst scales with the rate, but is at least 1.
	f("/rate", claims{"sub": "ann", "n": 3}, "6×200 4×429") // 4 × 3/2
	f("/low", claims{"sub": "ann", "n": 4}, "1×200 9×429")  // 10 × 4/100
}

// A claim that is too large is capped. One that is no number allows nothing, and is counted in a metric.
func TestNumberFromIsNeverIgnoredSilently(t *testing.T) {
	t.Parallel()
	var paths []string // give the first limit an ID of over 300 bytes, which must not keep the claim from applying
	for i := range 12 {
		paths = append(paths, fmt.Sprintf("/a-path-of-27-characters/%02d", i))
	}
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: [`+strings.Join(paths, ", ")+`], rate_limit: {key_by: user, rate: 60, per: minute, number_from: "claim:n"}}
  - {path: /burst, rate_limit: {key_by: user, rps: 10, burst: 20, number_from: "claim:n"}}
  - {path: /quota, rate_limit: {key_by: user, quota: 10, per: day, number_from: "claim:n"}}
  - {path: /permits, rate_limit: {key_by: user, concurrency: 10, number_from: "claim:n"}}
`)
	// These are the largest numbers that a limit can have.
	const maxRPS, maxQuota, maxConcurrency = 100_000, 100_000_000_000, 10_000

	tests := []struct {
		path        string
		claim       any
		wantLimit   int // q in RateLimit-Policy
		wantInvalid float64
	}{
		{path: paths[0], claim: 900, wantLimit: 900},
		{path: paths[0], claim: 5, wantLimit: 5},
		{path: paths[0], claim: nil, wantLimit: 60}, // no claim is not an invalid one

		{path: paths[0], claim: 10_000_000, wantLimit: 60 * maxRPS}, // the limit is per minute
		{path: "/burst", claim: 10_000_000, wantLimit: 2 * maxRPS},  // the burst is twice the rate
		{path: "/quota", claim: int64(1) << 62, wantLimit: maxQuota},
		{path: "/quota", claim: strings.Repeat("9", 30), wantLimit: maxQuota},
		{path: "/permits", claim: 10_001, wantLimit: maxConcurrency},

		{path: "/quota", claim: 1.5, wantLimit: 1},
		{path: "/quota", claim: "7.0", wantLimit: 7},
		{path: "/quota", claim: json.Number("1e999999999"), wantLimit: maxQuota},

		{path: "/quota", claim: 0, wantLimit: 0},
		{path: "/quota", claim: -3, wantLimit: 0},
		{path: "/quota", claim: "many", wantLimit: 0, wantInvalid: 1},
		{path: "/quota", claim: true, wantLimit: 0, wantInvalid: 1},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path, test.claim), func(t *testing.T) {
			const metric = "gateway_limiter_invalid_claims_total"
			node := node.For(t)
			before := node.Metrics().Sum(metric)

			resp := node.Get(test.path, bearer(t, claims{"sub": fmt.Sprint(test.claim), "n": test.claim})...)

			wantStatus := 200
			if test.wantLimit == 0 {
				wantStatus = 429
			}
			resp.CheckStatus(t, test.path, wantStatus)
			policy := resp.Header.Get("RateLimit-Policy")
			if !strings.Contains(policy+";", fmt.Sprintf(";q=%d;", test.wantLimit)) {
				t.Errorf("got the policy %s, want q=%d", policy, test.wantLimit)
			}
			if got := node.Metrics().Sum(metric) - before; got != test.wantInvalid {
				t.Errorf("%g invalid claims are counted, want %g", got, test.wantInvalid)
			}
		})
	}
}

// The route keeps its name, but gets another position, path, method and limit, and a larger monthly quota.
func TestQuotaOfNamedRouteSurvivesChanges(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - {name: orders, path: /a, upstream: "${UPSTREAM}", rate_limit: {quota: 3, per: month}}
`)
	expectStatuses(t, node, "/a", 2, "2×200")

	nodetest.Reload(t, node, nodetest.ConfigFile(`
routes:
  - {name: other, path: /other, upstream: "${UPSTREAM}", rate_limit: {quota: 3, per: month}}
  - name: orders
    path: [/a, /b]
    methods: [GET]
    upstream: "${UPSTREAM}"
    rate_limit: [{quota: 100, per: day}, {quota: 4, per: month}]
`))

	expectStatuses(t, node, "/b", 4, "2×200 2×429")     // 2 of the 4 were used before
	expectStatuses(t, node, "/other", 4, "3×200 1×429") // the new route inherits nothing
}

// No bucket refills during the test, so each admits its burst.
func TestKeyOfALimitSelectsTheBucket(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /tenant, rate_limit: [{rate: 1, per: day, burst: 2, key_by: "header:X-Tenant"}]}
  - path: /plan
    auth_required: true
    rate_limit:
      - {rate: 1, per: day, burst: 2, key_by: "claim:plan"}
      - {rate: 1, per: day, burst: 3, key_by: "claim:org"}
  - {path: /mcp, auth_required: true, rate_limit: [{key_by: [user, "header:Mcp-Name"], rate: 2, per: day}]}
  - {path: /cost, rate_limit: [{rate: 1, per: day, burst: 10, cost: 4, key_by: ip}]}
  - path: /both
    rate_limit:
      - {rate: 1, per: hour, burst: 5, key_by: ip}
      - {rate: 1, per: day, burst: 3, key_by: ip}
  - {path: /shadow, rate_limit: [{rate: 1, per: day, burst: 2, key_by: ip, shadow: true}]}
  - path: /login
    rate_limit:
      - {rate: 1, per: day, burst: 2, key_by: user, name: login}
      - {rate: 1, per: day, burst: 6, key_by: ip, name: login-ip}
  - {path: /a, rate_limit: [{rate: 1, per: day, burst: 3, key_by: ip, name: shared}]}
  - {path: /b, rate_limit: [{rate: 1, per: day, burst: 3, key_by: ip, name: shared}]}
`)
	f := func(path, want string, headers ...string) {
		t.Helper()
		expectStatuses(t, node, path, 10, want, headers...)
	}

	f("/tenant", "2×200 8×429", "X-Tenant", "acme")
	f("/tenant", "10×429", "X-Tenant", "acme")
	f("/tenant", "2×200 8×429", "X-Tenant", "other")
	f("/tenant", "2×200 8×429")                          // without the header, the key is the address
	f("/tenant", "2×200 8×429", "X-Tenant", "127.0.0.1") // a header cannot name an address

	f("/plan", "2×200 8×429", bearer(t, claims{"plan": "gold", "org": "a"})...)
	f("/plan", "10×429", bearer(t, claims{"plan": "gold", "org": "b"})...)      // the plan has no tokens left
	f("/plan", "1×200 9×429", bearer(t, claims{"plan": "free", "org": "a"})...) // the organization has one left

	ann := nodetest.TokenWith(t, claims{"sub": "ann"})
	f("/mcp", "2×200 8×429", "Authorization", ann, "Mcp-Name", "search")
	f("/mcp", "2×200 8×429", "Authorization", ann, "Mcp-Name", "draw") // each tool has its own bucket
	f("/mcp", "10×429", "Authorization", ann, "Mcp-Name", "search")

	f("/cost", "2×200 8×429")  // 10 tokens at a cost of 4
	f("/both", "3×200 7×429")  // the smaller limit denies
	f("/login", "2×200 8×429") // without a user, the limit login counts by address; its 2 end before the 6

	// Limits of one name share their buckets.
	f("/a", "3×200 7×429")
	f("/b", "10×429")

	// A shadow limit rejects nothing. The log names it by its route, key and period.
	f("/shadow", "10×200")
	nodetest.WaitForLog(t, node, `"limit_shadow":"/shadow|ip/day"`)
}
