package limits

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// expectShadowResults waits until the limits of the first route have these results.
func expectShadowResults(t *testing.T, n *harness.Node, want string) {
	t.Helper()
	testutil.Eventually(t, "the results are "+want, func() bool {
		var view struct {
			Routes []struct {
				Limits []struct {
					Result struct {
						Rejected int
						Callers  []string
					} `json:"shadow_result"`
				}
			}
		}
		n.AdminRequest(http.MethodGet, "/cluster", "").JSON(t, &view)
		return fmt.Sprint(view.Routes[0].Limits) == want
	})
}

func TestEachShadowLimitHasItsResult(t *testing.T) {
	t.Parallel()
	const sections = `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit:
      - {name: small, key_by: user, rate: 1, per: day, shadow: true}
      - {name: medium, key_by: user, rate: 3, per: day, shadow: true}
      - {name: large, key_by: user, quota: 9, per: month, shadow: true}
      - {name: enforced, key_by: user, rate: 12, per: day}
`
	n, _ := nodetest.Start(t, sections)

	statuses(n, "/ann", 20, bearer(t, claims{"sub": "ann"})...) // the last 8 are rejected anyway
	statuses(n, "/bob", 2, bearer(t, claims{"sub": "bob"})...)

	expectShadowResults(t, n, "[{{12 [bob ann]}} {{9 [ann]}} {{3 [ann]}} {{0 []}}]")
	nodetest.WaitForLog(t, n, `"limit_shadow":"name:small, name:medium, name:large"`)
	if got := n.Metrics().Sum("gateway_limiter_shadow_rejections_total", `limit="name:medium"`); got != 9 {
		t.Errorf("the metric is %v, want 9", got)
	}

	// A candidate with another number starts again.
	nodetest.Reload(t, n, nodetest.ConfigFile(strings.Replace(sections, "rate: 3,", "rate: 4,", 1)))
	expectShadowResults(t, n, "[{{12 [bob ann]}} {{0 []}} {{3 [ann]}} {{0 []}}]")
}

// The second request would be admitted, although less is left than the first one has cost.
func TestShadowQuotaWithCostsAgreesWithAnEnforcedOne(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: /shadow, upstream: "${UPSTREAM}", rate_limit: {quota: 100, per: month, cost_from: "header:X-Cost", shadow: true}}
  - {path: /enforced, upstream: "${UPSTREAM}", rate_limit: {quota: 100, per: month, cost_from: "header:X-Cost"}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Cost", "60") })

	for i := range 3 {
		for _, path := range []string{"/shadow", "/enforced"} {
			id := fmt.Sprint(path[1:], i)
			n.Get(path, "X-Request-ID", id)

			line := nodetest.WaitForLog(t, n, `"request_id":"`+id+`"`)
			isRejected := strings.Contains(line, "limit_shadow") || strings.Contains(line, `"status":429`)
			if isRejected != (i == 2) {
				t.Errorf("got %s, want only the third request to be rejected", line)
			}
		}
	}
}

func TestShadowResultMasksHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Pin", rate: 1, per: day, shadow: true}}]`)

	statuses(n, "/", 2, "X-Pin", "planted")
	testutil.Eventually(t, "the result has a fingerprint", func() bool {
		body := n.AdminRequest(http.MethodGet, "/cluster", "").Body
		return strings.Contains(body, `"hidden:`) && !strings.Contains(body, "planted")
	})
}

func TestAccessLogHasCosts(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {name: capped, quota: 100, per: month, cost: 5, cost_from: "header:X-Cost"}
      - {name: trial, quota: 10, per: month, cost_from: "header:X-Cost", shadow: true}
      - {name: counted, quota: unlimited, per: month, cost_from: bytes}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header()["X-Cost"] = r.URL.Query()["cost"]
		fmt.Fprint(w, "abc")
	})

	n.Get("/unknown")
	nodetest.WaitForLog(t, n, "/unknown", `"costs":{"capped":5,"trial":1,"counted":3},"costs_estimated":true`)
	n.Get("/known?cost=700")
	nodetest.WaitForLog(t, n, "/known", `"costs":{"capped":100,"trial":700,"counted":3},"costs_estimated":false`)
}

// A claim sets a real limit, even if the quota is unlimited for everybody else.
func TestNumberFromLimitsAnUnlimitedQuota(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: user, quota: unlimited, per: month, number_from: "claim:quota"}
`)

	expectStatuses(t, n, "/", 3, bearer(t, claims{"sub": "ann"}), "3×200")
	expectStatuses(t, n, "/", 3, bearer(t, claims{"sub": "bob", "quota": "2"}), "2×200 1×429")
}

func TestAllLimitsOfACaller(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
api_keys: [{name: shop, hash: "`+nodetest.KeyHash("key")+`", claims: {org: acme, plan: pro}}]
plans: {default: [], pro: []}
global_rate_limit: {rps: 1000}
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_optional: true
    rate_limit:
      - {name: org, key_by: "claim:org", quota: 1, per: month, by_plan: {pro: 2}}
      - {name: user, key_by: user, quota: 50, per: month}
      - {name: address, key_by: ip, quota: unlimited, per: month}
`)
	expectStatuses(t, n, "/", 3, []string{"X-API-Key", "key"}, "2×200 1×429")
	n.Get("/")

	f := func(key string, want ...string) {
		t.Helper()
		var buckets []struct {
			Limit, Key     string
			Used, Capacity int
			Plan           string
		}
		n.AdminRequest(http.MethodGet, "/limits?key="+key, "").JSON(t, &buckets)

		var got []string
		for _, b := range buckets {
			if b.Used > 0 || b.Plan != "" || (b.Limit == "org" && b.Capacity > 0) {
				got = append(got, fmt.Sprint(b))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", key, got, want)
		}
	}
	f("shop", "{org acme 2 2 pro}", "{user key:shop 2 50 pro}")
	f("key:shop", "{org acme 2 2 pro}", "{user key:shop 2 50 pro}")
	f("acme", "{org acme 2 2 pro}")
	f("127.0.0.1", "{ip:name:org 127.0.0.1 1 1 }", "{ip:name:user 127.0.0.1 1 50 }", "{address 127.0.0.1 3 0 }")
	f("nobody")
	f("nobody") // the first lookup has created buckets, but they say nothing about the caller's plan

	testutil.Eventually(t, "the refusal names the customer and the cause", func() bool {
		var refusals []struct{ Caller, Reason string }
		n.AdminRequest(http.MethodGet, "/refusals", "").JSON(t, &refusals)
		return fmt.Sprint(refusals) == "[{acme monthly quota used up}]"
	})
}
