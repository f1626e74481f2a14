package limits

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// prepaidCredits sells 100 requests to each organization, or as many as its claim credits says.
const prepaidCredits = `{name: credits, key_by: "claim:org", quota: 100, per: lifetime, number_from: "claim:credits"}`

// creditRoutes returns the route /api with this rate_limit.
func creditRoutes(rateLimit string) string {
	return `
routes:
  - {path: /api, upstream: "${UPSTREAM}", auth_required: true, rate_limit: ` + rateLimit + `}
`
}

// withCredits returns the headers of a request from the organization acme, which has bought that many requests in all.
func withCredits(t *testing.T, credits int) []string {
	t.Helper()
	return bearer(t, claims{"org": "acme", "credits": credits})
}

// expectCreditUsedUp checks that a response says that the credit is used up, and promises no reset.
func expectCreditUsedUp(t *testing.T, resp harness.Response) {
	t.Helper()
	resp.CheckProblem(t, 429, "quota-exceeded")
	expectJSON(t, resp, `"title":"Thecreditisusedup."`)
	nodetest.CheckHeaders(t, "the refusal", resp.Header, map[string]string{
		"RateLimit":             `"credits";r=0;a=0`,
		"X-RateLimit-Remaining": "0",
		"X-RateLimit-Reset":     "",
		"Retry-After":           "",
		"X-Should-Retry":        "false",
	})
}

func TestLifetimeQuotaPromisesNoReset(t *testing.T) {
	t.Parallel()
	node := startBeforeMidnight(t, creditRoutes(prepaidCredits))
	acme := bearer(t, claims{"org": "acme"})

	nodetest.CheckHeaders(t, "the first response", node.Get("/api", acme...).Header, map[string]string{
		"RateLimit-Policy":      `"credits";q=100`,
		"RateLimit":             `"credits";r=99;a=99`,
		"X-RateLimit-Limit":     "100",
		"X-RateLimit-Remaining": "99",
		"X-RateLimit-Reset":     "",
	})
	expectStatuses(t, node, "/api", 99, "99×200", acme...)

	expectCreditUsedUp(t, node.Get("/api", acme...))
	nodetest.WaitForLog(t, node, `"status":429`, "quota-exceeded", "routes[0].rate_limit is", "per: lifetime")
	testutil.Eventually(t, "the refusals name the reason", func() bool {
		return strings.Contains(node.AdminRequest("GET", "/refusals", "").Body, "credit used up")
	})
	expectJSON(t, node.AdminRequest("GET", "/limits/credits?key=acme", ""),
		`"used":100`, `"reset_s":0`, `"never_resets":true`)
}

func TestLifetimeQuotaIsNotRefilledAfterYears(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	config := harness.Config{
		Token:    "an-admin-token-of-the-tests",
		Upstream: harness.StartUpstream(t).URL,
		Server:   "drain_delay_ms: 0",
		Sections: creditRoutes(prepaidCredits),
	}
	clock := testutil.NewClock(time.Now())
	node := harness.StartWithClock(t, config.YAML(), clock.Now)
	acme := bearer(t, claims{"org": "acme", "credits": 3, "exp": clock.Now().Add(20 * year).Unix()})
	expectStatuses(t, node, "/api", 2, "2×200", acme...)

	clock.Advance(year)
	expectStatuses(t, node, "/api", 2, "1×200 1×429", acme...)

	clock.Advance(10 * year)
	expectCreditUsedUp(t, node.Get("/api", acme...))
}

// A payment provider can deliver its webhook twice.
func TestRepeatedTopUpAddsOnce(t *testing.T) {
	t.Parallel()
	node := startBeforeMidnight(t, creditRoutes(prepaidCredits))
	var added struct{ Key string }
	node.AdminRequest("POST", "/keys", `{"name": "shop", "claims": {"org": "acme", "credits": "2"}}`).JSON(t, &added)
	key := []string{"Authorization", "Bearer " + added.Key}
	expectStatuses(t, node, "/api", 3, "2×200 1×429", key...)
	const topUp = `{"claims": {"org": "acme", "credits": "5"}}`

	node.AdminRequest("PATCH", "/keys/shop", topUp).CheckStatus(t, "the top-up", 200)
	expectStatuses(t, node, "/api", 1, "1×200", key...)

	node.AdminRequest("PATCH", "/keys/shop", topUp).CheckStatus(t, "the repeated top-up", 200)
	expectStatuses(t, node, "/api", 3, "2×200 1×429", key...) // 5 bought, and 3 used before
}

func TestEveryKindOfErrorSaysThatTheCreditIsUsedUp(t *testing.T) {
	t.Parallel()
	grpcUpstream := strings.Replace(harness.StartUpstream(t).URL, "http://", "h2c://", 1)
	node := startBeforeMidnight(t, `
error_pages: {json: '{"error": {"code": "{code}", "message": "{title}"}}'}
defaults: {auth_required: true, rate_limit: `+prepaidCredits+`}
routes:
  - {path: /api, upstream: "${UPSTREAM}"}
  - {path: /grpc, upstream: "`+grpcUpstream+`"}
`)
	acme := withCredits(t, 1)
	expectStatuses(t, node, "/api", 1, "1×200", acme...)

	const wantJSON = `{"error": {"code": "quota-exceeded", "message": "The credit is used up."}}`
	if got := node.Get("/api", acme...).Body; got != wantJSON {
		t.Errorf("the template: got %s, want %s", got, wantJSON)
	}

	page := node.Get("/api", append([]string{"Accept", "text/html"}, acme...)...).Body
	if !strings.Contains(page, "Your credit is used up.") || strings.Contains(page, "try again") {
		t.Errorf("the page: got %s, want that the credit is used up, and no advice to wait", page)
	}

	nodetest.CheckHeaders(t, "gRPC", nodetest.CallGRPC(t, node, "/grpc", "", acme...).Header, map[string]string{
		"Grpc-Status":             "8", // RESOURCE_EXHAUSTED
		"Grpc-Message":            "The credit is used up.",
		"Grpc-Status-Details-Bin": "", // would have a RetryInfo
	})
}

