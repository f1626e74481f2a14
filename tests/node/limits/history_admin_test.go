package limits

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestHistoryIsSummedOverWhatByLeavesOut(t *testing.T) {
	t.Parallel()
	node := startShop(t)

	all := []historyRow{
		{Key: "acme", Day: "2026-11-10", Route: "/search", Split: "ann", Used: 2},
		{Key: "acme", Day: "2026-11-11", Route: "/search", Split: "bob", Used: 1},
		{Key: "acme", Day: "2026-11-11", Route: "export", Used: 10},
		{Key: "globex", Day: "2026-11-10", Route: "/search", Split: "gus", Used: 5},
	}
	tests := []struct {
		query string
		want  []historyRow
	}{
		{"", all},
		{"by=split,+route,+day", all},
		{"key=acme", all[:3]},
		{"key=nobody", nil},
		{"from=2026-11-11", all[1:3]},
		{"key=acme&to=2026-11-10", all[:1]},
		{"by=key", []historyRow{{Key: "acme", Used: 13}, {Key: "globex", Used: 5}}},
		{"key=acme&by=route", []historyRow{
			{Key: "acme", Route: "/search", Used: 3},
			{Key: "acme", Route: "export", Used: 10},
		}},
	}
	for _, test := range tests {
		t.Run(test.query, func(t *testing.T) { node.expectHistory(t, test.query, test.want...) })
	}
}

func TestHistoryNamesItsDays(t *testing.T) {
	t.Parallel()
	node := startShop(t)

	resp := node.AdminRequest(http.MethodGet, "/limits/calls/history?key=nobody&to=2030-01-01", "")

	expectJSON(t, resp, `"limit":"calls"`, `"from":"2026-11-01"`, `"to":"2026-11-11"`)
	expectJSON(t, resp, `"provisional":true`, `"rows":[]`)
}

// Without history_days, only the current period and the previous one are kept.
func TestHistoryKeepsTheBillsOfOlderPeriods(t *testing.T) {
	t.Parallel()
	node := startShop(t)

	node.clock.Advance(51 * 24 * time.Hour) // to 2027-01-01, which is 32 days after the end of November

	node.expectHistory(t, "by=key")
	node.expectHistory(t, "by=key&to=2026-11-30", historyRow{Key: "acme", Used: 13}, historyRow{Key: "globex", Used: 5})
	expectJSON(t, node.AdminRequest(http.MethodGet, "/limits/calls/usage?period=2026-11", ""), `"used":13`, `"used":5`)
}

func TestUsageOfALifetimeHasNoStartAndNoEnd(t *testing.T) {
	t.Parallel()
	node := startShop(t)

	var usage map[string]any
	node.AdminRequest(http.MethodGet, "/limits/credits/usage", "").JSON(t, &usage)

	if usage["period"] != "lifetime" || usage["start"] != nil || usage["end"] != nil {
		t.Errorf("got %v, want the period lifetime without start and end", usage)
	}
}

func TestBadHistoryQuerySaysWhatIsAllowed(t *testing.T) {
	t.Parallel()
	node := startShop(t)

	tests := []struct {
		target     string
		wantStatus int
		wantError  string
	}{
		{"/limits/other/history", 404, "see gateway limits list"},
		{"/limits/credits/history", 400, "must be a quota with history_days"},
		{"/limits/speed/history", 400, "must be a quota"},
		{"/limits/calls/history?format=xml", 400, "json, csv"},
		{"/limits/calls/history?by=week", 400, "must be some of key, day, route, split, separated by commas"},
		{"/limits/calls/history?from=11/10/2026", 400, "must be a date such as 2026-11-30"},
		{"/limits/calls/history?to=2026-11", 400, "must be a date such as 2026-11-30"},
		{"/limits/calls/history?from=2026-11-11&to=2026-11-10", 400, "must not be after to, which is 2026-11-10"},
		{"/limits/calls/history?from=2026-11-12", 400, "must be at most 2026-11-11, which is today in UTC"},
		{"/limits/calls/history?to=2025-11-11", 400, "because earlier days have expired"},
	}
	for _, test := range tests {
		t.Run(test.target, func(t *testing.T) {
			resp := node.For(t).AdminRequest(http.MethodGet, test.target, "")

			if resp.Status != test.wantStatus || !strings.Contains(resp.Body, test.wantError) {
				t.Errorf("got %d %s, want %d with %q", resp.Status, resp.Body, test.wantStatus, test.wantError)
			}
		})
	}
}

