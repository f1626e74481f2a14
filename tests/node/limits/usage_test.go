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

// shadowResult is what the cluster page says that a shadow limit would have rejected.
type shadowResult struct {
	Rejected int
	Callers  []string
}

// expectShadowResults waits until the limits of the first route have these results.
func expectShadowResults(t *testing.T, node *harness.Node, want []shadowResult) {
	t.Helper()
	type limit struct {
		Result shadowResult `json:"shadow_result"`
	}
	testutil.Eventually(t, fmt.Sprintf("the results are %+v", want), func() bool {
		var view struct{ Routes []struct{ Limits []limit } }
		node.AdminRequest(http.MethodGet, "/cluster", "").JSON(t, &view)
		return slices.EqualFunc(view.Routes[0].Limits, want, func(got limit, want shadowResult) bool {
			return got.Result.Rejected == want.Rejected && slices.Equal(got.Result.Callers, want.Callers)
		})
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
	node, _ := nodetest.Start(t, sections)

	statuses(node, "/ann", 20, bearer(t, claims{"sub": "ann"})...) // the last 8 are rejected anyway
	statuses(node, "/bob", 2, bearer(t, claims{"sub": "bob"})...)

	// The enforced limit admits 12 requests of ann, and 2 of bob. A shadow limit counts those above its own number,
	// and lists the latest caller first. The enforced limit has no result.
	small := shadowResult{Rejected: (12 - 1) + (2 - 1), Callers: []string{"bob", "ann"}}
	medium := shadowResult{Rejected: 12 - 3, Callers: []string{"ann"}}
	large := shadowResult{Rejected: 12 - 9, Callers: []string{"ann"}}
	var none shadowResult
	expectShadowResults(t, node, []shadowResult{small, medium, large, none})
	nodetest.WaitForLog(t, node, `"limit_shadow":"name:small, name:medium, name:large"`)
	if got := node.Metrics().Sum("gateway_limiter_shadow_rejections_total", `limit="name:medium"`); got != 9 {
		t.Errorf("the metric is %v, want 9", got)
	}

	// The limit medium gets another number, so its result starts again. The others keep theirs.
	nodetest.Reload(t, node, nodetest.ConfigFile(strings.Replace(sections, "rate: 3,", "rate: 4,", 1)))
	expectShadowResults(t, node, []shadowResult{small, none, large, none})
}

// Each request costs 60 of 100. Both limits admit the second one, although only 40 are left, and reject the third.
func TestShadowQuotaWithCostsAgreesWithAnEnforcedOne(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}"}
routes:
  - {path: /shadow, rate_limit: {quota: 100, per: month, cost_from: "header:X-Cost", shadow: true}}
  - {path: /enforced, rate_limit: {quota: 100, per: month, cost_from: "header:X-Cost"}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Cost", "60") })

	for i := range 3 {
		for _, path := range []string{"/shadow", "/enforced"} {
			id := fmt.Sprint(path[1:], i)
			node.Get(path, "X-Request-ID", id)

			line := nodetest.WaitForLog(t, node, `"request_id":"`+id+`"`)
			isRejected := strings.Contains(line, "limit_shadow") || strings.Contains(line, `"status":429`)
			if isRejected != (i == 2) {
				t.Errorf("got %s, want only the third request to be rejected", line)
			}
		}
	}
}

// A header that is a limit's key may be a secret. The cluster page shows a fingerprint instead of its value.
func TestShadowResultMasksHeaders(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", rate_limit: {key_by: "header:X-Pin", rate: 1, per: day, shadow: true}}]`)

	statuses(node, "/", 2, "X-Pin", "planted") // the limit would reject the second
	testutil.Eventually(t, "the result has a fingerprint", func() bool {
		body := node.AdminRequest(http.MethodGet, "/cluster", "").Body
		return strings.Contains(body, `"hidden:`) && !strings.Contains(body, "planted")
	})
}

func TestAccessLogHasCosts(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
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

	// Without X-Cost, each limit charges its configured cost. The body has 3 bytes.
	node.Get("/unknown")
	nodetest.WaitForLog(t, node, "/unknown", `"costs":{"capped":5,"trial":1,"counted":3},"costs_estimated":true`)

	// A reported cost is capped at the quota, unless that is a shadow quota.
	node.Get("/known?cost=700")
	nodetest.WaitForLog(t, node, "/known", `"costs":{"capped":100,"trial":700,"counted":3},"costs_estimated":false`)
}

// A claim sets a real limit, even if the quota is unlimited for everybody else.
func TestNumberFromLimitsAnUnlimitedQuota(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {key_by: user, quota: unlimited, per: month, number_from: "claim:quota"}
`)

	expectStatuses(t, node, "/", 3, "3×200", bearer(t, claims{"sub": "ann"})...)
	expectStatuses(t, node, "/", 3, "2×200 1×429", bearer(t, claims{"sub": "bob", "quota": "2"})...)
}

// An operator can search all limits by the name of an API key, a user, a claim or an address.
func TestLookupFindsAllLimitsOfACaller(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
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
	// The key has the plan pro, so its organization gets two requests. Then an anonymous request follows.
	expectStatuses(t, node, "/", 3, "2×200 1×429", "X-API-Key", "key")
	node.Get("/")

	type bucket struct {
		Limit, Key, Plan string
		Used, Capacity   int
	}
	f := func(key string, want ...bucket) {
		t.Helper()
		var buckets []bucket
		node.AdminRequest(http.MethodGet, "/limits?key="+key, "").JSON(t, &buckets)

		// Unused buckets do not matter, unless they claim to know the plan, or a capacity that depends on it.
		got := slices.DeleteFunc(buckets, func(b bucket) bool {
			knowsPlan := b.Plan != "" || (b.Limit == "org" && b.Capacity > 0)
			return b.Used == 0 && !knowsPlan
		})
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %+v, want %+v", key, got, want)
		}
	}

	ofOrg := bucket{Limit: "org", Key: "acme", Plan: "pro", Used: 2, Capacity: 2}
	ofUser := bucket{Limit: "user", Key: "key:shop", Plan: "pro", Used: 2, Capacity: 50}
	f("shop", ofOrg, ofUser)
	f("key:shop", ofOrg, ofUser)
	f("acme", ofOrg)

	// The anonymous request has neither a user nor a claim, so all three limits count it by its address. The limit
	// address also has the two admitted requests of the key, and no capacity, because it is unlimited.
	f("127.0.0.1",
		bucket{Limit: "ip:name:org", Key: "127.0.0.1", Used: 1, Capacity: 1},
		bucket{Limit: "ip:name:user", Key: "127.0.0.1", Used: 1, Capacity: 50},
		bucket{Limit: "address", Key: "127.0.0.1", Used: 2 + 1})

	f("nobody")
	f("nobody") // the first lookup has created buckets, but they say nothing about the caller's plan

	testutil.Eventually(t, "the refusal names the customer and the cause", func() bool {
		type refusal struct{ Caller, Reason string }
		var refusals []refusal
		node.AdminRequest(http.MethodGet, "/refusals", "").JSON(t, &refusals)
		return slices.Equal(refusals, []refusal{{Caller: "acme", Reason: "monthly quota used up"}})
	})
}
