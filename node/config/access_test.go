package config

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// parseVariant parses a variant and its base route, which comes second. Both have the upstream http://a, unless their
// keys name another.
func parseVariant(base, variant string, more ...string) (*Config, error) {
	return Parse([]byte(`
jwt: [{name: staff, issuer: a, secret: a, user_prefix: ""}, {name: partners, issuer: b, secret: b, user_prefix: "b:"}]
defaults: {upstream: "http://a"}
routes:
  - {path: /a, headers: {X-Beta: "1"}, `+variant+`}
  - {path: /a, `+base+`}
`+strings.Join(more, "\n")), env())
}

const (
	elsewhere = `upstream: "http://b", `
	session   = `forward_auth: {url: "http://login"}, `
	noSession = `forward_auth: off, `
	staff     = `auth_required: true, issuers: [staff], `
)

// Clients choose their headers, so they must not avoid a rule by sending one.
func TestVariantMeetsTheAccessRulesOfItsBase(t *testing.T) {
	t.Parallel()
	f := func(base, variant string, want Access) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			cfg, err := parseVariant(base, variant, `  - {path: /a, headers: {X-Beta: "*"}, respond: {}}`)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(want, cfg.Routes[0].Access); diff != "" {
				t.Error(diff)
			}
			alone, _ := parseVariant(base, "")
			if diff := cmp.Diff(alone.Routes[1].Access, cfg.Routes[2].Access); diff != "" {
				t.Errorf("another variant differs from the base: %s", diff)
			}
		})
	}
	service := func(url string) *ForwardAuth {
		c := &ForwardAuth{}
		c.SetDefaults()
		c.URL = url
		return c
	}
	const networks = `allow: ["10.0.0.0/8"], deny: ["10.0.0.1"]`
	f(networks, ``, Access{Allow: []string{"10.0.0.0/8"}, Deny: []string{"10.0.0.1"}})
	f(networks, networks, Access{Allow: []string{"10.0.0.0/8"}, Deny: []string{"10.0.0.1"}})
	f(networks, elsewhere+`allow: ["10.1.0.0/16"], deny: ["10.1.0.1"]`, Access{Allow: []string{"10.1.0.0/16"}, Deny: []string{"10.0.0.1", "10.1.0.1"}})
	f(`middleware: [a, b]`, elsewhere+`middleware: [c, a]`, Access{Middleware: []string{"a", "b", "c"}})
	f(noSession, ``, Access{})
	f(``, noSession, Access{})
	f(`auth_optional: true`, ``, Access{AuthOptional: true})
	f(`auth_optional: true`, elsewhere+`auth_required: true`, Access{AuthRequired: true})
	f(`respond: {status: 403}`, `auth_required: true`, Access{AuthRequired: true})

	const scope = staff + `require: {scope: a}`
	all := Access{AuthRequired: true, Require: &auth.Requirement{Scope: "a"}, Issuers: []string{"staff"}}
	f(scope, ``, all)
	f(scope, scope, all)
	f(scope, `auth_optional: false`, all)
	f(scope, elsewhere+`require: {scope: b, claims: {c: d}}`,
		Access{
			AuthRequired: true,
			Require:      &auth.Requirement{Scope: "a b", Claims: map[string][]string{"c": {"d"}}},
			Issuers:      []string{"staff"},
		})

	// Another kind of authentication.
	f(session, noSession+scope, Access{AuthRequired: true, Require: all.Require, Issuers: all.Issuers})
	f(staff, session+`auth_required: false`, Access{ForwardAuth: service("http://login")})
	f(scope, `issuers: [api_keys]`, Access{AuthRequired: true, Require: all.Require, Issuers: []string{"api_keys"}})
}

