package limits

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// startRecipe runs the first routes below a heading of a guide. The clock stands still, so no rate refills.
func startRecipe(t *testing.T, guide, heading, sections string) *harness.Node {
	t.Helper()
	return startRecipeWith(t, harness.StartUpstream(t), guide, heading, sections)
}

// startRecipeWith is like startRecipe, with a given upstream for all routes.
func startRecipeWith(t *testing.T, upstream *harness.Upstream, guide, heading, sections string) *harness.Node {
	t.Helper()
	page, err := os.ReadFile(harness.Path(guide))
	if err != nil {
		t.Fatal(err)
	}

	routes := regexp.MustCompile("(?s)# " + heading + ".*?\n(routes:.*?)```").FindStringSubmatch(string(page))[1]
	routes = regexp.MustCompile(`http://\w+:8080`).ReplaceAllString(routes, upstream.URL)

	now := time.Now()
	return harness.StartWithClock(t, nodetest.ConfigFile(routes+sections), func() time.Time { return now })
}

// A preflight has no token. If the quota applied to it, the address would be limited to 10, however large the plan.
func TestRecipeForPreflightsUsesNoQuota(t *testing.T) {
	t.Parallel()
	node := startRecipe(t, "docs/guides/headers-and-cors.md", "If the upstream does its own CORS", `
plans: {default: [], pro: []}
defaults: {rate_limit: {name: calls, key_by: user, quota: 10, per: month, by_plan: {pro: 100000}}}`)
	token := nodetest.TokenWith(t, map[string]any{"plan": "pro"})

	const calls = 30 // more than the quota of 10, and fewer than the 100 preflights a second that the guide allows
	for i := range calls {
		preflight := harness.Request(t, http.MethodOptions, node.URL("/api/a"), "",
			"Origin", "https://app.example.com", "Access-Control-Request-Method", http.MethodGet)
		call := node.Get("/api/a", "Authorization", token)
		if preflight.Status != http.StatusOK || call.Status != http.StatusOK {
			t.Fatalf("call %d: got status %d, and %d for its preflight", i+1, call.Status, preflight.Status)
		}
	}

	if got := nodetest.LimitOf(t, node, "calls", "ann").Used; got != calls {
		t.Errorf("%d calls are billed, want %d", got, calls)
	}
}

// The guide allows a user 10 calls of a tool in a minute. Inventing or omitting its name in the header must not raise
// that.
func TestRecipeForMCPHoldsWithAnyToolName(t *testing.T) {
	t.Parallel()
	node := startRecipe(t, "docs/guides/language-models.md", "MCP servers", "")
	const body = `{"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "search"}}`

	for user, headersOf := range map[string]func(call int) []string{
		"true-name":      func(int) []string { return []string{"Mcp-Name", "search"} },
		"invented-names": func(call int) []string { return []string{"Mcp-Name", fmt.Sprint("tool", call)} },
		"older-client":   func(int) []string { return nil },
	} {
		token := nodetest.TokenWith(t, map[string]any{"sub": user, "scope": "mcp:tools"})

		served := 0
		for call := range 60 { // any number above 10; the clock stands still
			headers := append(headersOf(call), "Authorization", token, "Content-Type", "application/json")
			if harness.Request(t, http.MethodPost, node.URL("/mcp"), body, headers...).Status == http.StatusOK {
				served++
			}
		}

		if served != 10 {
			t.Errorf("%s: %d calls are served, want 10", user, served)
		}
	}
}
