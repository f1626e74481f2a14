package access

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// An OAuth client asks its authorization server for the scopes in the challenge (RFC 6750 section 3).
func TestChallengeNamesTheRequiredScopes(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, require, wantParameter string }{
		{"one scope", `{scope: "files:read"}`, `, scope="files:read"`},
		{"a URL and a name", `{scope: "https://a.example/read write"}`, `, scope="https://a.example/read write"`},
		{"any white space", `{scope: " read \t write\n"}`, `, scope="read write"`},
		{"a quote and a backslash", `{scope: 'a"b c\d'}`, `, scope="a\"b c\\d"`},
		{"a control character", `{scope: "a\x01b"}`, ""},
		{"claims stay private", `{claims: {role: admin}}`, ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			node, _ := nodetest.Start(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    auth_required: true
    require: `+test.require)
			tokenWithOtherScope := nodetest.TokenWith(t, map[string]any{"scope": "other"})

			for authorization, challenge := range map[string]string{
				"":                  `Bearer realm="api-gateway"`,
				"Bearer a.b.c":      `Bearer realm="api-gateway", error="invalid_token"`,
				tokenWithOtherScope: `Bearer realm="api-gateway", error="insufficient_scope"`,
			} {
				got := node.Get("/a", "Authorization", authorization).Header.Get("WWW-Authenticate")
				if want := challenge + test.wantParameter; got != want {
					t.Errorf("Authorization %q: got the challenge %s, want %s", authorization, got, want)
				}
			}
		})
	}
}
