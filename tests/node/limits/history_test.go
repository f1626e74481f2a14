package limits

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// historyNode is a single node without Redis, whose clock stands at noon on 2026-11-10 until the test advances it.
type historyNode struct {
	*harness.Node

	clock *testutil.Clock
}

// startHistoryNode starts a [historyNode]. Its quotas should name their time_zone.
func startHistoryNode(t *testing.T, sections string) historyNode {
	t.Helper()
	return startHistoryNodeWith(t, harness.Config{Sections: sections}, node.Options{})
}

// startHistoryNodeWith is like [startHistoryNode], with further settings and options.
func startHistoryNodeWith(t *testing.T, config harness.Config, options node.Options) historyNode {
	t.Helper()
	config.Token = "an-admin-token-of-the-tests"
	config.Upstream = harness.StartUpstream(t).URL
	clock := testutil.NewClock(time.Date(2026, time.November, 10, 12, 0, 0, 0, time.UTC))
	options.Now = clock.Now

	started := harness.StartWithOptions(t, config.YAML(), options)
	started.Token = config.Token
	return historyNode{Node: started, clock: clock}
}

// bearer is like [bearer], with a token that is valid by the node's clock.
func (n historyNode) bearer(t *testing.T, more claims) []string {
	t.Helper()
	all := claims{"exp": n.clock.Now().Add(time.Hour).Unix()}
	maps.Copy(all, more)
	return bearer(t, all)
}

// historyRow is a row of a history.
type historyRow struct {
	Key, Day, Route, Split string
	Used                   int
}

// expectHistory checks the rows of the quota calls that the admin port lists for a query, such as "by=day".
func (n historyNode) expectHistory(t *testing.T, query string, want ...historyRow) {
	t.Helper()
	n.expectRows(t, "/limits/calls/history?"+query, want...)
}

// expectRows checks the rows in the response of the admin port to a GET request.
func (n historyNode) expectRows(t *testing.T, target string, want ...historyRow) {
	t.Helper()
	resp := n.For(t).AdminRequest(http.MethodGet, target, "")
	resp.CheckStatus(t, "the history", http.StatusOK)

	var history struct{ Rows []historyRow }
	resp.JSON(t, &history)
	if !slices.Equal(history.Rows, want) {
		t.Errorf("%s:\ngot  %+v\nwant %+v", target, history.Rows, want)
	}
}

// routesSplitBy returns the route /api, whose quota calls counts by the claim org, and has this split_by.
func routesSplitBy(splitBy string) string {
	return `
routes:
  - path: /api
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: calls, key_by: "claim:org", quota: 1000, per: month, time_zone: UTC, history_days: 40,
      split_by: "` + splitBy + `"}
`
}

