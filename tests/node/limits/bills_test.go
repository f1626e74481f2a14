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

// expectBill waits until the given number of requests have finished, and checks what a user has used of "calls".
func expectBill(t *testing.T, n *harness.Node, requests int, user string, want int) {
	t.Helper()
	testutil.Eventually(t, "all requests are settled", func() bool {
		return strings.Count(n.Log.String(), `"user":"`+user+`"`) == requests
	})

	if got := nodetest.LimitOf(n, t, "calls", user).Used; got != want {
		t.Errorf("%s is billed %d, want %d", user, got, want)
	}
}

// One request costs 5,000, and ten report no cost.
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

	f := func(limit, cheapPath string, want int) {
		t.Run(testutil.CaseName(limit, cheapPath), func(t *testing.T) {
			t.Parallel()
			n, upstream := nodetest.Start(t, fmt.Sprintf(`
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: true, breaker: off, rate_limit: {name: calls, key_by: user, %s, per: month}}
`, limit))
			upstream.Handle(respond)

			const prompt = "?q=hello" // a GET without one is free under llm_tokens

			ann := bearer(t, claims{"sub": "ann"})
			n.Get("/expensive"+prompt, ann...)
			expectBill(t, n, 1, "ann", 5000)
			statuses(n, cheapPath+prompt, 10, ann...)
			expectBill(t, n, 11, "ann", want)

			bob := bearer(t, claims{"sub": "bob"})
			statuses(n, cheapPath+prompt, 10, bob...)
			n.Get("/expensive"+prompt, bob...)
			expectBill(t, n, 11, "bob", want)
		})
	}

	for _, quota := range []string{"quota: unlimited", "quota: 1000000"} {
		f(quota+`, cost_from: "header:X-Cost"`, "/poll", 5010)
		f(quota+`, cost_from: "header:X-Cost"`, "/unchanged", 5010)
		f(quota+`, cost_from: "header:X-Cost"`, "/negative", 5010)
		f(quota+`, cost: 100, cost_from: "json:usage.total_tokens"`, "/poll", 6000)
		f(quota+`, cost: 100, cost_from: llm_tokens`, "/broken", 6000)
	}
}

// If the node crashed now, the reservation would stay on the bill.
func TestUnlimitedQuotaReservesNoAverage(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: true, rate_limit: {name: calls, key_by: user, quota: unlimited, per: month, cost_from: "header:X-Cost"}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Cost", "5000") })
	ann := bearer(t, claims{"sub": "ann"})
	n.Get("/expensive", ann...)
	expectBill(t, n, 1, "ann", 5000)

	release := nodetest.HoldRequest(t, n, upstream, "/running", ann...)
	defer release()

	expectBill(t, n, 1, "ann", 5001)
}

func TestBytesFromTheCacheAreBilled(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", auth_required: true, cache: {}, rate_limit: {name: calls, key_by: user, quota: 50000, per: month, cost_from: bytes}}
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "public, max-age=600")
		_, _ = w.Write(make([]byte, 10_000))
	})
	n.Get("/file", bearer(t, claims{"sub": "ann"})...)
	expectBill(t, n, 1, "ann", 10_000)

	bob := bearer(t, claims{"sub": "bob"})
	for i := 1; i <= 5; i++ {
		if got := n.Get("/file", bob...).Header.Get("Cache-Status"); !strings.Contains(got, "hit") {
			t.Fatalf("got the Cache-Status %q, want a hit", got)
		}
		expectBill(t, n, i, "bob", i*10_000)
	}

	if got := n.Get("/file", bob...).Status; got != http.StatusTooManyRequests {
		t.Errorf("got %d beyond the quota, want 429", got)
	}
}

func TestClaimBelowTheCostMakesNoRequestCheaper(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
routes:
  - path: /a
    respond: {}
    auth_required: true
    rate_limit: {name: calls, key_by: user, quota: 100, per: month, cost: 10, number_from: "claim:quota", shadow: true}
`)

	for user, claim := range map[string]int{"ann": 1, "bob": 20} {
		statuses(n, "/a", 5, bearer(t, claims{"sub": user, "quota": claim})...)
		expectBill(t, n, 5, user, 50)
	}
}

func TestExpensiveRouteDoesNotRaiseAClaim(t *testing.T) {
	t.Parallel()
	const limit = `name: calls, key_by: user, quota: 1000, per: month, number_from: "claim:quota"`
	n, _ := nodetest.Start(t, `
defaults: {upstream: "${UPSTREAM}", auth_required: true}
routes:
  - {path: /export, rate_limit: {`+limit+`, cost: 100}}
  - {path: /cheap, rate_limit: {`+limit+`}}
`)

	if got := statuses(n, "/cheap", 7, bearer(t, claims{"sub": "ann", "quota": 5})...); got != "5×200 2×429" {
		t.Errorf("got %s, want the 5 requests of the claim", got)
	}
	if got := nodetest.LimitOf(n, t, "calls", "ann").Capacity; got != 5 {
		t.Errorf("a lookup shows the quota %d, want 5", got)
	}
}
