package limits

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// bill is what a user has used of the limit "calls", after all their requests so far.
type bill struct{ requests, used int }

// expectBill waits until that many requests of the user have finished, and checks the usage.
func expectBill(t *testing.T, node *harness.Node, user string, want bill) {
	t.Helper()
	testutil.Eventually(t, "all requests are settled", func() bool {
		return strings.Count(node.Log.String(), `"user":"`+user+`"`) == want.requests
	})

	if got := nodetest.LimitOf(t, node, "calls", user).Used; got != want.used {
		t.Errorf("%s is billed %d, want %d", user, got, want.used)
	}
}

// One request costs 5,000, and ten report no cost. Each of those ten costs the configured cost, and not an average of
// the earlier ones. The breaker is off, so that the failures of /broken cannot open it.
func TestBillDoesNotDependOnTheOrderOfRequests(t *testing.T) {
	t.Parallel()
	respond := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/expensive":
			w.Header().Set("X-Cost", "5000")
			_, _ = io.WriteString(w, `{"usage": {"total_tokens": 5000}}`)
		case "/unchanged":
			w.WriteHeader(http.StatusNotModified)
		case "/negative":
			w.Header().Set("X-Cost", "-1")
		case "/broken":
			panic(http.ErrAbortHandler)
		default:
			_, _ = io.WriteString(w, "{}")
		}
	}

	tests := []struct {
		costKeys  string // the default of cost is 1
		cheapPath string
		want      int
	}{
		{costKeys: `cost_from: "header:X-Cost"`, cheapPath: "/poll", want: 5000 + 10*1},
		{costKeys: `cost_from: "header:X-Cost"`, cheapPath: "/unchanged", want: 5000 + 10*1},
		{costKeys: `cost_from: "header:X-Cost"`, cheapPath: "/negative", want: 5000 + 10*1},
		{costKeys: `cost: 100, cost_from: "json:usage.total_tokens"`, cheapPath: "/poll", want: 5000 + 10*100},
		{costKeys: `cost: 100, cost_from: "llm_tokens"`, cheapPath: "/broken", want: 5000 + 10*100},
	}
	for _, quota := range []string{"unlimited", "1000000"} {
		for _, test := range tests {
			t.Run(testutil.CaseName(quota, test.costKeys, test.cheapPath), func(t *testing.T) {
				t.Parallel()
				node, upstream := nodetest.Start(t, fmt.Sprintf(`
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    breaker: off
    rate_limit: {name: calls, key_by: user, quota: %s, per: month, %s}
`, quota, test.costKeys))
				upstream.Handle(respond)
				const prompt = "?q=hello" // a GET without one is free under llm_tokens

				// Ann sends the expensive request first.
				ann := bearer(t, claims{"sub": "ann"})
				node.Get("/expensive"+prompt, ann...)
				expectBill(t, node, "ann", bill{requests: 1, used: 5000})
				statuses(node, test.cheapPath+prompt, 10, ann...)
				expectBill(t, node, "ann", bill{requests: 11, used: test.want})

				// Bob sends it last.
				bob := bearer(t, claims{"sub": "bob"})
				statuses(node, test.cheapPath+prompt, 10, bob...)
				node.Get("/expensive"+prompt, bob...)
				expectBill(t, node, "bob", bill{requests: 11, used: test.want})
			})
		}
	}
}

// A request in flight reserves only the configured cost of 1. If the node crashed, a reservation of the caller's
// average cost would stay on the bill.
func TestUnlimitedQuotaReservesNoAverage(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: calls, key_by: user, quota: unlimited, per: month, cost_from: "header:X-Cost"}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Cost", "5000") })
	ann := bearer(t, claims{"sub": "ann"})
	node.Get("/expensive", ann...)
	expectBill(t, node, "ann", bill{requests: 1, used: 5000})

	release := nodetest.HoldRequest(t, node, upstream, "/running", ann...)
	defer release()

	expectBill(t, node, "ann", bill{requests: 1, used: 5000 + 1}) // the held request has not finished
}

func TestBytesFromTheCacheAreBilled(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    auth_required: true
    cache: {}
    rate_limit: {name: calls, key_by: user, quota: 50000, per: month, cost_from: bytes}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=600")
		_, _ = w.Write(make([]byte, 10_000))
	})
	node.Get("/file", bearer(t, claims{"sub": "ann"})...) // fills the cache
	expectBill(t, node, "ann", bill{requests: 1, used: 10_000})

	// Five hits use up bob's quota.
	bob := bearer(t, claims{"sub": "bob"})
	for i := 1; i <= 5; i++ {
		if got := node.Get("/file", bob...).Header.Get("Cache-Status"); !strings.Contains(got, "hit") {
			t.Fatalf("got the Cache-Status %q, want a hit", got)
		}
		expectBill(t, node, "bob", bill{requests: i, used: i * 10_000})
	}

	if got := node.Get("/file", bob...).Status; got != http.StatusTooManyRequests {
		t.Errorf("got %d beyond the quota, want 429", got)
	}
}

// Each request costs 10, even for ann, whose claim gives her a quota of only 1. The shadow limit rejects none of them.
func TestClaimBelowTheCostMakesNoRequestCheaper(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    respond: {}
    auth_required: true
    rate_limit: {name: calls, key_by: user, quota: 100, per: month, cost: 10, number_from: "claim:quota", shadow: true}
`)

	for user, claim := range map[string]int{"ann": 1, "bob": 20} {
		statuses(node, "/a", 5, bearer(t, claims{"sub": user, "quota": claim})...)
		expectBill(t, node, user, bill{requests: 5, used: 5 * 10})
	}
}

// Another route charges 100 to the same quota. A claim of 5 must not be rounded up to that cost.
func TestExpensiveRouteDoesNotRaiseAClaim(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - path: /export
    rate_limit: {name: calls, key_by: user, quota: 1000, per: month, number_from: "claim:quota", cost: 100}
  - path: /cheap
    rate_limit: {name: calls, key_by: user, quota: 1000, per: month, number_from: "claim:quota"}
`)

	expectStatuses(t, node, "/cheap", 7, "5×200 2×429", bearer(t, claims{"sub": "ann", "quota": 5})...)

	if got := nodetest.LimitOf(t, node, "calls", "ann").Capacity; got != 5 {
		t.Errorf("a lookup shows the quota %d, want 5", got)
	}
}
