package jsonfields

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// startWithQuota starts a node with a writable admin port. Its route /a has the quota "calls", of 2 for each key.
func startWithQuota(t *testing.T, keyBy string) *harness.Node {
	t.Helper()
	return harness.StartCluster(t, 1, harness.Config{
		Token:    "the-admin-token-of-the-json-tests",
		Upstream: harness.StartUpstream(t).URL,
		Sections: `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: {name: calls, key_by: ` + keyBy + `, quota: 2, per: month}
`,
	})[0]
}

// hashOf returns the stand-in for a value, as the documentation tells operators to compute it.
func hashOf(value string) string {
	sum := sha256.Sum256([]byte(value))
	return fmt.Sprintf("hash:%x", sum[:16])
}

func TestOperatorsCanNameAValueInAnySpelling(t *testing.T) {
	t.Parallel()
	const datedModel = "us.anthropic.claude-3-7-sonnet-20250219-v1:0"
	longModel := strings.Repeat("m", 65)

	tests := []struct {
		name  string
		keyBy string
		body  string // from the user Ann
		typed string // the key as an operator writes it

		wantListed string
	}{
		{
			name:       "one part",
			keyBy:      `"json:email"`,
			body:       `{"email": "Bob@Example.com"}`,
			typed:      " BÓB@example.COM",
			wantListed: "bob@example.com",
		},
		{
			name:       "one part is not unescaped",
			keyBy:      `"json:model"`,
			body:       `{"model": "a,b%25"}`,
			typed:      "A,B%25",
			wantListed: "a,b%25",
		},
		{
			name:       "the user beside it keeps its case",
			keyBy:      `[user, "json:model"]`,
			body:       `{"model": "Large"}`,
			typed:      "Ann,LARGE",
			wantListed: "Ann,large",
		},
		{
			name:       "a comma and a percent sign in one of two parts",
			keyBy:      `[user, "json:model"]`,
			body:       `{"model": "A,b%2C"}`,
			typed:      "Ann,a%2CB%252C",
			wantListed: "Ann,a%2Cb%252c",
		},
		{
			name:       "a full-width comma",
			keyBy:      `[user, "json:model"]`,
			body:       `{"model": "a,b"}`,
			typed:      "Ann,a，b",
			wantListed: "Ann,a%2Cb",
		},
		{
			name:       "a dated model",
			keyBy:      `"json:model"`,
			body:       `{"model": "` + datedModel + `"}`,
			typed:      strings.ToUpper(datedModel),
			wantListed: datedModel,
		},
		{
			name:       "a dated model in one of two parts",
			keyBy:      `[user, "json:model"]`,
			body:       `{"model": "` + datedModel + `"}`,
			typed:      "Ann," + strings.ToUpper(datedModel),
			wantListed: "Ann," + datedModel,
		},
		{
			name:       "a part of more than 64 bytes is hashed",
			keyBy:      `[user, "json:model"]`,
			body:       `{"model": "` + longModel + `"}`,
			typed:      "Ann," + strings.ToUpper(longModel),
			wantListed: "Ann," + hashOf(longModel),
		},
		{
			name:       "a field with the name of a secret is hashed",
			keyBy:      `"json:auth.api_key"`,
			body:       `{"auth": {"api_key": "Planted"}}`,
			typed:      hashOf("planted"),
			wantListed: hashOf("planted"),
		},
		{
			name:       "an author is no secret",
			keyBy:      `"json:author"`,
			body:       `{"author": "Bob"}`,
			typed:      "BOB",
			wantListed: "bob",
		},
		{
			name:       "a value that imitates a hash is hashed",
			keyBy:      `"json:model"`,
			body:       `{"model": "HASH:1"}`,
			typed:      hashOf("hash:1"),
			wantListed: hashOf("hash:1"),
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			node := startWithQuota(t, test.keyBy)
			ann := as(t, "Ann")
			expectSteps(t, node, "/a", []step{{test.body, 200}, {test.body, 200}, {test.body, 429}}, ann...)

			expectUsage(t, node, map[string]int{test.wantListed: 2})
			expectUsed(t, node, "calls", test.wantListed, 2)
			expectUsed(t, node, "calls", test.typed, 2)

			refund := node.AdminRequest("POST", "/limits/calls?key="+url.QueryEscape(test.typed), `{"return": 1}`)
			refund.CheckStatus(t, "the refund", 200)
			expectSteps(t, node, "/a", []step{{test.body, 200}, {test.body, 429}}, ann...)

			override := fmt.Sprintf(`{"limit": "calls", "key": %q, "number": 3, "for_s": 7200}`, test.typed)
			node.AdminRequest("POST", "/overrides", override).CheckStatus(t, "the override", 200)
			expectSteps(t, node, "/a", []step{{test.body, 200}, {test.body, 429}}, ann...)
		})
	}
}

// expectUsage checks the keys in the usage list of the quota "calls", and what each has used.
func expectUsage(t *testing.T, node *harness.Node, want map[string]int) {
	t.Helper()
	var list struct {
		Callers []struct {
			Key  string
			Used int
		}
	}
	resp := node.AdminRequest("GET", "/limits/calls/usage", "")
	resp.JSON(t, &list)

	got := map[string]int{}
	for _, caller := range list.Callers {
		got[caller.Key] = caller.Used
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the usage %s, want %v", resp.Body, want)
	}
}

// The lookup would otherwise show an unused bucket.
func TestSecretFieldCannotBeLookedUpInClear(t *testing.T) {
	t.Parallel()
	node := startWithQuota(t, `"json:password"`)

	node.AdminRequest("GET", "/limits/calls?key=planted", "").CheckStatus(t, "the lookup", 400)
}

// Users type their password into the field for their name.
func TestLogHasNoValueOfTheBody(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    max_body_bytes: 8192
    require: {json: {kind: login}}
    rate_limit: {key_by: "json:email", rate: 1, per: day}
`)

	expectSteps(t, node, "/a", []step{
		{`{"kind": "login", "email": "planted"}`, 200},
		{`{"kind": "login", "email": "planted"}`, 429},
		{`{"kind": "planted"}`, 403},
		{`{"planted": planted}`, 400},
	})

	nodetest.WaitForLog(t, node, `"status":429`, `"limit_key":"hidden:`)
	nodetest.WaitForLog(t, node, `"status":403`)
	nodetest.WaitForLog(t, node, `"status":400`, "routes[0] uses fields of the body, and the body is invalid JSON")
	if line := node.Log.Line("planted"); line != "" {
		t.Errorf("the log has a value of the body: %s", line)
	}
}
