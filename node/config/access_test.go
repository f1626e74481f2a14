package config

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/node/forwardauth"
)

// Clients choose their headers, so they must not avoid a rule by sending one.
func TestRouteWithHeadersInheritsAccess(t *testing.T) {
	t.Parallel()
	f := func(base, variant string, want Access) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			cfg, err := Parse([]byte(`jwt: {secret: a}
routes:
  - {path: /a, headers: {X-Beta: "1"}, respond: {}`+variant+`}
  - {path: /a, respond: {}`+base+`}
  - {path: /a, headers: {X-Beta: "*"}, respond: {}}`), env())
			if err != nil {
				t.Errorf("%s and %s: %v", base, variant, err)
				return
			}
			if diff := cmp.Diff(want, cfg.Routes[0].Access); diff != "" {
				t.Errorf("%s and %s: %s", base, variant, diff)
			}
			if diff := cmp.Diff(cfg.Routes[1].Access, cfg.Routes[2].Access); diff != "" {
				t.Errorf("%s is not inherited: %s", base, diff)
			}
		})
	}
	off := &forwardauth.Config{}
	off.SetDefaults()
	off.URL = forwardauth.Off
	scope := &auth.Requirement{Scope: "a"}

	f(`, allow: ["10.0.0.0/8"], deny: ["10.0.0.1"]`, ``, Access{Allow: Restriction{"10.0.0.0/8"}, Deny: []string{"10.0.0.1"}})
	f(`, allow: ["10.0.0.0/8"], deny: ["10.0.0.1"]`, `, allow: []`, Access{Allow: Restriction{}, Deny: []string{"10.0.0.1"}})
	f(`, allow: ["10.0.0.0/8"]`, `, allow: `, Access{Allow: Restriction{"10.0.0.0/8"}})
	f(`, forward_auth: {url: "off"}`, ``, Access{ForwardAuth: off})
	f(``, `, forward_auth: {url: "off"}`, Access{ForwardAuth: off})

	const required = `, auth_required: true, require: {scope: a}, issuers: [api_keys]`
	all := Access{AuthRequired: true, Require: scope, Issuers: Restriction{"api_keys"}}
	f(required, ``, all)
	f(required, `, auth_required: "${NONE:-}", auth_optional: false`, all)
	f(required, `, require: {scope: b}, issuers: []`, Access{AuthRequired: true, Require: &auth.Requirement{Scope: "b"}, Issuers: Restriction{}})
	f(`, auth_optional: true`, ``, Access{AuthOptional: true})
	f(`, auth_optional: true`, `, auth_optional: false`, Access{})
	f(`, auth_optional: true`, `, auth_required: true`, Access{AuthRequired: true})
}

// The position points to the text that must change.
func TestInheritedErrorHasItsPosition(t *testing.T) {
	t.Parallel()
	_, err := Parse([]byte(`routes:
  - {path: /a, headers: {X-Beta: "1"}, respond: {}}
  - path: /a
    respond: {}
    allow: ["here"]`), env())
	for _, e := range check.Flatten(err) {
		if !strings.HasSuffix(e.Error(), `got "here" (line 5)`) {
			t.Errorf("got %v", e)
		}
	}
	if got := len(check.Flatten(err)); got != 2 {
		t.Errorf("got %d errors, want one for each route", got)
	}
}
