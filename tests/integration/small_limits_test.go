package integration

import (
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startThreeWithLimit starts three nodes with [callsConfig].
func startThreeWithLimit(t *testing.T, limit string) []*harness.Node {
	t.Helper()
	nodes := harness.StartCluster(t, 3, callsConfig(harness.StartRedis(t).Addr, "key_by: user, "+limit))
	harness.WaitForRedis(t, nodes...)
	return nodes
}

// expectRemaining sends one request as Ann, with more claims, and checks that it is served with this header.
func expectRemaining(t *testing.T, n *harness.Node, claims map[string]any, want int) {
	t.Helper()

	all := map[string]any{"iss": "api-gateway", "sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	resp := n.Get("/a", "Authorization", "Bearer "+harness.SignToken(t, "HS256", harness.Secret, all))

	if got := resp.Header.Get("X-RateLimit-Remaining"); resp.Status != http.StatusOK || got != strconv.Itoa(want) {
		t.Errorf("got %d with X-RateLimit-Remaining: %s, want 200 with %d", resp.Status, got, want)
	}
}

// The client uses the nodes in turn, as behind a load balancer.
func TestClientCanCountAlongWithASmallLimit(t *testing.T) {
	t.Parallel()

	for _, test := range []struct {
		limit    string
		claims   map[string]any
		override string
		number   int // the caller's own
	}{
		{limit: "rate: 100, per: hour", number: 100},
		{limit: "quota: 1000, per: month", number: 1000},
		{limit: "rate: 900000, per: hour, by_plan: {pro: 100}", claims: map[string]any{"plan": "pro"}, number: 100},
		{limit: `rate: 900000, per: hour, number_from: "claim:n"`, claims: map[string]any{"n": 100}, number: 100},
		{limit: "quota: unlimited, per: month", override: `"number": 1000`, number: 1000},
	} {
		t.Run(testutil.CaseName(test.limit), func(t *testing.T) {
			nodes := startThreeWithLimit(t, test.limit)
			if test.override != "" {
				administer(t, nodes[0], "POST /overrides", `{"limit": "calls", "key": "ann", `+test.override+`}`)
			}

			for i := range 6 {
				expectRemaining(t, nodes[i%len(nodes)], test.claims, test.number-1-i)
			}
		})
	}
}

func TestClientThatChangesNodesGetsItsWholeSmallLimit(t *testing.T) {
	t.Parallel()
	nodes := startThreeWithLimit(t, "rate: 100, per: day") // no token is refilled during the test

	n := nodes[0]
	for sent := range 100 {
		if sent == 34 {
			n = nodes[1]
		}
		expectRemaining(t, n, nil, 99-sent)
	}

	expectServed(t, nodes, "ann", "default", 0)
}

func TestQuotaKeepsItsCountAcrossTheThresholdForWriteBehind(t *testing.T) {
	t.Parallel()
	n := startThreeWithLimit(t, "quota: 1000, per: month, by_plan: {pro: 2000000}")[0]
	pro := map[string]any{"plan": "pro"}

	expectRemaining(t, n, nil, 999)
	expectRemaining(t, n, pro, 1_999_998)
	expectRemaining(t, n, pro, 1_999_997)
	expectRemaining(t, n, nil, 996)

	testutil.Eventually(t, "the large plan has used write-behind", func() bool {
		return strings.Contains(n.Log.String(), `"limit_source":"write_behind"`)
	})
}

func TestAdminAPISaysForWhomALimitIsStrict(t *testing.T) {
	t.Parallel()

	f := func(limit string, want, wantForPro bool) {
		t.Helper()
		config := callsConfig("", limit)
		config.Routes = []string{`path: /a, upstream: "http://127.0.0.1:1", auth_required: true, rate_limit: {` + limit + `}`}
		n := harness.Start(t, config.YAML())
		n.Token = config.Token

		var view struct {
			Routes []struct {
				Limits []struct {
					Strict bool            `json:"strict"`
					ByPlan map[string]bool `json:"strict_by_plan"`
				}
			}
		}
		n.AdminRequest("GET", "/cluster", "").JSON(t, &view)

		if got := view.Routes[0].Limits[0]; got.Strict != want || got.ByPlan["pro"] != wantForPro {
			t.Errorf("%s: got %+v, want %t, and %t for pro", limit, got, want, wantForPro)
		}
	}
	f("rps: 10, by_plan: {pro: 100}", true, false)
	f("rps: 100, by_plan: {pro: 10}", false, true)
	f("rps: 10, by_plan: {pro: 5}, strict: false", false, false)
	f("rps: 10, by_plan: {pro: unlimited}, strict: true", true, false)
	f("quota: 10, per: day, by_plan: {pro: unlimited}", true, false)
	f("concurrency: 1, by_plan: {pro: 2}", false, false)
}

func TestAdminAPISaysWhetherALimitIsStrictForACaller(t *testing.T) {
	t.Parallel()
	n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "key_by: user, rps: 10"))

	for override, want := range map[string]bool{`"number": 19`: true, `"number": 20`: false, `"unlimited": true`: false} {
		administer(t, n, "POST /overrides", `{"limit": "calls", "key": "ann", "for_s": 3600, `+override+`}`)

		var usage map[string]any
		n.AdminRequest("GET", "/limits/calls?key=ann", "").JSON(t, &usage)
		if got := usage["strict"]; got != want {
			t.Errorf("with %s: got strict: %v, want %t", override, got, want)
		}
	}
}