func TestHistoryIsSplitByARequestValue(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		splitBy string
		claims  claims
		headers []string
		body    string

		wantSplit string
	}{
		{name: "user", splitBy: "user", claims: claims{"sub": "bob"}, wantSplit: "bob"},
		{name: "claim", splitBy: "claim:team", claims: claims{"team": "sales"}, wantSplit: "sales"},
		{name: "header", splitBy: "header:X-Project", headers: []string{"X-Project", "shop"}, wantSplit: "shop"},
		{name: "address", splitBy: "ip", wantSplit: "127.0.0.1"},
		{name: "JSON field", splitBy: "json:model", body: `{"model": "small"}`, wantSplit: "small"},
		{
			name:      "a JSON field is in lower case, as in key_by",
			splitBy:   "json:model",
			body:      `{"model": "Small"}`,
			wantSplit: "small",
		},

		{name: "missing claim", splitBy: "claim:team", wantSplit: ""},
		{name: "missing header", splitBy: "header:X-Project", wantSplit: ""},
		{name: "missing JSON field", splitBy: "json:model", body: `{}`, wantSplit: ""},
		{name: "missing secret", splitBy: "cookie:session", wantSplit: ""},

		{
			name:      "a cookie is hashed",
			splitBy:   "cookie:session",
			headers:   []string{"Cookie", "session=abc"},
			wantSplit: secret.Hash("abc"),
		},
		{
			name:      "a header with the name of a secret is hashed",
			splitBy:   "header:X-Provider-Token",
			headers:   []string{"X-Provider-Token", "abc"},
			wantSplit: secret.Hash("abc"),
		},
		{
			name:      "a JSON field with the name of a secret is hashed",
			splitBy:   "json:password",
			body:      `{"password": "abc"}`,
			wantSplit: secret.Hash("abc"),
		},
		{
			name:      "a dated model is not taken for a token",
			splitBy:   "json:model",
			body:      `{"model": "large-model-20261101"}`,
			wantSplit: "large-model-20261101",
		},
		{
			name:      "nor is the ID of a user",
			splitBy:   "user",
			claims:    claims{"sub": "00u1a2B3c4D5e6F7g8H9"},
			wantSplit: "00u1a2B3c4D5e6F7g8H9",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startHistoryNode(t, routesSplitBy(test.splitBy))
			caller := claims{"org": "acme"}
			maps.Copy(caller, test.claims)
			headers := slices.Concat(node.bearer(t, caller), test.headers, []string{"Content-Type", "application/json"})

			harness.Request(t, http.MethodPost, node.URL("/api"), test.body, headers...).CheckStatus(t, "/api", 200)

			node.expectHistory(t, "",
				historyRow{Key: "acme", Day: "2026-11-10", Route: "/api", Split: test.wantSplit, Used: 1})
		})
	}
}

// A split is stored for months, and is shown in terminals. It must not reveal a secret, or imitate another row.
func TestSplitsThatClientsChooseAreSafeToShow(t *testing.T) {
	t.Parallel()
	node := startHistoryNode(t, routesSplitBy("query:project"))

	tests := []struct{ name, sent, want string }{
		{"letters of any language", "Käse 日本", "Käse 日本"},
		{"like a token", "sk_live_0123456789abcde", secret.Hash("sk_live_0123456789abcde")},
		{"like a hash", secret.Hash("a"), secret.Hash(secret.Hash("a"))},
		{"128 bytes", strings.Repeat("a", 128), strings.Repeat("a", 128)},
		{"129 bytes", strings.Repeat("a", 129), secret.Hash(strings.Repeat("a", 129))},
		{"too long once it is quoted", strings.Repeat("\x01", 40), secret.Hash(strings.Repeat("\x01", 40))},
		{"the separator of stored rows", "a\tb", `"a\tb"`},
		{"an escape sequence", "\x1b[2J", `"\x1b[2J"`},
		{"invalid UTF-8", "a\xff", `"a\xff"`},
		{"like a quoted value", `"a\tb"`, `"\"a\\tb\""`},
		{"like the row for further values", "(other)", `"(other)"`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			org := test.name // so that each case has a history of its own
			caller := node.bearer(t, claims{"org": org})

			node.For(t).Get("/api?project="+url.QueryEscape(test.sent), caller...).CheckStatus(t, "/api", 200)

			node.expectHistory(t, "by=split&key="+url.QueryEscape(org), historyRow{Key: org, Split: test.want, Used: 1})
		})
	}
}

// Otherwise the upstream could work for one project, while the history names another.
func TestUpstreamGetsOnlyTheSplitThatIsRecorded(t *testing.T) {
	t.Parallel()
	node := startHistoryNode(t, routesSplitBy("header:X-Project"))
	headers := append(node.bearer(t, claims{"org": "acme"}), "X-Project", "first", "X-Project", "second")

	request := nodetest.Received(t, node.Get("/api", headers...))

	if got := request.Headers["X-Project"]; !slices.Equal(got, []string{"first"}) {
		t.Errorf("the upstream got X-Project: %q, want only the first", got)
	}
	node.expectHistory(t, "by=split", historyRow{Key: "acme", Split: "first", Used: 1})
}

