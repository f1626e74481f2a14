package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A file with defaults has the same routes as one that spells them out.
func TestDefaults(t *testing.T) {
	t.Parallel()
	routesOf := func(t *testing.T, defaults, routes string) any {
		t.Helper()
		cfg, err := Parse([]byte("jwt: {secret: a}\ndefaults: {"+defaults+"}\nroutes: [{path: /a, "+routes+"}]"), env())
		if err != nil {
			t.Errorf("%s and %s: %v", defaults, routes, err)
			return nil
		}
		return cfg.Redacted()["routes"]
	}
	f := func(defaults, routes, want string) {
		t.Helper()
		t.Run(testutil.CaseName(defaults, routes), func(t *testing.T) {
			t.Helper()
			if diff := cmp.Diff(routesOf(t, "", want), routesOf(t, defaults, routes)); diff != "" {
				t.Errorf("%s and %s: %s", defaults, routes, diff)
			}
		})
	}
	const up, next = `upstream: "http://a", `, `}, {path: /a, `
	const many = up + `hosts: [h], preserve_host: true, rate_limit: {rps: 5}, cache: {}, translate_destination: false`
	f(many, ``, many)
	f(`preserve_host: true, timeout_ms: 5, methods: [GET]`, up+`preserve_host: false, methods: []`, up+`timeout_ms: 5, methods: []`)
	f(`allow: [10.0.0.0/8], timeout_ms: 5`, up+`timeout_ms: "${NONE:-}"`, up+`allow: [10.0.0.0/8], timeout_ms: 5`)

	// Sections are merged, without changing the defaults for the next route.
	f(`retry: {attempts: 2, backoff_ms: 5}`, up+`retry: {backoff_ms: 7}`, up+`retry: {attempts: 2, backoff_ms: 7}`)
	f(up+`cache: {ttl_s: 5}`, `cache: {vary: [X]}}, {path: /b`, up+`cache: {ttl_s: 5, vary: [X]}}, {path: /b, `+up+`cache: {ttl_s: 5}`)
	f(`retry: {attempts: 2}`, up+`retry: {}`, up)
	f(`cache: {ttl_s: 5}, health_check: {path: /h}`, up+`cache: off, health_check: false`, up+`cache: off, health_check: off`)

	// Claims and the settings of middleware are merged by name.
	const require = up + `auth_required: true, require: `
	f(require+`{claims: {tenant: a}}`, `require: {claims: {role: b}}`, require+`{claims: {tenant: a, role: b}}`)
	f(require+`{claims: {tenant: a}}`, `require: {claims: {tenant: b}}`, require+`{claims: {tenant: b}}`)
	f(require+`{claims: {tenant: a}}`, `require: {scope: b, claims: {}}`, require+`{scope: b, claims: {}}`)
	const settings = up + `middleware: [a, b], middleware_settings: `
	f(settings+`{a: 1}`, `middleware_settings: {b: 2}`, settings+`{a: 1, b: 2}`)

	// Defaults that conflict with the route are ignored.
	f(up, `respond: {}`, `respond: {}`)
	f(up, `upstreams: [{url: "http://b"}]`, `upstreams: [{url: "http://b"}]`)
	f(`strip_prefix: /a`, up+`rewrite: /b`, up+`rewrite: /b`)
	const strict = `auth_required: true, require: {scope: a}, issuers: [api_keys]`
	f(strict, up+`auth_required: false`, up)
	f(strict, up+`auth_optional: true`, up+`auth_optional: true, issuers: [api_keys]`)
	f(strict, up+`auth_optional: false`, up+strict)

	// The access rules of a base route win over the defaults.
	f(up+`allow: [10.0.0.0/8]`, `allow: [10.1.0.0/16]`+next+`query: {a: b}`,
		up+`allow: [10.1.0.0/16]`+next+up+`query: {a: b}, allow: [10.1.0.0/16]`)
}

func TestErrorsInDefaultsHaveTheirLine(t *testing.T) {
	t.Parallel()
	const text = `defaults:
  timeout_ms: -5
  retry: {attempts: 99}
  allow: [here]
  name: all
  request_headers:
    set: {"a b": c}
    remove: [Date]
  response_headers: {remove: [Connection]}
routes:
  - {path: /a, upstream: "http://a", retry: {backoff_ms: -1}, request_headers: {set: {A: b}, remove: [A]}}
  - {path: /b, upstream: "http://a", timeout_ms: -1}
  - {path: /b, upstream: "http://a", headers: {A: b}}
`
	want := map[string]int{
		"routes[0].timeout_ms":                2,
		"routes[0].retry.attempts":            3,
		"routes[0].allow[0]":                  4,
		"defaults.name":                       5,
		"routes[0].request_headers.set.a b":   7,
		"routes[0].request_headers.remove[1]": 8,
		"defaults.response_headers.remove[0]": 9,
		"routes[0].retry.backoff_ms":          11,
		"routes[1].timeout_ms":                12,
	}
	_, err := Parse([]byte(text), env())
	got := map[string]int{}
	for line := range strings.SplitSeq(fmt.Sprint(err), "\n") {
		var number int
		_, _ = fmt.Sscanf(line[max(strings.LastIndex(line, "(line "), 0):], "(line %d)", &number)
		path, _, _ := strings.Cut(line, ": ")
		got[path] = number
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s\n%v", diff, err)
	}
}