func TestLifetimeQuotaBesideADailyOne(t *testing.T) {
	t.Parallel()
	const daily = `{name: calls, key_by: user, quota: 2, per: day, time_zone: UTC}`
	routes := creditRoutes("[" + daily + ", " + prepaidCredits + "]")

	t.Run("only the daily quota has a reset", func(t *testing.T) {
		t.Parallel()
		node := startBeforeMidnight(t, routes)

		resp := node.Get("/api", withCredits(t, 10)...)

		nodetest.CheckHeaders(t, "the response", resp.Header, map[string]string{
			"RateLimit-Policy":  `"calls";q=2;w=86400, "credits";q=10`,
			"RateLimit":         `"calls";r=1;t=3600;a=1;w=3600, "credits";r=9;a=9`,
			"X-RateLimit-Limit": "2",
			"X-RateLimit-Reset": "3600",
		})
	})

	t.Run("with credit left, midnight helps", func(t *testing.T) {
		t.Parallel()
		node := startBeforeMidnight(t, routes)
		expectStatuses(t, node, "/api", 2, "2×200", withCredits(t, 10)...)

		resp := node.Get("/api", withCredits(t, 10)...)

		expectJSON(t, resp, `"title":"Thequotaisusedup."`)
		nodetest.CheckHeaders(t, "the refusal", resp.Header, map[string]string{"Retry-After": "3600"})
	})

	t.Run("if both are used up, it does not", func(t *testing.T) {
		t.Parallel()
		node := startBeforeMidnight(t, routes)
		expectStatuses(t, node, "/api", 2, "2×200", withCredits(t, 2)...)

		expectCreditUsedUp(t, node.Get("/api", withCredits(t, 2)...))
	})

	t.Run("nor if both are 0", func(t *testing.T) {
		t.Parallel()
		const claimedDaily = `{name: calls, key_by: user, quota: 2, per: day, number_from: "claim:credits"}`
		node := startBeforeMidnight(t, creditRoutes("["+claimedDaily+", "+prepaidCredits+"]"))

		expectCreditUsedUp(t, node.Get("/api", withCredits(t, 0)...))
	})
}

func TestGlobalLifetimeQuotaPromisesNoRetry(t *testing.T) {
	t.Parallel()
	node := startBeforeMidnight(t, creditRoutes(`{key_by: global, quota: 1, per: lifetime}`))
	expectStatuses(t, node, "/api", 1, "1×200", bearer(t, claims{})...)

	resp := node.Get("/api", bearer(t, claims{})...)

	resp.CheckProblem(t, 429, "quota-exceeded")
	nodetest.CheckHeaders(t, "the refusal", resp.Header,
		map[string]string{"Retry-After": "", "RateLimit": "", "X-Should-Retry": "false"})
}

func TestCreditOfZeroPromisesNoReset(t *testing.T) {
	t.Parallel()
	node := startBeforeMidnight(t, creditRoutes(prepaidCredits))

	expectCreditUsedUp(t, node.Get("/api", withCredits(t, 0)...))

	// The end of this override brings no credit either.
	const override = `{"limit": "credits", "key": "acme", "number": 0, "for_s": 7200}`
	expectJSON(t, node.AdminRequest("POST", "/overrides", override), `"number":0`)
	expectCreditUsedUp(t, node.Get("/api", withCredits(t, 0)...))
}

func TestOverrideThatLowersTheCreditForGoodPromisesNoRetry(t *testing.T) {
	t.Parallel()
	for _, number := range []string{"0", "1"} {
		t.Run(number, func(t *testing.T) {
			t.Parallel()
			node := startBeforeMidnight(t, creditRoutes(prepaidCredits))
			expectStatuses(t, node, "/api", 1, "1×200", withCredits(t, 10)...)

			override := `{"limit": "credits", "key": "acme", "number": ` + number + `}`
			expectJSON(t, node.AdminRequest("POST", "/overrides", override), `"number":`+number)

			expectCreditUsedUp(t, node.Get("/api", withCredits(t, 10)...))
		})
	}
}

// The customer still has credit, and can use it when the override ends. That is a time to retry, but no reset.
func TestOverrideThatLowersTheCreditForAWhileNamesItsEnd(t *testing.T) {
	t.Parallel()
	for _, number := range []string{"0", "1"} {
		t.Run(number, func(t *testing.T) {
			t.Parallel()
			node := startBeforeMidnight(t, creditRoutes(prepaidCredits))
			expectStatuses(t, node, "/api", 1, "1×200", withCredits(t, 10)...)
			override := `{"limit": "credits", "key": "acme", "number": ` + number + `, "for_s": 7200}`
			expectJSON(t, node.AdminRequest("POST", "/overrides", override), `"number":`+number)

			resp := node.Get("/api", withCredits(t, 10)...)

			expectJSON(t, resp, `"title":"Thequotaisusedup."`)
			nodetest.CheckHeaders(t, "the refusal", resp.Header, map[string]string{
				"Retry-After":       "7200",
				"RateLimit":         `"credits";r=0;a=0`,
				"X-RateLimit-Reset": "",
			})
		})
	}
}