func TestHistoryGoesOnWhenThePlanChanges(t *testing.T) {
	t.Parallel()
	const calls = `key_by: "claim:org", per: month, time_zone: UTC, history_days: 40, split_by: user`
	tests := []struct{ name, limit, sections string }{
		{
			name:  "a quota in each plan",
			limit: "plan|claim:org/quota-month",
			sections: `
plans:
  default: {quota: 2, ` + calls + `}
  pro: {quota: unlimited, ` + calls + `}
routes: [{path: /api, respond: {}, auth_required: true}]`,
		},
		{
			name:  "by_plan",
			limit: "calls",
			sections: `
plans: {default: [], pro: []}
routes:
  - path: /api
    respond: {}
    auth_required: true
    rate_limit: {name: calls, quota: 2, ` + calls + `, by_plan: {pro: unlimited}}`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startHistoryNode(t, test.sections)
			ann := node.bearer(t, claims{"org": "acme", "sub": "ann"})
			bobAfterUpgrade := node.bearer(t, claims{"org": "acme", "sub": "bob", "plan": "pro"})

			expectStatuses(t, node.Node, "/api", 3, "2×200 1×429", ann...)
			expectStatuses(t, node.Node, "/api", 3, "3×200", bobAfterUpgrade...)

			node.expectRows(t, "/limits/"+url.PathEscape(test.limit)+"/history",
				historyRow{Key: "acme", Day: "2026-11-10", Route: "/api", Split: "ann", Used: 2},
				historyRow{Key: "acme", Day: "2026-11-10", Route: "/api", Split: "bob", Used: 3})
		})
	}
}

// Such callers are counted by address, and strangers can have any number of those.
func TestAnonymousCallersHaveNoHistory(t *testing.T) {
	t.Parallel()
	node := startHistoryNode(t, strings.Replace(routesSplitBy("user"), "auth_required", "auth_optional", 1))

	node.Get("/api").CheckStatus(t, "without a token", 200)
	node.Get("/api", node.bearer(t, claims{})...).CheckStatus(t, "without the claim org", 200)
	node.Get("/api", node.bearer(t, claims{"org": "acme"})...).CheckStatus(t, "a customer", 200)

	node.expectHistory(t, "by=key", historyRow{Key: "acme", Used: 1})
	node.expectHistory(t, "key=127.0.0.1")
	expectJSON(t, node.AdminRequest(http.MethodGet, "/limits/calls/usage", ""), `"key":"127.0.0.1"`, `"used":2`)
}

// shopRoutes has two routes that share the quota calls, and a usage route. The quota credits has no history.
const shopRoutes = `
defaults: {auth_required: true}
routes:
  - {path: /usage, respond: {usage: [calls, credits]}}
  - path: /search
    respond: {}
    rate_limit:
      - {name: calls, key_by: "claim:org", quota: 1000, per: month, time_zone: UTC, history_days: 40, split_by: user}
      - {name: credits, key_by: "claim:org", quota: 100, per: lifetime}
  - path: /v1/export
    name: export
    respond: {}
    rate_limit:
      - {name: calls, key_by: "claim:org", quota: 1000, per: month, time_zone: UTC, history_days: 40, cost: 10}
      - {name: speed, key_by: user, rps: 1000}
`

// startShop starts a node with [shopRoutes], sends two days of requests, and leaves the clock on 2026-11-11.
func startShop(t *testing.T) historyNode {
	t.Helper()
	node := startHistoryNode(t, shopRoutes)

	expectStatuses(t, node.Node, "/search", 2, "2×200", node.bearer(t, claims{"org": "acme", "sub": "ann"})...)
	expectStatuses(t, node.Node, "/search", 5, "5×200", node.bearer(t, claims{"org": "globex", "sub": "gus"})...)

	node.clock.Advance(24 * time.Hour)
	expectStatuses(t, node.Node, "/search", 1, "1×200", node.bearer(t, claims{"org": "acme", "sub": "bob"})...)
	expectStatuses(t, node.Node, "/v1/export", 1, "1×200", node.bearer(t, claims{"org": "acme", "sub": "bob"})...)

	return node
}

