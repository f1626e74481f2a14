package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// expectError checks in a subtest that the error of a file contains want, or that it is valid. No error may show the
// word PLANTED, which stands for a secret. The variables are EMPTY, KEY=PLANTED and DOLLAR=$PLANTED.
func expectError(t *testing.T, text, want string) {
	t.Helper()
	t.Run(testutil.CaseName(text), func(t *testing.T) {
		t.Helper()
		_, err := Parse([]byte(text), env("EMPTY", "", "KEY", "PLANTED", "DOLLAR", "$PLANTED"))

		checkErrorContains(t, text, err, want)
		if err != nil && strings.Contains(err.Error(), "PLANTED") {
			t.Errorf("the error has a secret: %v", err)
		}
	})
}

// A key without a value is probably an accident. It must not switch a protection off.
func TestKeyWithoutAValueIsAnError(t *testing.T) {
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

	// An explicit empty value is fine, and so is an empty section that protects nothing.
	expectError(t, routeWith("allow: [], forward_auth: off"), valid)
	expectError(t, "routes:", valid)
	expectError(t, "server:", valid)
	expectError(t, "api_keys:", valid)
}

// Only ${NAME} is expanded. With another spelling, the name of the variable would be the secret.
func TestVariableThatWouldNotBeExpandedIsAnError(t *testing.T) {
	t.Parallel()
	const want = ": must name a variable as ${NAME}"
	expectError(t, `admin: {token: "$PLANTED_ADMIN_TOKEN"}`, "admin.token"+want)
	expectError(t, `admin: {token: "$(PLANTED_ADMIN_TOKEN)"}`, "admin.token"+want)
	expectError(t, `jwt: {secret: [a, "${KEY:-$PLANTED}"]}`, "jwt.secret[1]"+want)
	expectError(t, `redis: {url: "redis://:$PLANTED@redis"}`, "redis.url"+want)
	expectError(t, routeWith(`request_headers: {set: {Authorization: "Bearer $PLANTED"}}`), "Authorization"+want)
	expectError(t, `admin: {token: "${NEW:-${PLANTED_ADMIN_TOKEN}}"}`, "admin.token: must not nest variables")
	expectError(t, `jwt: {secret: "${KEY:-${OLD}}"}`, "jwt.secret: must not nest variables")

	// These secrets merely contain a $. So does the value of DOLLAR.
	expectError(t, `jwt: {secret: ["${DOLLAR}", "pa$sword", "pa$$word", "$2y$10$hash"]}`, valid)
}

// An empty value would drop a tenant from the upstream's URL, or let a condition match far more requests. ${EMPTY:-}
// says that it is intended.
func TestEmptyVariableThatChangesTheMeaningIsAnError(t *testing.T) {
	t.Parallel()
	const want = ": must not contain an empty variable, got ${EMPTY}"
	expectError(t, routeWith(`rewrite: "?tenant=${EMPTY}"`), "rewrite"+want)
	expectError(t, routeWith(`rewrite: "/tenants/${EMPTY}?key=${KEY}"`), "rewrite"+want)
	expectError(t, routeWith(`headers: {Cookie: "*bypass=${EMPTY}*"}`), "headers.Cookie"+want)
	expectError(t, routeWith(`query: {key: "${EMPTY}*"}`), "query.key"+want)

	expectError(t, routeWith(`rewrite: "${EMPTY:-}/b?key=${KEY}&debug="`), valid)
}

