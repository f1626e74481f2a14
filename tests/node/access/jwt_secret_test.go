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
	file := func(secret string) string {
		return nodetest.ConfigFile("jwt: {secret: " + secret + "}\nroutes: [{path: /me, auth_required: true, respond: {body: ok}}]")
	}
	n := harness.Start(t, file(oldSecret))
	oldToken := bearerOf(t, oldSecret)
	newToken := bearerOf(t, newSecret)
	otherToken := bearerOf(t, harness.Secret)
	rotate := func(secret string, wantOld, wantNew int) (printed string) {
		t.Helper()
		nodetest.Reload(t, n, file(secret))
		for token, want := range map[string]int{oldToken: wantOld, newToken: wantNew, otherToken: 401} {
			if got := n.Get("/me", "Authorization", token).Status; got != want {
				t.Errorf("%s: got status %d, want %d", secret, got, want)
			}
		}
		if shown := n.AdminRequest("GET", "/config", "").Body; !strings.Contains(shown, `"***"`) || strings.Contains(shown, "thirty-two") {
			t.Errorf("%s: /config does not hide the secrets: %s", secret, shown)
		}
		token, err := cli.Token{User: "alice", TTL: time.Hour}.Sign(n.File, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		return "Bearer " + token
	}
	rotate(oldSecret, 200, 401)
	printedBefore := rotate("["+oldSecret+", "+newSecret+"]", 200, 200)
	printedAfter := rotate("["+newSecret+", "+oldSecret+"]", 200, 200)
	rotate(newSecret, 401, 200)
	if before, after := n.Get("/me", "Authorization", printedBefore).Status, n.Get("/me", "Authorization", printedAfter).Status; before != 401 || after != 200 {
		t.Errorf("tokens of gateway token get %d and %d, want 401 and 200, because the first secret signs them", before, after)
	}
}

// With Docker Compose, both secrets come from .env.
func TestExampleConfigurationAcceptsASecondSecret(t *testing.T) {
	t.Parallel()
	example, err := os.ReadFile(harness.Path("config.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	n := harness.Start(t, string(example), "JWT_SECRET="+oldSecret, "JWT_SECOND_SECRET="+newSecret,
		"GATEWAY_HOST=127.0.0.1", "PORT=0", "ADMIN_PORT=0", "DRAIN_DELAY_MS=0", "USERS_UPSTREAM="+harness.StartUpstream(t).URL)
	for secret, want := range map[string]int{oldSecret: 200, newSecret: 200, harness.Secret: 401} {
		t.Run(testutil.CaseName(secret), func(t *testing.T) {
			if got := n.For(t).Get("/api/users/1", "Authorization", bearerOf(t, secret)).Status; got != want {
				t.Errorf("%s: got status %d, want %d", secret, got, want)
			}
		})
	}
}

func TestBase64Secrets(t *testing.T) {
	t.Parallel()
	first := strings.Repeat("\xfb\xff", 16)
	second := strings.Repeat("\x00\xff", 16)
	encoded := base64.StdEncoding.EncodeToString([]byte(first))

	n := harness.Start(t, nodetest.ConfigFile(`
jwt: {secret: ["${JWT_SECRET}", "${SECOND}"], secret_is_base64: true}
routes: [{path: /me, auth_required: true, respond: {body: ok}}]
`), "JWT_SECRET="+encoded, "SECOND="+base64.RawURLEncoding.EncodeToString([]byte(second)))

	for key, want := range map[string]int{first: 200, second: 200, encoded: 401} {
		got := n.Get("/me", "Authorization", bearerOf(t, key)).Status
		if got != want {
			t.Errorf("signed with %q: got status %d, want %d", key, got, want)
		}
	}
}
