package access

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// credentialRoutes accepts tokens in a header or a cookie, and the API key "the-key".
var credentialRoutes = `
jwt: {secret: "` + harness.Secret + `", forward_claims: {sub: X-User-ID, tenant: X-Tenant}}
jwt_cookie: session
forward_jwt: false
api_keys: [{name: billing, hash: "` + nodetest.KeyHash("the-key") + `", scope: "orders:read", claims: {tenant: acme}}]
routes:
  - {path: "/users/*", upstream: "${UPSTREAM}", auth_required: true}
  - {path: "/maybe/*", upstream: "${UPSTREAM}", auth_optional: true}
  - {path: "/orders/*", upstream: "${UPSTREAM}", auth_required: true, require: {scope: "orders:read", claims: {tenant: acme}}}
  - {path: "/open/*", upstream: "${UPSTREAM}"}
`

func TestCredentials(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, credentialRoutes)
	good := harness.Token(t, "alice")
	f := func(path string, status int, user string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path, user, status), func(t *testing.T) {
			t.Helper()
			before := upstream.Count()
			resp := n.For(t).Get(path, headers...)
			if resp.Status != status || (upstream.Count() > before) != (status == 200) {
				t.Errorf("%s %.40q: status %d, want %d", path, headers, resp.Status, status)
				return
			}
			if status != 200 {
				return
			}
			if got := strings.Join(nodetest.Received(t, resp).Headers["X-User-Id"], "|"); got != user {
				t.Errorf("%s %.40q: the upstream received %q, want %q", path, headers, got, user)
			}
		})
	}
	f("/users/1", 401, "")
	f("/users/1", 200, "alice", "Authorization", "Bearer "+good)
	f("/users/1", 200, "alice", "Cookie", "a=b; session="+good+"; c=d")
	f("/users/1", 200, "alice", "Cookie", `session="`+good+`"`)
	f("/users/1", 401, "", "Cookie", "Session="+good) // names of cookies are case-sensitive
	f("/users/1", 401, "", "Cookie", "xsession="+good)
	f("/users/1", 401, "", "Cookie", "session=; a=b")
	f("/users/1", 401, "", "Cookie", "session=x.y.z")
	f("/users/1", 200, "key:billing", "X-API-Key", "the-key")
	f("/users/1", 401, "", "X-API-Key", "another")
	f("/users/1", 401, "", "X_API_Key", "the-key")
	f("/users/1", 200, "key:billing", "Authorization", "Bearer the-key")
	f("/users/1", 200, "key:billing", "Authorization", "Bearer the-key", "X-API-Key", "the-key")
	f("/users/1", 400, "", "Authorization", "Bearer the-key", "X-API-Key", "another")
	f("/users/1", 400, "", "Authorization", "Bearer the-key", "Authorization", "Bearer the-key")
	f("/users/1", 400, "", "X-API-Key", "the-key", "x-api-key", "another")
	f("/users/1", 400, "", "Authorization", "Bearer "+good, "Authorization", "Basic YTpi")
	f("/users/1", 400, "", "Cookie", "session="+good+"; session=x") // another subdomain can set a second one
	f("/users/1", 400, "", "Cookie", "session="+good, "Cookie", "session=x")
	f("/maybe/1", 200, "")
	f("/maybe/1", 200, "alice", "Authorization", "Bearer "+good)
	f("/maybe/1", 401, "", "Authorization", "Bearer x.y.z")
	f("/maybe/1", 200, "alice", "Authorization", "Bearer\t"+good)
	f("/maybe/1", 401, "", "Authorization", "Bearer\tx.y.z")
	f("/maybe/1", 401, "", "Authorization", "Bearer\xa0x.y.z") // white space for Python and JavaScript
	f("/maybe/1", 200, "", "Authorization", "Bearer-Like x.y.z")
	f("/maybe/1", 401, "", "X-API-Key", "another")
	f("/orders/1", 403, "", "Authorization", "Bearer "+good)
	f("/orders/1", 200, "key:billing", "X-API-Key", "the-key")
	f("/orders/1", 401, "")
	f("/open/1", 200, "", "Authorization", "Bearer x.y.z")

	resp := n.Get("/orders/1", "Authorization", "Bearer "+good, "X-Request-ID", "forbidden-1")
	resp.CheckProblem(t, 403, "forbidden")
	if got := resp.Header.Get("Www-Authenticate"); !strings.Contains(got, `error="insufficient_scope"`) {
		t.Errorf("WWW-Authenticate is %q", got)
	}
	if line := nodetest.WaitForLog(t, n, "forbidden-1"); !strings.Contains(line, `"user":"alice"`) {
		t.Errorf("the log line does not name the user: %s", line)
	}
}