// A variant inherits the headers and the query that its base adds. A credential among them is meant for the base only.
// A value counts as one if it comes from a variable, or if it is fixed and has a name such as Authorization.
func TestVariantDoesNotSendACredentialToAnotherUpstream(t *testing.T) {
	t.Parallel()
	// routes[0] is the base, with the upstream http://a. routes[1] is its variant, for requests with X-Beta: 1.
	f := func(base, variant, want string) {
		t.Helper()
		expectError(t, `
routes:
  - {path: /a, upstream: "http://a", `+base+`}
  - {path: /a, headers: {X-Beta: "1"}, `+variant+`}`, want)
	}
	const (
		bearer = `request_headers: {set: {Authorization: Bearer PLANTED}}`
		query  = `rewrite: "?code=${KEY}"`
		leaks  = "routes[1].request_headers: must say whether its other upstream gets "
	)

	f(bearer, `upstream: "http://b"`, leaks+"Authorization")
	f(bearer, `upstream: "http://b", request_headers: {set: {X-Api-Key: b}}`, leaks+"Authorization")
	f(bearer, `upstreams: [{url: "http://a"}, {url: "http://b"}]`, leaks+"Authorization")
	f(`request_headers: {add: {X-Account: "${KEY}"}}`, `upstream: "http://b"`, leaks+"X-Account")
	f(query, `upstream: "http://b"`, "routes[1].rewrite: must say whether its other upstream gets code")

	// The credential stays with its upstream, or the value is no credential.
	f(bearer, `upstream: "http://a/v2"`, valid)
	f(bearer, `upstreams: [{url: "http://a"}, {url: "http://b", request_headers: {remove: Authorization}}]`, valid)
	f(`request_headers: {set: {X-Role: guest, X-User: "{user}"}}, rewrite: "?tenant=a&key="`, `upstream: "http://b"`,
		valid)

	// For the upstream of the base, the value is a rule that clients must not avoid.
	f(bearer, `upstream: "http://a/v2", request_headers: {remove: Authorization}`, "must not switch off")
	f(query, `upstream: "http://a/v2", rewrite: "?code="`, "must not switch off")
}

// X-Key and key count as credentials by their names, so a variant with another upstream may decide about them. It still
// inherits X-Role and tenant.
func TestVariantRepeatsReplacesOrRemovesACredential(t *testing.T) {
	t.Parallel()
	const base = `request_headers: {set: {X-Key: a, X-Role: guest}}, rewrite: "?tenant=t&key=a"`

	tests := []struct{ name, variant, wantKeyHeader, wantRewrite string }{
		{
			name:          "repeat",
			variant:       `upstream: "http://b", request_headers: {set: {X-Key: a}}, rewrite: "?key=a"`,
			wantKeyHeader: "a",
			wantRewrite:   "?tenant=t&key=a",
		},
		{
			name:          "replace",
			variant:       `upstream: "http://b", request_headers: {set: {X-Key: b}}, rewrite: "?key=b"`,
			wantKeyHeader: "b",
			wantRewrite:   "?tenant=t&key=b",
		},
		{
			name:        "remove",
			variant:     `upstream: "http://b", request_headers: {remove: X-Key}, rewrite: "?key="`,
			wantRewrite: "?tenant=t&key=",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := mustParse(t, fileWithVariant(base, test.variant))

			variant := cfg.Routes[0] // and Routes[1] is its base
			if got := string(variant.RequestHeaders.Set["X-Key"]); got != test.wantKeyHeader {
				t.Errorf("got X-Key %q, want %q", got, test.wantKeyHeader)
			}
			if variant.Rewrite != test.wantRewrite {
				t.Errorf("got rewrite %q, want %q", variant.Rewrite, test.wantRewrite)
			}

			if variant.RequestHeaders.Set["X-Role"] != "guest" {
				t.Error("the variant has lost X-Role")
			}
			if cfg.Routes[1].RequestHeaders.Set["X-Key"] != "a" {
				t.Error("the base has lost its X-Key")
			}
		})
	}
}

// If the variant took tenant: a from the defaults, it would be rejected for changing the tenant that its base requires.
func TestVariantFollowsItsBaseInsteadOfADefaultClaim(t *testing.T) {
	t.Parallel()
	expectError(t, `jwt: {secret: a}
defaults: {auth_required: true, require: {claims: {tenant: a}}}
routes:
  - {path: /a, upstream: "http://a", require: {claims: {tenant: b}}}
  - {path: /a, upstream: "http://b", require: {claims: {role: c}}, headers: {X-Beta: "1"}}`, valid)
}