func TestCallersSeeOnlyTheirOwnHistory(t *testing.T) {
	t.Parallel()
	node := startShop(t)
	acme := node.bearer(t, claims{"org": "acme"})

	days := []historyRow{
		{Key: "acme", Day: "2026-11-10", Used: 2},
		{Key: "acme", Day: "2026-11-11", Used: 11}, // a search, and an export for 10
	}
	tests := []struct {
		query string
		want  []historyRow
	}{
		{"by=day", days},
		{"by=day&key=globex", days},
		{"by=day,key&key=", days},
		{"by=day&from=2026-11-11", days[1:]},
		{"by=day&to=2026-11-10", days[:1]},
		{"by=route%2Csplit", []historyRow{
			{Key: "acme", Route: "/search", Split: "ann", Used: 2},
			{Key: "acme", Route: "/search", Split: "bob", Used: 1},
			{Key: "acme", Route: "export", Used: 10},
		}},
	}
	for _, test := range tests {
		t.Run(test.query, func(t *testing.T) {
			var usage struct {
				Quotas []struct{ History []historyRow }
			}
			resp := node.For(t).Get("/usage?"+test.query, acme...)
			resp.JSON(t, &usage)

			if len(usage.Quotas) == 0 || !slices.Equal(usage.Quotas[0].History, test.want) {
				t.Errorf("got %s, want the history %+v", resp.Body, test.want)
			}
		})
	}
}

func TestOwnUsageHasAHistoryOnlyWhereItIsAskedForAndKept(t *testing.T) {
	t.Parallel()
	node := startShop(t)
	const (
		calls   = `"name":"calls","used":0,"limit":1000,"remaining":1000,"resets_at":"2026-12-01T00:00:00Z"`
		credits = `"name":"credits","used":0,"limit":100,"remaining":100,"resets_at":null`
	)
	tests := []struct {
		name   string
		target string
		caller claims
		want   string
	}{
		{
			name:   "without by",
			target: "/usage?from=2026-11-01",
			caller: claims{"org": "idle"},
			want:   `{"quotas":[{` + calls + `},{` + credits + `}]}`,
		},
		{
			name:   "without rows",
			target: "/usage?by=day",
			caller: claims{"org": "idle"},
			want:   `{"quotas":[{` + calls + `,"history":[]},{` + credits + `}]}`,
		},
		{
			name:   "without the claim that is the key",
			target: "/usage?by=day",
			caller: claims{"org": ""},
			want:   `{"quotas":[]}`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := node.For(t).Get(test.target, node.bearer(t, test.caller)...).Body; got != test.want {
				t.Errorf("got  %s\nwant %s", got, test.want)
			}
		})
	}
}

func TestOwnHistoryRefusesABadQuery(t *testing.T) {
	t.Parallel()
	node := startShop(t)
	acme := node.bearer(t, claims{"org": "acme"})

	for _, query := range []string{
		"by=week",
		"by=day,",
		"by=day&from=yesterday",
		"by=day&to=2026-11-31",
		"by=day&from=2026-11-11&to=2026-11-10",
		"by=day&from=2026-11-12", // tomorrow
	} {
		t.Run(query, func(t *testing.T) {
			node.For(t).Get("/usage?"+query, acme...).CheckProblem(t, http.StatusBadRequest, "bad-usage-query")
		})
	}

	// Days that have expired are no error, because another quota can still have them.
	resp := node.Get("/usage?by=day&to=2025-11-11", acme...)
	if resp.Status != http.StatusOK || strings.Contains(resp.Body, "history") {
		t.Errorf("got %d and %s for expired days, want 200 without a history", resp.Status, resp.Body)
	}
}