// With forward_jwt: false the upstream receives the claims and no credentials. It never receives an
// API key.
func TestCredentialsAreNotForwarded(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, credentialRoutes)
	good := harness.Token(t, "alice")
	f := func(path string, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			h := nodetest.Received(t, n.For(t).Get(path, headers...)).Headers
			got := fmt.Sprintf("%s; %s; %s", strings.Join(h["Authorization"], "|"), strings.Join(h["Cookie"], "|"), strings.Join(h["X-Api-Key"], "|"))
			if got != want {
				t.Errorf("%s %.40q: the upstream received %q, want %q", path, headers, got, want)
			}
		})
	}
	f("/users/1", "; ; ", "Authorization", "Bearer "+good)
	f("/users/1", "; a=b; c=d; ", "Cookie", "a=b; session="+good+"; c=d")
	f("/users/1", `; a={"x":1}; c; `, "Cookie", `a={"x":1}; session=`+good, "Cookie", "c")
	f("/users/1", "; ; ", "Cookie", "session="+good)
	f("/users/1", "; a=b; ", "X-API-Key", "the-key", "Cookie", "a=b")
	f("/maybe/1", "; ; ", "X-API-Key", "the-key", "Authorization", "Basic YTpi")
	f("/open/1", "Basic YTpi; session=x; ", "Authorization", "Basic YTpi", "Cookie", "session=x", "X-API-Key", "the-key")

	nodetest.Reload(t, n, nodetest.ConfigFile(strings.Replace(credentialRoutes, "forward_jwt: false", "forward_jwt: true", 1)))
	f("/users/1", "Bearer "+good+"; ; ", "Authorization", "Bearer "+good)
	f("/users/1", "; session="+good+"; ", "Cookie", "session="+good)
	f("/users/1", "; ; ", "X-API-Key", "the-key")
	f("/users/1", "; ; ", "Authorization", "Bearer the-key")
	f("/maybe/1", "; ; ", "Authorization", "bearer  the-key")
	f("/open/1", "; ; ", "Authorization", "Bearer the-key")
	f("/open/1", "; ; ", "Authorization", "Basic YTpi", "Authorization", "Bearer the-key")
	f("/open/1", "Bearer a key of the upstream; ; ", "Authorization", "Bearer a key of the upstream")
}

// Alice has a valid token, and tries to tell the upstream that she is mallory. The gateway either rejects the request
// as malformed, or forwards it without the forged value.
func TestIdentityHeaderTricks(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, credentialRoutes)
	bearer := "Bearer " + harness.Token(t, "alice")
	wantUsers := map[string]string{"/users/1": "alice", "/maybe/1": "alice", "/open/1": ""} // by path

	f := func(trick string, wantStatus int, headerLines ...string) {
		t.Helper()
		t.Run(testutil.CaseName(trick), func(t *testing.T) {
			t.Helper()
			for path, wantUser := range wantUsers {
				resp := harness.RequestRaw(t, node.Addr, "GET "+path+" HTTP/1.1\r\n"+
					"Host: a\r\n"+
					"Authorization: "+bearer+"\r\n"+
					strings.Join(headerLines, "\r\n")+"\r\n\r\n")

				if resp.Status != wantStatus {
					t.Fatalf("%s: got status %d, want %d", path, resp.Status, wantStatus)
				}
				if wantStatus != 200 {
					continue
				}

				received := http.Header(nodetest.Received(t, resp).Headers)
				if got := strings.Join(received.Values("X-User-Id"), "|"); got != wantUser {
					t.Errorf("%s: the upstream received X-User-ID %q, want %q", path, got, wantUser)
				}
				received.Del("X-Other") // may have any text
				if strings.Contains(fmt.Sprint(received), "mallory") {
					t.Errorf("%s: the upstream received %q, want no mallory", path, received)
				}
			}
		})
	}

	f("own header", 200, "X-User-ID: mallory")
	f("other case", 200, "x-uSER-iD: mallory")
	f("twice", 200, "X-User-ID: mallory", "X-User-ID: mallory")
	f("underscores", 200, "X_User_ID: mallory")
	f("dots, which PHP reads as dashes", 200, "X.User.ID: mallory")
	f("other characters, which lighttpd reads as dashes", 200, "X~User!ID: mallory")
	f("one underscore", 200, "X-User_ID: mallory")
	f("a claim that the token does not have", 200, "X-Tenant: mallory")
	f("named in Connection", 200, "Connection: X-User-ID", "X-User-ID: mallory")
	f("Connection removes the gateway's header", 200, "Connection: close, X-User-ID")
	f("forwarded address", 200,
		"X-Forwarded-For: mallory", "Forwarded: for=mallory", "X-Real-IP: mallory", "X_Forwarded_For: mallory")
	f("forwarded host", 200, "X-Forwarded-Host: mallory", "X-Forwarded-Proto: mallory", "X_Forwarded_Host: mallory")

	f("space before the colon", 400, "X-User-ID : mallory")
	f("space inside the name", 400, "X User ID: mallory")
	f("folded line", 400, "X-Other: a\r\n X-User-ID: mallory")
	f("bare line feed", 400, "X-Other: a\nX-User-ID: mallory")
	f("bare carriage return", 400, "X-Other: a\rX-User-ID: mallory")
	f("NUL in the name", 400, "X-User-ID\x00: mallory")

	// The gateway does not accept a token that the upstream would not get.
	node.Get("/users/1", "Authorization", bearer, "Connection", "Authorization").CheckProblem(t, 401, "token-missing")
}

