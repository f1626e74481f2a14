package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// fileWithVariant returns a file with two routes for /a, which have these further keys. routes[0] is the variant, which
// gets the requests with the header X-Beta: 1. routes[1] is its base. The default upstream is http://a. There are two
// JWT issuers, staff and partners.
func fileWithVariant(base, variant string) string {
	return `
jwt:
  - {name: staff, issuer: a, secret: a, user_prefix: ""}
  - {name: partners, issuer: b, secret: b, user_prefix: "b:"}
defaults: {upstream: "http://a"}
routes:
  - {path: /a, headers: {X-Beta: "1"}, ` + variant + `}
  - {path: /a, ` + base + `}
`
}

// Clients choose their headers, so they must not avoid a rule by sending one.
func TestVariantMeetsTheAccessRulesOfItsBase(t *testing.T) {
	t.Parallel()
	f := func(base, variant string, want Access) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			// routes[2] is another variant, without rules of its own.
			const secondVariant = `  - {path: /a, headers: {X-Beta: "*"}, respond: {}}`
			cfg := mustParse(t, fileWithVariant(base, variant)+secondVariant)

			if diff := cmp.Diff(want, cfg.Routes[0].Access); diff != "" {
				t.Errorf("the rules of the variant (-want +got):\n%s", diff)
			}

			// The rules of one variant must not spread to the next.
			baseRules := mustParse(t, fileWithVariant(base, "")).Routes[1].Access
			if diff := cmp.Diff(baseRules, cfg.Routes[2].Access); diff != "" {
				t.Errorf("the second variant differs from the base: %s", diff)
			}
		})
	}

	// Each case has the keys of the base, those of the variant, and the rules that the variant ends up with. A variant
	// inherits rules, and can add stricter ones for another upstream. Its allow replaces that of the base, but deny and
	// middleware add up.
	const networks = `allow: ["10.0.0.0/8"], deny: ["10.0.0.1"]`
	f(networks, ``, Access{Allow: []string{"10.0.0.0/8"}, Deny: []string{"10.0.0.1"}})
	f(networks, networks, Access{Allow: []string{"10.0.0.0/8"}, Deny: []string{"10.0.0.1"}})
	f(networks, `upstream: "http://b", allow: ["10.1.0.0/16"], deny: ["10.1.0.1"]`,
		Access{Allow: []string{"10.1.0.0/16"}, Deny: []string{"10.0.0.1", "10.1.0.1"}})
	f(`middleware: [a, b]`, `upstream: "http://b", middleware: [c, a]`, Access{Middleware: []string{"a", "b", "c"}})
	f(`forward_auth: off`, ``, Access{})
	f(``, `forward_auth: off`, Access{})
	f(`auth_optional: true`, ``, Access{AuthOptional: true})
	f(`auth_optional: true`, `upstream: "http://b", auth_required: true`, Access{AuthRequired: true})
	// This base has no upstream, so the upstream of the variant counts as another one.
	f(`respond: {status: 403}`, `auth_required: true`, Access{AuthRequired: true})

	// Required scopes and claims add up.
	const staffOnly = `auth_required: true, issuers: [staff], require: {scope: a}`
	scopeA := &Require{Scope: "a"}
	staffRules := Access{AuthRequired: true, Require: scopeA, Issuers: []string{"staff"}}
	f(staffOnly, ``, staffRules)
	f(staffOnly, staffOnly, staffRules)
	f(staffOnly, `auth_optional: false`, staffRules) // the base has no auth_optional to switch off
	f(staffOnly, `upstream: "http://b", require: {scope: b, claims: {c: d}}`, Access{
		AuthRequired: true,
		Require:      &Require{Scope: "a b", Claims: map[string][]string{"c": {"d"}}},
		Issuers:      []string{"staff"},
	})

	// A variant may replace one kind of authentication by another. The kinds here are forward_auth, JWTs and API keys.
	login := &ForwardAuth{}
	login.SetDefaults()
	login.URL = "http://login"
	f(`forward_auth: {url: "http://login"}`,
		`forward_auth: off, auth_required: true, issuers: [staff], require: {scope: a}`, staffRules)
	f(`auth_required: true, issuers: [staff]`, `forward_auth: {url: "http://login"}, auth_required: false`,
		Access{ForwardAuth: login})
	f(staffOnly, `issuers: [api_keys]`, Access{AuthRequired: true, Require: scopeA, Issuers: []string{"api_keys"}})
}

