package routes

import (
	"reflect"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// /a is often redirected to /a/, so that both need the same protection. A new key in [config.Access] needs an example
// here.
func TestAccessRulesAreCompared(t *testing.T) {
	t.Parallel()
	examples := map[string]string{
		"auth_required": `auth_required: true`,
		"auth_optional": `auth_optional: true`,
		"require":       `auth_required: true, require: {scope: a}`,
		"issuers":       `auth_required: true, issuers: [api_keys]`,
		"forward_auth":  `forward_auth: {url: "http://127.0.0.1:1"}`,
		"allow":         `allow: ["10.0.0.0/8"]`,
		"deny":          `deny: ["10.0.0.0/8"]`,
		"middleware":    `middleware: [tenant]`,

		"middleware_settings": `middleware: [key], middleware_settings: {key: {key: a}}`,
		"other_settings":      `middleware: [key], middleware_settings: {key: {key: b}}`,
	}

	keys := reflect.TypeFor[config.Access]()
	for i := range keys.NumField() {
		key := keys.Field(i).Tag.Get("yaml")
		if examples[key] == "" && key != "resource_metadata" { // it grants no access
			t.Errorf("there is no example for %s", key)
		}
	}

	text := "jwt: {secret: a}\nroutes: [{path: /public, respond: {}}"
	for key, example := range examples {
		text += ", {path: /" + key + ", respond: {}, " + example + "}"
		text += ", {path: /same/" + key + ", respond: {}, " + example + "}"
	}
	snapshot, err := newTestCompiler(t).Compile(parse(t, text+"]"))
	if err != nil {
		t.Fatal(err)
	}

	routes := snapshot.Routes
	for i, r := range routes {
		if isPublic := (r.Access == Access{}); isPublic != (i == 0) {
			t.Errorf("%s: isPublic is %t", r.Label, isPublic)
		}
		for _, other := range routes {
			want := strings.TrimPrefix(r.Label, "/same") == strings.TrimPrefix(other.Label, "/same")
			if got := r.Access == other.Access; got != want {
				t.Errorf("%s and %s: equal is %t, want %t", r.Label, other.Label, got, want)
			}

			wantReplaces := want && r.Access.Middleware == nil && r.Access.AuthService == nil
			if got := r.rules.CanReplace(other.rules); got != wantReplaces {
				t.Errorf("%s can replace %s: got %t, want %t", r.Label, other.Label, got, wantReplaces)
			}

			isOpen := other.Label == "/public" || other.Config.AuthOptional
			onlyNeedsLogin := strings.HasSuffix(other.Label, "/auth_required")
			wantAsStrict := want || isOpen || (onlyNeedsLogin && r.Config.AuthRequired)
			if got := r.rules.IsAsStrictAs(other.rules); got != wantAsStrict {
				t.Errorf("%s is as strict as %s: got %t, want %t", r.Label, other.Label, got, wantAsStrict)
			}
		}
	}
}