// Clients choose some splits, and an operator opens the export in a spreadsheet.
func TestHistoryAsCSVHasNoFormulas(t *testing.T) {
	t.Parallel()
	node := startHistoryNode(t, routesSplitBy("query:project"))
	for _, project := range []string{"=1+1", "a,b", "a;-1"} {
		node.Get("/api?project="+url.QueryEscape(project), node.bearer(t, claims{"org": "@acme"})...)
	}
	node.AdminRequest(http.MethodPost, "/limits/calls?key=@acme", `{"return": 1}`).CheckStatus(t, "the refund", 200)

	resp := node.AdminRequest(http.MethodGet, "/limits/calls/history?format=csv", "")

	// The refund stays a number.
	const want = `key,day,route,split,used
'@acme,2026-11-10,,,-1
'@acme,2026-11-10,/api,'=1+1,1
'@acme,2026-11-10,/api,"a,b",1
'@acme,2026-11-10,/api,a;'-1,1
`
	if resp.Body != want {
		t.Errorf("got\n%s\nwant\n%s", resp.Body, want)
	}
	nodetest.CheckHeaders(t, "the export", resp.Header, map[string]string{
		"Content-Type":           "text/csv; charset=utf-8",
		"X-Usage-Provisional":    "true",
		"X-Usage-Counting-Since": "2026-11-10T12:00:00Z",
		"X-Usage-Warning":        "",
	})
}

// A part of the rows would look like a smaller bill.
func TestHistoryThatDoesNotFitIsAnError(t *testing.T) {
	t.Parallel()
	const maxRows = 64 // one for each KiB of memory
	config := harness.Config{
		// With so little memory, the defaults of these limits would refuse requests.
		Server:   "drain_delay_ms: 0, max_in_flight: 99, max_in_flight_per_client: 99, max_connections_per_client: 99",
		Sections: routesSplitBy("query:project"),
	}
	node := startHistoryNodeWith(t, config, node.Options{MemoryLimit: maxRows << 10})
	acme := node.bearer(t, claims{"org": "acme"})
	list := func() (status int, body string) {
		resp := node.AdminRequest(http.MethodGet, "/limits/calls/history", "")
		return resp.Status, resp.Body
	}

	for i := range maxRows {
		node.Get(fmt.Sprint("/api?project=", i), acme...).CheckStatus(t, "/api", 200)
	}
	if status, body := list(); status != http.StatusOK {
		t.Errorf("with the most rows: got %d %s, want 200", status, body)
	}

	node.Get("/api?project=another", acme...)
	const advice = "more than 64 rows, which is the most that this node can list; ask for fewer days"
	if status, body := list(); status != http.StatusServiceUnavailable || !strings.Contains(body, advice) {
		t.Errorf("with one more: got %d %s, want 503 with %q", status, body, advice)
	}
	node.expectHistory(t, "by=day", historyRow{Key: "acme", Day: "2026-11-10", Used: maxRows + 1})
}

func TestHistoryOfALongKeyHasTheHashOfTheUsageList(t *testing.T) {
	t.Parallel()
	node := startHistoryNode(t, routesSplitBy("user"))
	org := strings.Repeat("a", 200)
	node.Get("/api", node.bearer(t, claims{"org": org})...).CheckStatus(t, "/api", 200)

	var usage struct{ Callers []struct{ Key string } }
	node.AdminRequest(http.MethodGet, "/limits/calls/usage", "").JSON(t, &usage)
	if len(usage.Callers) != 1 || !strings.HasPrefix(usage.Callers[0].Key, limiter.HashPrefix) {
		t.Fatalf("the usage lists %+v, want one hashed key", usage.Callers)
	}
	want := historyRow{Key: usage.Callers[0].Key, Used: 1}

	node.expectHistory(t, "by=key", want)
	node.expectHistory(t, "by=key&key="+org, want)

	// The hash finds no rows, which must not look like a caller who has used nothing.
	resp := node.AdminRequest(http.MethodGet, "/limits/calls/history?key="+url.QueryEscape(want.Key), "")
	if !strings.Contains(resp.Body, `"warning":"if a list or the log has hashed or quoted this key`) {
		t.Errorf("by its hash: got %s, want a warning", resp.Body)
	}
}
