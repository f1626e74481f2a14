package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/testutil"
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
	expectError(t, "forward_auth:", "forward_auth"+want)

	expectError(t, routeWith("allow: [], forward_auth: off"), "")
	expectError(t, "routes:", "")
	expectError(t, "redis: {password: }", "")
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
