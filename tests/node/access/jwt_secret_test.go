package access

import (
	"encoding/base64"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/cli"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	oldSecret = "the-old-secret-of-more-than-thirty-two-bytes"
	newSecret = "the-new-secret-of-more-than-thirty-two-bytes"
)

// bearerOf returns an Authorization header with a token that is signed with this secret.
func bearerOf(t *testing.T, secret string) string {
	t.Helper()
	return "Bearer " + harness.SignToken(t, "HS256", secret, map[string]any{
		"iss": "api-gateway",
		"sub": "alice",
		"exp": time.Now().Add(time.Hour).Unix(),
	})
}

// The steps follow "Rotate the secret" in docs/guides/jwt.md. Each step sends the same tokens, so the node has them in
// its cache.
func TestJWTSecretChangesWithoutRejectedUsers(t *testing.T) {
	t.Parallel()
	configWith := func(secrets string) string {
		return nodetest.ConfigFile(`
jwt: {secret: ` + secrets + `}
routes: [{path: /me, auth_required: true, respond: {body: ok}}]
`)
	}
	node := harness.Start(t, configWith(oldSecret))
	oldToken := bearerOf(t, oldSecret)
	newToken := bearerOf(t, newSecret)
	foreignToken := bearerOf(t, harness.Secret)

	type statuses struct{ oldToken, newToken int }
	rotateTo := func(secrets string, want statuses) {
		t.Helper()
		nodetest.Reload(t, node, configWith(secrets))

		node.Get("/me", "Authorization", oldToken).CheckStatus(t, "the old token with "+secrets, want.oldToken)
		node.Get("/me", "Authorization", newToken).CheckStatus(t, "the new token with "+secrets, want.newToken)
		node.Get("/me", "Authorization", foreignToken).CheckStatus(t, "a foreign token with "+secrets, 401)

		shown := node.AdminRequest("GET", "/config", "").Body
		if !strings.Contains(shown, `"***"`) || strings.Contains(shown, "thirty-two") { // a part of both secrets
			t.Errorf("%s: /config does not hide the secrets: %s", secrets, shown)
		}
	}
	runTokenCommand := func() string {
		noVariables := func(string) (string, bool) { return "", false }
		return "Bearer " + testutil.Must(cli.Token{User: "alice", TTL: time.Hour}.Sign(node.File, noVariables))
	}

	rotateTo(oldSecret, statuses{oldToken: 200, newToken: 401})
	signedWithOnlyOld := runTokenCommand()

	rotateTo("["+oldSecret+", "+newSecret+"]", statuses{oldToken: 200, newToken: 200})
	signedWithOldFirst := runTokenCommand()

	rotateTo("["+newSecret+", "+oldSecret+"]", statuses{oldToken: 200, newToken: 200})
	signedWithNewFirst := runTokenCommand()

	rotateTo(newSecret, statuses{oldToken: 401, newToken: 200})
	signedWithOnlyNew := runTokenCommand()

	// The command "gateway token" signs with the first secret.
	node.Get("/me", "Authorization", signedWithOnlyOld).CheckStatus(t, "signed with only the old secret", 401)
	node.Get("/me", "Authorization", signedWithOldFirst).CheckStatus(t, "signed with the old secret first", 401)
	node.Get("/me", "Authorization", signedWithNewFirst).CheckStatus(t, "signed with the new secret first", 200)
	node.Get("/me", "Authorization", signedWithOnlyNew).CheckStatus(t, "signed with only the new secret", 200)
}

// With Docker Compose, both secrets come from .env.
func TestExampleConfigurationAcceptsASecondSecret(t *testing.T) {
	t.Parallel()
	example, err := os.ReadFile(harness.Path("config.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	// The other variables only fit the example to a test: free ports, no delay, and a running upstream.
	node := harness.Start(t, string(example), "JWT_SECRET="+oldSecret, "JWT_SECOND_SECRET="+newSecret,
		"GATEWAY_HOST=127.0.0.1", "PORT=0", "ADMIN_PORT=0", "DRAIN_DELAY_MS=0",
		"USERS_UPSTREAM="+harness.StartUpstream(t).URL)

	for secret, want := range map[string]int{oldSecret: 200, newSecret: 200, harness.Secret: 401} {
		t.Run(testutil.CaseName(secret), func(t *testing.T) {
			if got := node.For(t).Get("/api/users/1", "Authorization", bearerOf(t, secret)).Status; got != want {
				t.Errorf("%s: got status %d, want %d", secret, got, want)
			}
		})
	}
}

// Both alphabets of base64 are accepted. The decoded bytes sign the tokens, and not the text.
func TestBase64SecretsAreDecoded(t *testing.T) {
	t.Parallel()
	// 32 bytes each, whose encodings have the characters in which the alphabets differ: "+" and "/", and "_".
	first := strings.Repeat("\xfb\xff", 16)
	second := strings.Repeat("\x00\xff", 16)
	encoded := base64.StdEncoding.EncodeToString([]byte(first))

	node := harness.Start(t, nodetest.ConfigFile(`
jwt: {secret: ["${JWT_SECRET}", "${SECOND}"], secret_is_base64: true}
routes: [{path: /me, auth_required: true, respond: {body: ok}}]
`), "JWT_SECRET="+encoded, "SECOND="+base64.RawURLEncoding.EncodeToString([]byte(second)))

	for key, want := range map[string]int{first: 200, second: 200, encoded: 401} {
		got := node.Get("/me", "Authorization", bearerOf(t, key)).Status
		if got != want {
			t.Errorf("signed with %q: got status %d, want %d", key, got, want)
		}
	}
}