func TestStartsWhileKeysAreUnavailable(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, `
jwt: {issuer: api-gateway, jwks_url: "http://127.0.0.1:1/keys", algorithms: [RS256]}
routes: [{path: "/users/*", upstream: "${UPSTREAM}", auth_required: true}]
`)
	token := func(issuer string) string { return harness.SignToken(t, "RS256", "", map[string]any{"iss": issuer}) }
	n.Get("/users/1", "Authorization", "Bearer "+token("api-gateway")).CheckProblem(t, 503, "keys-unavailable")
	n.Get("/users/1", "Authorization", "Bearer "+token("another")).CheckProblem(t, 401, "token-invalid")
	n.Get("/users/1", "Authorization", "Bearer x").CheckProblem(t, 401, "token-invalid")
}

func TestWeakSecretIsReported(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, "jwt: {secret: "+auth.DevSecret+"}\n"+nodetest.BasicRoutes)
	nodetest.WaitForLog(t, n, "jwt.secret is weak")
	if got := n.Metrics().Sum("gateway_weak_secret"); got != 1 {
		t.Errorf("gateway_weak_secret is %g, want 1", got)
	}
	n.Replace(nodetest.ConfigFile(nodetest.BasicRoutes))
	testutil.Eventually(t, "gateway_weak_secret is 0", func() bool {
		metrics := n.Metrics()
		return metrics.Has("gateway_weak_secret") && metrics.Sum("gateway_weak_secret") == 0
	})
}

// Browsers must not take the gateway's own responses for scripts.
func TestOwnResponsesHaveSecurityHeaders(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, nodetest.BasicRoutes)
	for _, path := range []string{"/health", "/metrics", "/openapi.json", "/docs", "/nowhere", "/users/1"} {
		if got := n.Get(path).Header.Get("X-Content-Type-Options"); got != "nosniff" {
			t.Errorf("%s: X-Content-Type-Options is %q", path, got)
		}
	}
	policy := n.Get("/docs").Header.Get("Content-Security-Policy")
	scripts, _, _ := strings.Cut(policy[strings.Index(policy, "default-src"):], ";")
	if scripts != "default-src 'self'" || strings.Contains(policy, "script-src") {
		t.Errorf("/docs allows scripts by %q", policy)
	}
}

// An upstream may decode the JWT in the cookie without verifying it again.
func TestOnlyAVerifiedJWTCookieIsForwarded(t *testing.T) {
	t.Parallel()
	n, _ := nodetest.Start(t, strings.Replace(credentialRoutes, "forward_jwt: false", "forward_jwt: true", 1))
	token := harness.Token(t, "alice")
	valid := "a=b; session=" + token
	const forged = "a=b; session=x.y.z"

	f := func(name, path, want string, headers ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			cookies := nodetest.Received(t, n.For(t).Get(path, headers...)).Headers["Cookie"]
			if got := strings.Join(cookies, "|"); got != want {
				t.Errorf("the upstream received %q, want %q", got, want)
			}
		})
	}
	f("alone", "/users/1", valid, "Cookie", valid)
	f("equal to the bearer token", "/users/1", valid, "Cookie", valid, "Authorization", "Bearer "+token)
	f("beside a bearer token", "/users/1", "a=b", "Cookie", forged, "Authorization", "Bearer "+token)
	f("beside an API key", "/maybe/1", "a=b", "Cookie", forged, "X-API-Key", "the-key")
	f("without authentication", "/open/1", forged, "Cookie", forged)
}
