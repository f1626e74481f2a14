package operations

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// statusOf returns the node's problems and notes, each in a line with its cause.
func statusOf(t *testing.T, n *harness.Node) (problems, notes string) {
	t.Helper()
	var view struct {
		Problems, Notes []struct{ Text, Cause string }
	}
	n.AdminRequest("GET", "/cluster", "").JSON(t, &view)

	for _, p := range view.Problems {
		problems += p.Text + ": " + p.Cause + "\n"
	}
	for _, p := range view.Notes {
		notes += p.Text + ": " + p.Cause + "\n"
	}
	return problems, notes
}

func TestIssuerWithoutKeysIsAProblem(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, harness.Config{
		JWT:    `jwks_url: "http://127.0.0.1:1/keys?api_key=hunter2", jwks_allow_http: true, issuer: a, audience: b`,
		Routes: []string{`path: /a, respond: {}, auth_required: true`},
	}.YAML())

	var problems string
	testutil.Eventually(t, "the status has the problem and its cause", func() bool {
		problems, _ = statusOf(t, n)
		return strings.Contains(problems, "a JWT issuer has no keys") && strings.Contains(problems, "connection refused")
	})

	if line := n.Log.Line("hunter2"); line != "" || strings.Contains(problems, "hunter2") {
		t.Errorf("the query of jwks_url is in the status %q or in the log line %q", problems, line)
	}
}

// The other node gets the requests. The two routes have the same label, and their requests must count once.
func TestUnmatchedRequestsGetANote(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 2, harness.Config{
		Routes: []string{`path: /a, methods: [GET], respond: {}`, `path: /a, methods: [PUT], respond: {}`},
	})
	for range 5 {
		nodes[1].Get("/a")
	}
	for range 6 {
		nodes[1].Get("/removed")
	}

	testutil.Eventually(t, "the status has a note, and no problem", func() bool {
		problems, notes := statusOf(t, nodes[0])
		return problems == "" && strings.HasPrefix(notes, "6 of 11 requests match no route")
	})
}
