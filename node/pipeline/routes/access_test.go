package routes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// accessExamples has the settings of a route for each key of [config.Access].
var accessExamples = map[string]string{
	"auth_required": `auth_required: true`,
	"auth_optional": `auth_optional: true`,
	"require":       `auth_required: true, require: {scope: a}`,
	"issuers":       `auth_required: true, issuers: [staff]`,
	"forward_auth":  `forward_auth: {url: "http://127.0.0.1:1"}`,
	"allow":         `allow: ["10.0.0.0/8"]`,
	"deny":          `deny: ["10.0.0.0/8"]`,
	"middleware":    `middleware: [tenant]`,

	// other_settings is no key. It shows that different settings make different rules.
	"middleware_settings": `middleware: [key], middleware_settings: {key: {key: a}}`,
	"other_settings":      `middleware: [key], middleware_settings: {key: {key: b}}`,
}

// Otherwise, the comparison of access rules could overlook a new key, and no test would notice.
func TestEachAccessKeyHasAnExample(t *testing.T) {
	t.Parallel()
	for field := range reflect.TypeFor[config.Access]().Fields() {
		key := field.Tag.Get("yaml")
		if accessExamples[key] == "" && key != "resource_metadata" { // it grants no access
			t.Errorf("accessExamples has no example for %s", key)
		}
	}
}

// /a is often redirected to /a/, so that both need the same protection. The test has a public route, and for each
// example the twins /KEY and /twin/KEY. It compares each route with each other one.
func TestAccessRulesAreCompared(t *testing.T) {
	t.Parallel()
	text := `
jwt: {secret: a, name: staff}
routes:
  - {path: /public, respond: {}}
`
	for key, example := range accessExamples {
		text += fmt.Sprintf("  - {path: /%s, respond: {}, %s}\n", key, example)
		text += fmt.Sprintf("  - {path: /twin/%s, respond: {}, %s}\n", key, example)
	}
	snapshot, err := newTestCompiler(t).Compile(parse(t, text))
	if err != nil {
		t.Fatal(err)
	}

	for _, route := range snapshot.Routes {
		hasNoRules := route.Access == Access{}
		if want := route.Label == "/public"; hasNoRules != want {
			t.Errorf("%s has no rules: got %t, want %t", route.Label, hasNoRules, want)
		}

		for _, other := range snapshot.Routes {
			expect := func(relation string, got, want bool) {
				t.Helper()
				if got != want {
					t.Errorf("%s %s %s: got %t, want %t", route.Label, relation, other.Label, got, want)
				}
			}

			rules := snapshot.rulesOf(route)
			otherRules := snapshot.rulesOf(other)
			areTwins := strings.TrimPrefix(route.Label, "/twin") == strings.TrimPrefix(other.Label, "/twin")
			expect("equals", route.Access == other.Access, areTwins)

			// Middleware and authorization services can decide by the path, so not even a twin can replace them.
			decidesAlone := route.Access.Middleware == nil && route.Access.AuthService == nil
			expect("can replace", rules.CanReplace(otherRules), areTwins && decidesAlone)

			// Every route is as strict as an open one, and every route with a login as strict as one with only a login.
			otherIsOpen := other.Label == "/public" || other.Config.AuthOptional
			otherOnlyNeedsLogin := strings.HasSuffix(other.Label, "/auth_required")
			wantAsStrict := areTwins || otherIsOpen || (otherOnlyNeedsLogin && route.Config.AuthRequired)
			expect("is as strict as", rules.IsAsStrictAs(otherRules), wantAsStrict)
		}
	}
}
