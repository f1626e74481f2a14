package integration

import (
	"net/http"
	"strconv"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// By default, Redis decides each request for every quota, and for a small rate, which is below 20 a second. Such
// a limit is called strict. Its headers are exact on all nodes.

// startThreeWithLimit starts three nodes with Redis and [limitConfig].
func startThreeWithLimit(t *testing.T, rateLimit string) []*harness.Node {
	t.Helper()
	nodes := harness.StartCluster(t, 3, limitConfig(harness.StartRedis(t).Addr, rateLimit))
	harness.WaitForRedis(t, nodes...)
	return nodes
}

// expectRemaining sends one request with a token, and checks that it is served with this X-RateLimit-Remaining.
func expectRemaining(t *testing.T, node *harness.Node, token string, want int) {
	t.Helper()
	resp := node.Get("/a", "Authorization", token)
	if got := resp.Header.Get("X-RateLimit-Remaining"); resp.Status != http.StatusOK || got != strconv.Itoa(want) {
		t.Errorf("got %d with X-RateLimit-Remaining: %s, want 200 with %d", resp.Status, got, want)
	}
}

// The client uses the nodes in turn, as behind a load balancer, and each response has one token less. What counts as
// small is the caller's own number, wherever it comes from. A rate is small below 20 a second (900,000 an hour are
// 250). A quota can have any size.
func TestClientCanCountAlongWithASmallLimit(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name       string
		rateLimit  string
		claims     map[string]any // of ann's token
		override   string
		wantNumber int // ann's own limit
	}{
		{name: "a rate", rateLimit: "{name: calls, key_by: user, rate: 100, per: hour}", wantNumber: 100},
		{name: "a quota", rateLimit: "{name: calls, key_by: user, quota: 1000, per: month}", wantNumber: 1000},
		{
			name:       "a small plan of a large rate",
			rateLimit:  "{name: calls, key_by: user, rate: 900000, per: hour, by_plan: {pro: 100}}",
			claims:     map[string]any{"plan": "pro"},
			wantNumber: 100,
		},
		{
			name:       "a small claim for a large rate",
			rateLimit:  `{name: calls, key_by: user, rate: 900000, per: hour, number_from: "claim:n"}`,
			claims:     map[string]any{"n": 100},
			wantNumber: 100,
		},
		{
			name:       "a small override of an unlimited quota",
			rateLimit:  "{name: calls, key_by: user, quota: unlimited, per: month}",
			override:   `{"limit": "calls", "key": "ann", "number": 1000}`,
			wantNumber: 1000,
		},
		{
			name:       "a large override of a quota",
			rateLimit:  "{name: calls, key_by: user, quota: 10, per: month}",
			override:   `{"limit": "calls", "key": "ann", "number": 5000000}`,
			wantNumber: 5_000_000,
		},
		{
			name:       "a large quota of a plan",
			rateLimit:  "{name: calls, key_by: user, quota: 10, per: month, by_plan: {pro: 5000000}}",
			claims:     map[string]any{"plan": "pro"},
			wantNumber: 5_000_000,
		},
		{
			name:       "a large quota from a claim",
			rateLimit:  `{name: calls, key_by: user, quota: 10, per: month, number_from: "claim:n"}`,
			claims:     map[string]any{"n": 5_000_000},
			wantNumber: 5_000_000,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			nodes := startThreeWithLimit(t, test.rateLimit)
			if test.override != "" {
				administer(t, nodes[0], "POST /overrides", test.override)
			}
			token := nodetest.TokenWith(t, test.claims)

			for i := range 6 { // twice around the three nodes
				sent := i + 1
				expectRemaining(t, nodes[i%len(nodes)], token, test.wantNumber-sent)
			}
		})
	}
}

// If the first node had leased tokens, they would be missing on the second one. But a rate below 20 a second is strict
// by default, so Redis decides each request.
func TestClientThatChangesNodesGetsItsWholeSmallLimit(t *testing.T) {
	t.Parallel()
	nodes := startThreeWithLimit(t, "{name: calls, key_by: user, rate: 100, per: day}") // no refill during the test
	token := "Bearer " + harness.Token(t, "ann")

	// A third of the requests go to one node, and the rest to another.
	for sent := 1; sent <= 34; sent++ {
		expectRemaining(t, nodes[0], token, 100-sent)
	}
	for sent := 35; sent <= 100; sent++ {
		expectRemaining(t, nodes[1], token, 100-sent)
	}

	expectServedOutOf30(t, nodes, "ann", "default", 0) // all 100 are used, so no node serves another
}

