package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// expectError parses a file in a subtest. An empty want means that the file is valid.
func expectError(t *testing.T, text, want string) {
	t.Helper()
	t.Run(testutil.CaseName(text), func(t *testing.T) {
		t.Helper()
		_, err := Parse([]byte(text), env("EMPTY", "", "KEY", "PLANTED", "DOLLAR", "$PLANTED"))

		switch {
		case err == nil && want == "":
		case err == nil, want == "", !strings.Contains(err.Error(), want):
			t.Errorf("%s: got %v, want %q", text, err, want)
		case strings.Contains(err.Error(), "PLANTED"):
			t.Errorf("the error has a secret: %v", err)
		}
	})
}

func routeWith(keys string) string {
	return `routes: [{path: /a, upstream: "http://a", ` + keys + `}]`
}

func TestKeyWithoutAValue(t *testing.T) {
	t.Parallel()
	const want = ": must have a value, got none"
	for _, key := range []string{"auth_required", "allow", "deny", "require", "forward_auth", "issuers", "rate_limit"} {
		expectError(t, routeWith(key+": "), "routes[0]."+key+want)
	}
	expectError(t, routeWith("cache: {vary: ~}"), "cache.vary"+want)
	expectError(t, "defaults: {auth_required: null}", "defaults.auth_required"+want)
	expectError(t, "jwt: {secret: a, audience: }", "jwt.audience"+want)
	expectError(t, "server: {tls: }", "server.tls"+want)
	expectError(t, "server: {builtin: {metrics: }}", "server.builtin.metrics"+want)
	expectError(t, `jwt: {secret: a, issuer: "${EMPTY}"}`, "jwt.issuer: must not contain an empty variable")
	expectError(t, "forward_auth:", "forward_auth"+want)

	expectError(t, routeWith("allow: [], forward_auth: off"), "")
	expectError(t, "routes:", "")
	expectError(t, "server:", "")
	expectError(t, "api_keys:", "")
}

// The name of the variable would be the secret.
func TestVariableThatWouldNotBeExpanded(t *testing.T) {
	t.Parallel()
	const want = ": must name a variable as ${NAME}"
	expectError(t, `admin: {token: "$PLANTED_ADMIN_TOKEN"}`, "admin.token"+want)
	expectError(t, `admin: {token: "$(PLANTED_ADMIN_TOKEN)"}`, "admin.token"+want)
	expectError(t, `jwt: {secret: [a, "${KEY:-$PLANTED}"]}`, "jwt.secret[1]"+want)
	expectError(t, `redis: {url: "redis://:$PLANTED@redis"}`, "redis.url"+want)
	expectError(t, routeWith(`request_headers: {set: {Authorization: "Bearer $PLANTED"}}`), "Authorization"+want)
	expectError(t, `admin: {token: "${NEW:-${PLANTED_ADMIN_TOKEN}}"}`, "admin.token: must not nest variables")
	expectError(t, `jwt: {secret: "${KEY:-${OLD}}"}`, "jwt.secret: must not nest variables")

	expectError(t, `jwt: {secret: ["${DOLLAR}", "pa$sword", "pa$$word", "$2y$10$hash"]}`, "")
}

func TestEmptyVariableThatChangesTheMeaning(t *testing.T) {
	t.Parallel()
	const want = ": must not contain an empty variable, got ${EMPTY}"
	expectError(t, routeWith(`rewrite: "?tenant=${EMPTY}"`), "rewrite"+want)
	expectError(t, routeWith(`rewrite: "/tenants/${EMPTY}?key=${KEY}"`), "rewrite"+want)
	expectError(t, routeWith(`headers: {Cookie: "*bypass=${EMPTY}*"}`), "headers.Cookie"+want)
	expectError(t, routeWith(`query: {key: "${EMPTY}*"}`), "query.key"+want)

	expectError(t, routeWith(`rewrite: "${EMPTY:-}/b?key=${KEY}&debug="`), "")
}

func TestVariantDoesNotSendACredentialToAnotherUpstream(t *testing.T) {
	t.Parallel()
	f := func(base, variant, want string) {
		t.Helper()
		expectError(t, routeWith(base+`}, {path: /a, headers: {X-Beta: "1"}, `+variant), want)
	}
	const (
		bearer = `request_headers: {set: {Authorization: Bearer PLANTED}}`
		remove = `request_headers: {remove: Authorization}`
		query  = `rewrite: "?code=${KEY}"`
		same   = `upstream: "http://a/v2", `
		leaks  = "routes[1].request_headers: must say whether its other upstream gets "
	)
	f(bearer, elsewhere, leaks+"Authorization")
	f(bearer, elsewhere+`request_headers: {set: {X-Api-Key: b}}`, leaks+"Authorization")
	f(bearer, `upstreams: [{url: "http://a"}, {url: "http://b"}]`, leaks+"Authorization")
	f(`request_headers: {add: {X-Account: "${KEY}"}}`, elsewhere, leaks+"X-Account")
	f(query, elsewhere, "routes[1].rewrite: must say whether its other upstream gets code")

	f(bearer, same, "")
	f(bearer, `upstreams: [{url: "http://a"}, {url: "http://b", `+remove+`}]`, "")
	f(`request_headers: {set: {X-Role: guest, X-User: "{user}"}}, rewrite: "?tenant=a&key="`, elsewhere, "")

	// For the upstream of the base, the value is a rule that clients must not avoid.
	f(bearer, same+remove, "must not switch off")
	f(query, same+`rewrite: "?code="`, "must not switch off")
}

func TestVariantRepeatsReplacesOrRemovesACredential(t *testing.T) {
	t.Parallel()
	f := func(name, variant, wantHeader, wantRewrite string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			const base = `request_headers: {set: {X-Key: a, X-Role: guest}}, rewrite: "?tenant=t&key=a"`
			cfg, err := parseVariant(base, elsewhere+variant)
			if err != nil {
				t.Fatal(err)
			}

			headers := cfg.Routes[0].RequestHeaders.Set
			if got := string(headers["X-Key"]); got != wantHeader {
				t.Errorf("got X-Key %q, want %q", got, wantHeader)
			}
			if got := cfg.Routes[0].Rewrite; got != wantRewrite {
				t.Errorf("got rewrite %q, want %q", got, wantRewrite)
			}
			if headers["X-Role"] != "guest" || cfg.Routes[1].RequestHeaders.Set["X-Key"] != "a" {
				t.Error("another rule was lost")
			}
		})
	}
	f("repeat", `request_headers: {set: {X-Key: a}}, rewrite: "?key=a"`, "a", "?tenant=t&key=a")
	f("replace", `request_headers: {set: {X-Key: b}}, rewrite: "?key=b"`, "b", "?tenant=t&key=b")
	f("remove", `request_headers: {remove: X-Key}, rewrite: "?key="`, "", "?tenant=t&key=")
}

func TestVariantFollowsItsBaseInsteadOfADefaultClaim(t *testing.T) {
	t.Parallel()
	expectError(t, `jwt: {secret: a}
defaults: {auth_required: true, require: {claims: {tenant: a}}}
routes:
  - {path: /a, upstream: "http://a", require: {claims: {tenant: b}}}
  - {path: /a, upstream: "http://b", require: {claims: {role: c}}, headers: {X-Beta: "1"}}`, "")
}