// The base has no use for these defaults, but a variant that authenticates has.
func TestVariantOfAPublicRouteKeepsTheDefaultRules(t *testing.T) {
	t.Parallel()
	cfg, err := Parse([]byte(`
jwt: {name: staff, secret: a}
defaults: {upstream: "http://a", auth_required: true, issuers: [staff], require: {scope: api}}
routes:
  - {path: /a, `+session+`auth_required: false}
  - {path: /a, headers: {Authorization: "Bearer *"}, `+noSession+`auth_required: true}
  - {path: /a, headers: {X-Beta: "1"}}`), env())
	if err != nil {
		t.Fatal(err)
	}
	if bearer := cfg.Routes[1]; bearer.Require == nil || bearer.Require.Scope != "api" || len(bearer.Issuers) != 1 {
		t.Errorf("got %+v, want the default scope and issuers", bearer.Access)
	}
	if diff := cmp.Diff(cfg.Routes[0].Access, cfg.Routes[2].Access); diff != "" {
		t.Errorf("a variant without rules differs from the base: %s", diff)
	}
}

func TestVariantCannotWeakenItsBaseNorProtectItsUpstream(t *testing.T) {
	t.Parallel()
	f := func(base, variant, want string, more ...string) {
		t.Helper()
		t.Run(testutil.CaseName(base, variant), func(t *testing.T) {
			t.Helper()
			if _, err := parseVariant(base, variant, more...); len(check.Flatten(err)) != 1 || !strings.HasPrefix(err.Error(), "routes[0]."+want) {
				t.Errorf("got %v, want one error with %q", err, want)
			}
		})
	}
	const weakens = ": must not switch off or change what routes[1] requires"
	f(`auth_required: true`, elsewhere+`auth_required: false`, "auth_required"+weakens)
	f(`auth_optional: true`, `auth_optional: false`, "auth_optional"+weakens)
	f(`auth_required: true, `+session, `auth_required: false`, "auth_required"+weakens)
	f(`auth_required: true, `+session, noSession, "forward_auth"+weakens)
	f(session, noSession, "forward_auth"+weakens)
	f(session, noSession+`auth_optional: true`, "forward_auth"+weakens)
	f(session, elsewhere+`forward_auth: {url: "http://other"}`, "forward_auth"+weakens)
	f(``, noSession, "forward_auth"+weakens, `forward_auth: {url: "http://login"}`)
	f(staff, `issuers: []`, "issuers"+weakens)
	f(staff, elsewhere+`issuers: [partners]`, "issuers"+weakens)
	f(staff, elsewhere+`issuers: [staff, api_keys]`, "issuers"+weakens)
	f(staff+`require: {claims: {role: a}}`, elsewhere+`require: {claims: {role: b}}`, "require"+weakens)
	f(`allow: [10.0.0.0/8]`, `allow: []`, "allow"+weakens)
	f(`allow: [10.0.0.0/8]`, elsewhere+`allow: [10.0.0.0/7]`, "allow"+weakens)
	f(`deny: [10.0.0.1]`, `deny: []`, "deny"+weakens)
	f(`middleware: [a]`, `middleware: []`, "middleware"+weakens)
	f(`middleware: [a], middleware_settings: {a: {key: 1}}`, `middleware_settings: {a: {key: 2}}`, "middleware_settings"+weakens)
	f(`rate_limit: {rps: 1}`, `rate_limit: []`, "rate_limit"+weakens)
	f(`rate_limit: {rps: 1}`, `rate_limit: off`, "rate_limit"+weakens)
	f(`auth_required: true, issuers: staff, require: {scope: a}`, `require: off`, "require"+weakens)
	f(`request_headers: {remove: X-Role}`, `request_headers: off`, "request_headers"+weakens)
	f(`request_headers: {set: {X-Role: user}}`, `request_headers: {set: {x_role: admin}}`, "request_headers"+weakens)
	f(`request_headers: {set: {X-Role: user}}`, `request_headers: {add: {X-Role: admin}}`, "request_headers"+weakens)
	f(`request_headers: {add: {X-Role: user}}`, `request_headers: {remove: ["X-*"]}`, "request_headers"+weakens)
	f(`request_headers: {remove: ["X-*"]}`, `request_headers: {set: {X-Role: "{header:X-Role}"}}`, "request_headers"+weakens)
	f(`rewrite: "?tenant=a"`, `rewrite: "/b?Tenant="`, "rewrite"+weakens)

	const stricter = ": must not be stricter than in routes[1], which has the same upstream"
	f(``, `auth_required: true`, "auth_required"+stricter)
	f(``, `auth_required: true, upstream: "http://A:80/admin"`, "auth_required"+stricter)
	f(``, `deny: [10.0.0.1], upstreams: [{url: "http://b"}, {url: "http://a", backup: true}]`, "deny"+stricter)
	f(``, `middleware: [a]`, "middleware"+stricter)
	f(session, `auth_required: true`, "auth_required"+stricter)
	f(staff, `require: {scope: admin}`, "require"+stricter)
	f(session, noSession+`auth_required: true, allow: [10.0.0.0/8]`, "allow"+stricter)
	f(elsewhere, `auth_required: true`, "auth_required: must not be stricter than in routes[2]", `  - {path: /a, headers: {X-Beta: "2"}}`)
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

// Split at its commas, the name of an LDAP group would admit everybody whose claim is one of its parts.
func TestVariableInRequiredClaimIsOneValue(t *testing.T) {
	t.Parallel()
	const group = "cn=admins,dc=example"
	cfg, err := Parse([]byte(`{jwt: {secret: a}, routes: [{path: /a, respond: {}, auth_required: true, require: {claims: {group: "${DN}"}}}]}`),
		env("DN", group))
	if err != nil {
		t.Fatal(err)
	}
	if got := cfg.Routes[0].Require.Claims["group"]; len(got) != 1 || got[0] != group {
		t.Errorf("got %q, want only %q", got, group)
	}
}

func TestWhatCountsAsAnotherUpstream(t *testing.T) {
	t.Parallel()
	f := func(base, variant string, want bool) {
		t.Helper()
		_, err := Parse([]byte(`
defaults: {allow: [10.0.0.0/8]}
routes:
  - {path: /a, allow: [], `+base+`}
  - {path: /a, headers: {Accept: "*+json*"}, `+variant+`}
`), env())
		if (err != nil) != want || (want && !strings.HasPrefix(err.Error(), "routes[1]: must write allow")) {
			t.Errorf("%s and %s: got %v; want an error for allow: %t", base, variant, err, want)
		}
	}
	f(`redirect: /b`, `upstream: "http://b"`, true)
	f(`upstream: "http://a"`, `upstreams: [{url: "http://a"}, {url: "http://b"}]`, true)
	f(`upstream: "http://ingress"`, `upstream: "http://ingress", upstream_host: admin.internal`, true)
	f(`upstream: "http://ingress"`, `upstream: "http://ingress", preserve_host: true`, true)
	f(`upstream: "http://a"`, `redirect: /b`, false)
}

// A new access rule needs a line in checkLostDefaults, unless it cannot be lost.
func TestAllAccessRulesAreCheckedForLoss(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("variant_defaults.go")
	if err != nil {
		t.Fatal(err)
	}
	for key := range strictyaml.FieldsOf(reflect.ValueOf(Access{})) {
		isHarmless := key == "deny" || key == "resource_metadata"
		if !isHarmless && !strings.Contains(string(source), `lostIf("`+key+`"`) {
			t.Errorf("a variant can lose the default of %s unnoticed", key)
		}
	}
}

// The base route opts out of a default for its own upstream. That must not open the variant's upstream unnoticed.
func TestVariantDoesNotLoseADefaultUnnoticed(t *testing.T) {
	t.Parallel()

	// The variant must write key, as one of the values does.
	f := func(sections, base, key string, values ...string) {
		t.Helper()
		t.Run(testutil.CaseName(sections, base), func(t *testing.T) {
			t.Helper()
			parse := func(variant string) error {
				_, err := Parse([]byte(sections+`
jwt: [{name: staff, issuer: a, secret: a, user_prefix: ""}, {name: partners, issuer: b, secret: b, user_prefix: "b:"}]
routes:
  - {path: /a, upstream: "http://a", `+base+`}
  - {path: /a, headers: {Accept: "*+json*"}, `+variant+`}
`), env())
				return err
			}

			err := parse(elsewhere)
			isRight := len(check.Flatten(err)) == 1 && strings.HasPrefix(err.Error(), "routes[1]: must write "+key+",")
			if key == "" {
				isRight = err == nil
			}
			if !isRight {
				t.Errorf("got %v, want an error only for the key %q", err, key)
			}

			for _, value := range values {
				if err := parse(elsewhere + value); err != nil {
					t.Errorf("with %s: %v", value, err)
				}
			}
			if err := parse(`upstream: "http://a/v2"`); err != nil {
				t.Errorf("with the same upstream: %v", err)
			}
		})
	}
	const (
		private = `defaults: {auth_required: true}`
		admins  = `defaults: {auth_required: true, issuers: staff, require: {scope: admin}}`
		office  = `defaults: {allow: [10.0.0.0/8]}`
		limited = `defaults: {rate_limit: {rps: 10}}`
		plans   = private + "\nplans: {default: {rps: 10, key_by: user}}"
	)

	f(private, `auth_required: false`, "auth_required", `auth_required: true`, `auth_required: false`)
	f(private, `auth_optional: true`, "auth_required", `auth_required: true`, `auth_optional: true`)
	f(admins, `auth_required: false`, "auth_required", `auth_required: true`, `auth_required: false`)
	f(admins, `require: off`, "require", `require: {scope: admin}`, `require: off`)
	f(admins, `require: {scope: read}`, "require", `require: {scope: admin}`, `require: {scope: read}`)
	f(`defaults: {auth_required: true, issuers: staff}`, `issuers: []`, "issuers", `issuers: staff`, `issuers: []`)
	f(`defaults: {auth_required: true, issuers: staff}`, `issuers: [staff, partners]`, "issuers", `issuers: staff`)
	f(`forward_auth: {url: "http://login"}`, noSession, "forward_auth", session, noSession)
	f(`forward_auth: {url: "http://login"}`, `forward_auth: {url: "http://guests"}`, "forward_auth", `forward_auth: {url: "http://guests"}`)
	f(office, `allow: []`, "allow", `allow: [10.0.0.0/8]`, `allow: []`)
	f(office, `allow: [0.0.0.0/0]`, "allow", `allow: [10.0.0.0/8]`, `allow: [0.0.0.0/0]`)
	f(`defaults: {middleware: [a]}`, `middleware: []`, "middleware", `middleware: [a]`, `middleware: []`)
	f(`defaults: {auth_optional: true}`, `auth_optional: false`, "auth_optional", `auth_optional: true`, `auth_optional: false`)
	f(`forward_auth: {url: "http://login", timeout_ms: 100}`, session, "forward_auth", session)
	f(`defaults: {middleware: [a], middleware_settings: {a: {role: admin}}}`, `middleware_settings: {a: {role: guest}}`,
		"middleware_settings", `middleware_settings: {a: {role: guest}}`)
	f(limited, `rate_limit: {rps: 10, shadow: true}`, "rate_limit", `rate_limit: {rps: 10}`)
	f(`defaults: {rate_limit: {quota: 5, per: day}}`, `rate_limit: {rps: 1000}`, "rate_limit", `rate_limit: {quota: 5, per: day}`, `rate_limit: {rps: 1000}`)
	f(limited, `rate_limit: off`, "rate_limit", `rate_limit: {rps: 10}`, `rate_limit: off`)
	f(plans, `plans: false`, "plans", `plans: true`, `plans: false`)
	f(`defaults: {request_headers: {remove: X-Role}}`, `request_headers: off`, "request_headers",
		`request_headers: {remove: X-Role}`, `request_headers: off`)

	// These variants lose nothing.
	f(`defaults: {auth_required: true, plans: false}`+"\nplans: {default: {rps: 10, key_by: user}}", ``, "")
	f(``, `auth_required: false, rate_limit: off`, "")
	f(admins, ``, "")
	f(admins, `require: {scope: "admin read"}`, "")
	f(`forward_auth: {url: "http://login"}`, ``, "")
	f(`defaults: {middleware: [a], middleware_settings: {a: {role: admin}}}`, ``, "")
	f(office, `allow: [10.1.0.0/16]`, "")
	f(`defaults: {deny: [10.0.0.1]}`, `deny: [10.0.0.2]`, "")
	f(limited, `rate_limit: {rps: 100}`, "")
}