// With strict: false, a node counts requests itself and reports them to Redis later. A user whose plan changes between
// a small and a large quota still has one count.
func TestQuotaWithWriteBehindKeepsItsCountAcrossPlans(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: user, quota: 1000, per: month, by_plan: {pro: 2000000}, strict: false}"
	node := startThreeWithLimit(t, limit)[0]
	small := nodetest.TokenWith(t, map[string]any{"sub": "ann"})
	large := nodetest.TokenWith(t, map[string]any{"sub": "ann", "plan": "pro"})

	// Each response has the caller's current quota, less all of ann's requests so far.
	expectRemaining(t, node, small, 1000-1)
	expectRemaining(t, node, large, 2_000_000-2)
	expectRemaining(t, node, large, 2_000_000-3)
	expectRemaining(t, node, small, 1000-4)

	// The large quota really was counted by the node.
	nodetest.WaitForLog(t, node, `"limit_source":"write_behind"`)
}

// Unless the file says otherwise, a rate is strict below 20 a second, and a quota always. Each plan is judged by its
// own rate. Neither an unlimited rate nor a concurrency limit is ever strict.
func TestAdminAPISaysForWhomALimitIsStrict(t *testing.T) {
	t.Parallel()
	tests := []struct {
		rateLimit        string
		wantStrict       bool
		wantStrictForPro bool
	}{
		{rateLimit: "{rps: 10, by_plan: {pro: 100}}", wantStrict: true},
		{rateLimit: "{rps: 100, by_plan: {pro: 10}}", wantStrictForPro: true},
		{rateLimit: "{rps: 10, by_plan: {pro: 5}, strict: false}"},
		{rateLimit: "{rps: 10, by_plan: {pro: unlimited}, strict: true}", wantStrict: true},
		{rateLimit: "{quota: 10, per: day, by_plan: {pro: unlimited}}", wantStrict: true, wantStrictForPro: true},
		{rateLimit: "{quota: 10, per: day, by_plan: {pro: unlimited}, strict: false}"},
		{rateLimit: "{concurrency: 1, by_plan: {pro: 2}}"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.rateLimit), func(t *testing.T) {
			node := startNode(t, proxiedConfig(noRedis, `
plans: {default: [], pro: []}
routes:
  - path: /a
    upstream: http://127.0.0.1:1
    auth_required: true
    rate_limit: `+test.rateLimit))

			var view struct {
				Routes []struct {
					Limits []struct {
						Strict bool            `json:"strict"`
						ByPlan map[string]bool `json:"strict_by_plan"`
					}
				}
			}
			node.AdminRequest("GET", "/cluster", "").JSON(t, &view)

			got := view.Routes[0].Limits[0]
			if got.Strict != test.wantStrict || got.ByPlan["pro"] != test.wantStrictForPro {
				t.Errorf("got %+v, want %t, and %t for pro", got, test.wantStrict, test.wantStrictForPro)
			}
		})
	}
}

// A rate is strict below 20 a second. For a caller with an override, its number decides.
func TestAdminAPISaysWhetherALimitIsStrictForACaller(t *testing.T) {
	t.Parallel()
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, "{name: calls, key_by: user, rps: 10}"))

	for override, want := range map[string]bool{
		`{"limit": "calls", "key": "ann", "for_s": 3600, "number": 19}`:      true,
		`{"limit": "calls", "key": "ann", "for_s": 3600, "number": 20}`:      false,
		`{"limit": "calls", "key": "ann", "for_s": 3600, "unlimited": true}`: false,
	} {
		administer(t, node, "POST /overrides", override)

		var usage map[string]any
		node.AdminRequest("GET", "/limits/calls?key=ann", "").JSON(t, &usage)
		if got := usage["strict"]; got != want {
			t.Errorf("with %s: got strict: %v, want %t", override, got, want)
		}
	}
}