// The base takes no tokens, so it has no use for the default scope and issuers. A variant that takes tokens has.
func TestVariantOfAPublicRouteKeepsTheDefaultRules(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
jwt: {name: staff, secret: a}
defaults: {upstream: "http://a", auth_required: true, issuers: [staff], require: {scope: api}}
routes:
  - {path: /a, forward_auth: {url: "http://login"}, auth_required: false}
  - {path: /a, headers: {Authorization: "Bearer *"}, forward_auth: off, auth_required: true}
  - {path: /a, headers: {X-Beta: "1"}}`)
	base, bearer, beta := cfg.Routes[0], cfg.Routes[1], cfg.Routes[2]

	if bearer.Require == nil || bearer.Require.Scope != "api" {
		t.Errorf("the variant for tokens requires %+v, want the default scope api", bearer.Require)
	}
	if !slices.Equal(bearer.Issuers, []string{"staff"}) {
		t.Errorf("the variant for tokens has the issuers %q, want the default staff", bearer.Issuers)
	}
	if diff := cmp.Diff(base.Access, beta.Access); diff != "" {
		t.Errorf("a variant without rules differs from the base: %s", diff)
	}
}

// A client could avoid a rule of the base by sending the header of the variant.
func TestVariantCannotWeakenItsBase(t *testing.T) {
	t.Parallel()
	const weakens = ": must not switch off or change what routes[1] requires"
	f := func(base, variant, wantKey string) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			expectErrorInVariant(t, fileWithVariant(base, variant), wantKey+weakens)
		})
	}

	// Authentication. Each case has the keys of the base, those of the variant, and the key that gets the error.
	f(`auth_required: true`, `upstream: "http://b", auth_required: false`, "auth_required")
	f(`auth_optional: true`, `auth_optional: false`, "auth_optional")
	f(`auth_required: true, forward_auth: {url: "http://login"}`, `auth_required: false`, "auth_required")
	f(`auth_required: true, forward_auth: {url: "http://login"}`, `forward_auth: off`, "forward_auth")
	f(`forward_auth: {url: "http://login"}`, `forward_auth: off`, "forward_auth")
	f(`forward_auth: {url: "http://login"}`, `forward_auth: off, auth_optional: true`, "forward_auth")
	f(`forward_auth: {url: "http://login"}`, `upstream: "http://b", forward_auth: {url: "http://other"}`,
		"forward_auth")
	t.Run("forward_auth at the top level", func(t *testing.T) {
		text := fileWithVariant(``, `forward_auth: off`) + `forward_auth: {url: "http://login"}`
		expectErrorInVariant(t, text, "forward_auth"+weakens)
	})

	// Issuers and claims.
	f(`auth_required: true, issuers: [staff]`, `issuers: []`, "issuers")
	f(`auth_required: true, issuers: [staff]`, `upstream: "http://b", issuers: [partners]`, "issuers")
	f(`auth_required: true, issuers: [staff]`, `upstream: "http://b", issuers: [staff, api_keys]`, "issuers")
	f(`auth_required: true, issuers: [staff], require: {claims: {role: a}}`,
		`upstream: "http://b", require: {claims: {role: b}}`, "require")
	f(`auth_required: true, issuers: staff, require: {scope: a}`, `require: off`, "require")

	// Networks, middleware and limits.
	f(`allow: [10.0.0.0/8]`, `allow: []`, "allow")
	f(`allow: [10.0.0.0/8]`, `upstream: "http://b", allow: [10.0.0.0/7]`, "allow")
	f(`deny: [10.0.0.1]`, `deny: []`, "deny")
	f(`middleware: [a]`, `middleware: []`, "middleware")
	f(`middleware: [a], middleware_settings: {a: {key: 1}}`, `middleware_settings: {a: {key: 2}}`,
		"middleware_settings")
	f(`rate_limit: {rps: 1}`, `rate_limit: []`, "rate_limit")
	f(`rate_limit: {rps: 1}`, `rate_limit: off`, "rate_limit")

	// What the base tells its upstream. Another spelling (x_role, Tenant) or a wildcard still means the same name.
	f(`request_headers: {remove: X-Role}`, `request_headers: off`, "request_headers")
	f(`request_headers: {set: {X-Role: user}}`, `request_headers: {set: {x_role: admin}}`, "request_headers")
	f(`request_headers: {set: {X-Role: user}}`, `request_headers: {add: {X-Role: admin}}`, "request_headers")
	f(`request_headers: {add: {X-Role: user}}`, `request_headers: {remove: ["X-*"]}`, "request_headers")
	f(`request_headers: {remove: ["X-*"]}`, `request_headers: {set: {X-Role: "{header:X-Role}"}}`, "request_headers")
	f(`rewrite: "?tenant=a"`, `rewrite: "/b?Tenant="`, "rewrite")
}

// A client could avoid the stricter rule by omitting the header of the variant, and would reach the same upstream.
func TestVariantCannotBeStricterThanARouteWithTheSameUpstream(t *testing.T) {
	t.Parallel()
	f := func(base, variant, wantKey string) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			want := wantKey + ": must not be stricter than in routes[1], which has the same upstream"
			expectErrorInVariant(t, fileWithVariant(base, variant), want)
		})
	}

	// The base has the upstream http://a. Only the host and the port count, and so does a backup.
	f(``, `auth_required: true`, "auth_required")
	f(``, `auth_required: true, upstream: "http://A:80/admin"`, "auth_required")
	f(``, `deny: [10.0.0.1], upstreams: [{url: "http://b"}, {url: "http://a", backup: true}]`, "deny")
	f(``, `middleware: [a]`, "middleware")
	f(`forward_auth: {url: "http://login"}`, `auth_required: true`, "auth_required")
	f(`auth_required: true, issuers: [staff]`, `require: {scope: admin}`, "require")
	f(`forward_auth: {url: "http://login"}`, `forward_auth: off, auth_required: true, allow: [10.0.0.0/8]`, "allow")

	t.Run("a second variant has the same upstream", func(t *testing.T) {
		// The base goes to http://b. Both variants have the default http://a, and only the first needs a token.
		const secondVariant = `  - {path: /a, headers: {X-Beta: "2"}}`
		text := fileWithVariant(`upstream: "http://b"`, `auth_required: true`) + secondVariant
		expectErrorInVariant(t, text, "auth_required: must not be stricter than in routes[2]")
	})
}

// expectErrorInVariant checks that a file from fileWithVariant has exactly one error, in a key of the variant.
func expectErrorInVariant(t *testing.T, text, want string) {
	t.Helper()
	_, err := Parse([]byte(text), env())
	if len(check.Flatten(err)) != 1 || !strings.HasPrefix(err.Error(), "routes[0]."+want) {
		t.Errorf("got %v, want one error with %q", err, want)
	}
}

// The variant inherits the invalid address. Its error points to the base too, where the text must change.
func TestInheritedErrorHasItsPosition(t *testing.T) {
	t.Parallel()
	_, err := Parse([]byte(`routes:
  - {path: /a, headers: {X-Beta: "1"}, respond: {}}
  - path: /a
    respond: {}
    allow: ["here"]`), env())

	errs := check.Flatten(err)
	for _, err := range errs {
		if want := `got "here" (line 5)`; !strings.HasSuffix(err.Error(), want) {
			t.Errorf("got %v, want it to end with %s", err, want)
		}
	}
	if got := len(errs); got != 2 {
		t.Errorf("got %d errors, want one for each route", got)
	}
}

// Split at its commas, the name of an LDAP group would admit everybody whose claim is one of its parts.
func TestVariableInRequiredClaimIsOneValue(t *testing.T) {
	t.Parallel()
	const group = "cn=admins,dc=example"

	cfg := mustParse(t, `
jwt: {secret: a}
routes:
  - path: /a
    respond: {}
    auth_required: true
    require: {claims: {group: "${DN}"}}
`, "DN", group)

	if got := cfg.Routes[0].Require.Claims["group"]; len(got) != 1 || got[0] != group {
		t.Errorf("got %q, want only %q", got, group)
	}
}

// The base opts out of the default allow. A variant inherits that silently only if it reaches no other upstream.
func TestWhatCountsAsAnotherUpstream(t *testing.T) {
	t.Parallel()
	f := func(base, variant, wantErr string) {
		t.Helper()
		text := `
defaults: {allow: [10.0.0.0/8]}
routes:
  - {path: /a, allow: [], ` + base + `}
  - {path: /a, headers: {Accept: "*+json*"}, ` + variant + `}
`
		_, err := Parse([]byte(text), env())
		checkErrorPrefix(t, text, err, wantErr)
	}

	const mustWriteAllow = "routes[1]: must write allow"
	f(`redirect: /b`, `upstream: "http://b"`, mustWriteAllow)
	f(`upstream: "http://a"`, `upstreams: [{url: "http://a"}, {url: "http://b"}]`, mustWriteAllow)
	// Another Host header can reach another service behind the same address.
	f(`upstream: "http://ingress"`, `upstream: "http://ingress", upstream_host: admin.internal`, mustWriteAllow)
	f(`upstream: "http://ingress"`, `upstream: "http://ingress", preserve_host: true`, mustWriteAllow)
	f(`upstream: "http://a"`, `redirect: /b`, valid)
}

// A new access rule needs a line in checkLostDefaults, unless it cannot be lost.
func TestAllAccessRulesAreCheckedForLoss(t *testing.T) {
	t.Parallel()
	source := readFile(t, "variant_defaults.go")

	for key := range strictyaml.FieldsOf(reflect.ValueOf(Access{})) {
		// A route always keeps defaults.deny, and resource_metadata restricts nothing.
		isHarmless := key == "deny" || key == "resource_metadata"
		if !isHarmless && !strings.Contains(source, `lostIf("`+key+`"`) {
			t.Errorf("a variant can lose the default of %s unnoticed", key)
		}
	}
}

// The base route opts out of a default for its own upstream. That must not open the variant's upstream unnoticed.
func TestVariantDoesNotLoseADefaultUnnoticed(t *testing.T) {
	t.Parallel()
	tests := []struct {
		sections string // of the file, beside jwt and routes
		base     string // further keys of the base route

		wantKey string   // what a variant with another upstream must write; empty if it loses nothing
		fixes   []string // each makes that variant valid
	}{
		{
			sections: `defaults: {auth_required: true}`,
			base:     `auth_required: false`,
			wantKey:  "auth_required",
			fixes:    []string{`auth_required: true`, `auth_required: false`},
		},
		{
			sections: `defaults: {auth_required: true}`,
			base:     `auth_optional: true`,
			wantKey:  "auth_required",
			fixes:    []string{`auth_required: true`, `auth_optional: true`},
		},
		{
			sections: `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`,
			base:     `auth_required: false`,
			wantKey:  "auth_required",
			fixes:    []string{`auth_required: true`, `auth_required: false`},
		},
		{
			sections: `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`,
			base:     `require: off`,
			wantKey:  "require",
			fixes:    []string{`require: {scope: admin}`, `require: off`},
		},
		{
			sections: `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`,
			base:     `require: {scope: read}`,
			wantKey:  "require",
			fixes:    []string{`require: {scope: admin}`, `require: {scope: read}`},
		},
		{
			sections: `defaults: {auth_required: true, issuers: staff}`,
			base:     `issuers: []`,
			wantKey:  "issuers",
			fixes:    []string{`issuers: staff`, `issuers: []`},
		},
		{
			sections: `defaults: {auth_required: true, issuers: staff}`,
			base:     `issuers: [staff, partners]`,
			wantKey:  "issuers",
			fixes:    []string{`issuers: staff`},
		},
		{
			sections: `forward_auth: {url: "http://login"}`,
			base:     `forward_auth: off`,
			wantKey:  "forward_auth",
			fixes:    []string{`forward_auth: {url: "http://login"}`, `forward_auth: off`},
		},
		{
			sections: `forward_auth: {url: "http://login"}`,
			base:     `forward_auth: {url: "http://guests"}`,
			wantKey:  "forward_auth",
			fixes:    []string{`forward_auth: {url: "http://guests"}`},
		},
		{
			// Any difference from the default section counts, even in the timeout.
			sections: `forward_auth: {url: "http://login", timeout_ms: 100}`,
			base:     `forward_auth: {url: "http://login"}`,
			wantKey:  "forward_auth",
			fixes:    []string{`forward_auth: {url: "http://login"}`},
		},
		{
			sections: `defaults: {allow: [10.0.0.0/8]}`,
			base:     `allow: []`,
			wantKey:  "allow",
			fixes:    []string{`allow: [10.0.0.0/8]`, `allow: []`},
		},
		{
			sections: `defaults: {allow: [10.0.0.0/8]}`,
			base:     `allow: [0.0.0.0/0]`,
			wantKey:  "allow",
			fixes:    []string{`allow: [10.0.0.0/8]`, `allow: [0.0.0.0/0]`},
		},
		{
			sections: `defaults: {middleware: [a]}`,
			base:     `middleware: []`,
			wantKey:  "middleware",
			fixes:    []string{`middleware: [a]`, `middleware: []`},
		},
		{
			sections: `defaults: {auth_optional: true}`,
			base:     `auth_optional: false`,
			wantKey:  "auth_optional",
			fixes:    []string{`auth_optional: true`, `auth_optional: false`},
		},
		{
			sections: `defaults: {middleware: [a], middleware_settings: {a: {role: admin}}}`,
			base:     `middleware_settings: {a: {role: guest}}`,
			wantKey:  "middleware_settings",
			fixes:    []string{`middleware_settings: {a: {role: guest}}`},
		},
		{
			sections: `defaults: {rate_limit: {rps: 10}}`,
			base:     `rate_limit: {rps: 10, shadow: true}`,
			wantKey:  "rate_limit",
			fixes:    []string{`rate_limit: {rps: 10}`},
		},
		{
			// A rate does not stand in for a quota.
			sections: `defaults: {rate_limit: {quota: 5, per: day}}`,
			base:     `rate_limit: {rps: 1000}`,
			wantKey:  "rate_limit",
			fixes:    []string{`rate_limit: {quota: 5, per: day}`, `rate_limit: {rps: 1000}`},
		},
		{
			sections: `defaults: {rate_limit: {rps: 10}}`,
			base:     `rate_limit: off`,
			wantKey:  "rate_limit",
			fixes:    []string{`rate_limit: {rps: 10}`, `rate_limit: off`},
		},
		{
			sections: "defaults: {auth_required: true}\nplans: {default: {rps: 10, key_by: user}}",
			base:     `plans: false`,
			wantKey:  "plans",
			fixes:    []string{`plans: true`, `plans: false`},
		},
		{
			sections: `defaults: {request_headers: {remove: X-Role}}`,
			base:     `request_headers: off`,
			wantKey:  "request_headers",
			fixes:    []string{`request_headers: {remove: X-Role}`, `request_headers: off`},
		},

		// These variants lose nothing: there is no default, or the base keeps it or is stricter. A deny adds to the
		// default, and a rate with another number is still a rate.
		{sections: "defaults: {auth_required: true, plans: false}\nplans: {default: {rps: 10, key_by: user}}"},
		{base: `auth_required: false, rate_limit: off`},
		{sections: `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`},
		{
			sections: `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`,
			base:     `require: {scope: "admin read"}`,
		},
		{sections: `forward_auth: {url: "http://login"}`},
		{sections: `defaults: {middleware: [a], middleware_settings: {a: {role: admin}}}`},
		{sections: `defaults: {allow: [10.0.0.0/8]}`, base: `allow: [10.1.0.0/16]`},
		{sections: `defaults: {deny: [10.0.0.1]}`, base: `deny: [10.0.0.2]`},
		{sections: `defaults: {rate_limit: {rps: 10}}`, base: `rate_limit: {rps: 100}`},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.sections, test.base), func(t *testing.T) {
			checkVariant := func(variant, wantErr string) {
				t.Helper()
				text := test.sections + `
jwt:
  - {name: staff, issuer: a, secret: a, user_prefix: ""}
  - {name: partners, issuer: b, secret: b, user_prefix: "b:"}
routes:
  - {path: /a, upstream: "http://a", ` + test.base + `}
  - {path: /a, headers: {Accept: "*+json*"}, ` + variant + `}
`
				_, err := Parse([]byte(text), env())
				checkErrorPrefix(t, text, err, wantErr)
				if count := len(check.Flatten(err)); count > 1 {
					t.Errorf("%s\ngot %d errors, want at most one: %v", text, count, err)
				}
			}

			wantErr := valid
			if test.wantKey != "" {
				wantErr = "routes[1]: must write " + test.wantKey + ","
			}
			checkVariant(`upstream: "http://b"`, wantErr)

			for _, fix := range test.fixes {
				checkVariant(`upstream: "http://b", `+fix, valid)
			}

			// With the upstream of its base, a variant opens nothing new.
			checkVariant(`upstream: "http://a/v2"`, valid)
		})
	}
}
