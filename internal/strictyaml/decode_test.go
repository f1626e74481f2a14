package strictyaml

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// settings is a configuration with every type of value.
type settings struct {
	Server server          `yaml:"server"`
	Routes []route         `yaml:"routes"`
	Keys   []secret.String `yaml:"keys"`
	Only   []route         `yaml:"only" is:"single"`
}

type server struct {
	Host    string   `yaml:"host"`
	Port    int      `yaml:"port"`
	Ratio   float64  `yaml:"ratio"`
	Proxies []string `yaml:"proxies"`
	Access  string   `yaml:"access" is:"off"`
}

type route struct {
	sharedKeys `yaml:",inline"`

	Path    string                   `yaml:"path"`
	Stream  bool                     `yaml:"stream"`
	Allow   []string                 `yaml:"allow" is:"restriction"`
	Headers map[string]string        `yaml:"headers"`
	Secrets map[string]secret.String `yaml:"secrets"`
	Status  []int                    `yaml:"statuses"`
}

type sharedKeys struct {
	TimeoutMS int `yaml:"timeout_ms"`
}

func (r *route) SetDefaults() { r.TimeoutMS = 5 }

// env returns an environment with these variables.
func env(variables map[string]string) Lookup {
	return func(name string) (string, bool) {
		value, isSet := variables[name]
		return value, isSet
	}
}

// decode reads a YAML document into settings, and expands its variables with lookup.
func decode(text string, lookup Lookup) (settings, *Document, error) {
	var s settings
	document, err := Decode([]byte(text), &s, Options{
		Lookup: lookup,
	})
	return s, document, err
}

// Each document decodes to the same settings as a simpler one.
func TestOrdinaryYAML(t *testing.T) {
	t.Parallel()
	variables := env(map[string]string{
		"PROXIES":  "10.0.0.0/8, 192.168.0.1,",
		"ONE":      "10.0.0.0/8",
		"NONE":     " , ",
		"STATUSES": "502,503",
		"KEY":      "a key, with ${ONE} comma",
	})
	parse := func(t *testing.T, text string) settings {
		t.Helper()
		s, _, err := decode(text, variables)
		if err != nil {
			t.Fatalf("%s\n%v", text, err)
		}
		return s
	}
	f := func(text, simple string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			if diff := cmp.Diff(parse(t, simple), parse(t, text), cmp.AllowUnexported(route{})); diff != "" {
				t.Errorf("%s\ndiffers from %s (-want +got):\n%s", text, simple, diff)
			}
		})
	}

	// Jinja2 writes True, tools for YAML 1.1 read yes and on as true.
	f("routes: [{stream: True}]", "routes: [{stream: true}]")
	f("routes: [{stream: On}]", "routes: [{stream: true}]")
	f("routes: [{stream: FALSE}]", "routes: [{stream: no}]")
	f("server: {host: on}", `server: {host: "on"}`)
	f("routes: [{headers: {X-Debug: off}}]", `routes: [{headers: {X-Debug: "off"}}]`)
	// The key access has the tag is:"off", so false means "off" for it. For another text, it stays as written.
	f("server: {access: False}", "server: {access: off}")
	f("server: {host: False}", `server: {host: "False"}`)

	// Helm writes large numbers as 1e+06, and Ansible writes numbers from variables as text.
	f("server: {port: 1.048576e+08, ratio: 1}", "server: {port: 104857600, ratio: 1.0}")
	f(`server: {port: "8081"}`, "server: {port: 8081.0}")

	// Sections can share keys. A section's own keys win, and then the first of the merged ones.
	f(`
x-slow: &slow
  timeout_ms: 60000
  stream: true
routes:
  - path: /a
    <<: *slow
    stream: false
`, "routes: [{path: /a, timeout_ms: 60000, stream: false}]")
	f("routes: [{stream: false, <<: {timeout_ms: 7, stream: true}}]", "routes: [{timeout_ms: 7}]")
	f(`
x-a: &a {timeout_ms: 1}
x-b: &b {<<: *a, timeout_ms: 2, stream: true}
routes:
  - path: /a
    <<: [*b, *a, {allow: [a]}]
`, "routes: [{path: /a, timeout_ms: 2, stream: true, allow: [a]}]")
	f(`
x-h: &h {X-A: a, X-B: b}
routes:
  - headers: {<<: *h, X-B: c}
`, "routes: [{headers: {X-A: a, X-B: c}}]")

	// A variable can expand to several list elements.
	const proxies = "server: {proxies: [10.0.0.0/8, 192.168.0.1, 10.9.9.9]}"
	f(`server: {proxies: ["${PROXIES}", 10.9.9.9]}`, proxies)
	f(`server: {proxies: ["${NONE}", "${UNSET:-10.0.0.0/8,192.168.0.1}", "${NONE:-}", 10.9.9.9]}`, proxies)
	f(`server: {proxies: "${ONE}"}`, "server: {proxies: [10.0.0.0/8]}")
	f(`server: {proxies: "${UNSET:-}"}`, "server: {proxies: []}")
	f(`routes: [{statuses: ["${STATUSES}"]}]`, "routes: [{statuses: [502, 503]}]")

	// A secret may contain commas, so it is never split. Nor is it expanded twice.
	f(`keys: "${KEY}"`, `keys: "a key, with $${ONE} comma"`)
	f(`keys: ["${KEY}", "${UNSET:-}"]`, `keys: "a key, with $${ONE} comma"`)

	f(`server: {proxies: "a,b"}`, `server: {proxies: ["a,b"]}`) // only variables are split

	// A single section can stand for a list of one.
	f("only: {path: /a}", "only: [{path: /a}]")
}

// Ambiguous input is an error that names the offending line.
func TestAmbiguousYAML(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			_, _, err := decode(text, env(map[string]string{"EMPTY": ","}))
			if err == nil || err.Error() != want {
				t.Errorf("%s\ngot  %v\nwant %s", text, err, want)
			}
		})
	}

	f("server: {port: 80.5}", `server.port: must be a whole number, got "80.5" (line 1)`)
	f("server: {port: 1e30}", `server.port: must be a whole number, got "1e30" (line 1)`)
	f("server: {port: .nan}", `server.port: must be a whole number, got ".nan" (line 1)`)
	f("server: {ratio: .nan}", `server.ratio: must be a number, got ".nan" (line 1)`)
	f(`server: {port: ""}`, `server.port: must be a whole number, got "" (line 1)`)
	f("routes: [{timeout_ms: 30s}]", `routes[0].timeout_ms: must be a whole number, got "30s"; write 30000 (line 1)`)
	// No advice, because that is no whole number of ms.
	f("routes: [{timeout_ms: 1us}]", `routes[0].timeout_ms: must be a whole number, got "1us" (line 1)`)
	f("routes: [{stream: maybe}]", `routes[0].stream: must be true or false, got "maybe" (line 1)`)

	// An error in a merged section names the line in that section.
	f(`x-a: &a
  stream: true
  colour: 1
routes: [{<<: *a}]`,
		"routes[0].colour: unknown key, allowed: allow, headers, path, secrets, statuses, stream, timeout_ms (line 3)")
	f("routes: [{<<: 5}]", `routes[0].<<: must be a section of keys, or a list of them, got "5" (line 1)`)
	f("routes: [{<<: {stream: true, stream: false}}]", `routes[0].stream: must appear once, got a duplicate (line 1)`)
	f("x-a: {b: 1}\nx-a: {b: 2}", "x-a: must appear once, got a duplicate (line 2)")
	f("x-a: {b: 1, b: 2}", `x-a: must have the key "b" once, got a duplicate (line 1)`)
	f("x-a: &a {b: *a}", "must not use the alias *a inside its own anchor (line 1)")

	// A list that is usually a single section has an index in its path only if it has several.
	f("only: [{stream: 5}]", `only.stream: must be true or false, got "5" (line 1)`)
	f("only: [{}, {stream: 5}]", `only[1].stream: must be true or false, got "5" (line 1)`)
	f(`only: "${UNSET:-}"`, `only: must be a section of keys, got "${UNSET:-}" (line 1)`)

	// Keys for anchors are allowed only at the top level, and merging only below it.
	f("server: {x-a: 1}", "server.x-a: unknown key, allowed: access, host, port, proxies, ratio (line 1)")

	topLevelKeys := strings.Join(slices.Sorted(maps.Keys(FieldsOf(reflect.ValueOf(settings{})))), ", ")
	f("x-a: &a {server: {port: 1}}\n<<: *a", "<<: unknown key, allowed: "+topLevelKeys+" (line 2)")

	// The key allow has the tag is:"restriction", so it must not be empty by accident. EMPTY is just a comma.
	const emptyAllow = "routes[0].allow: must have an element, got only values that expand to nothing; " +
		"an empty list would allow everything (line 1)"
	f(`routes: [{allow: "${EMPTY}"}]`, emptyAllow)
	f(`routes: [{allow: ["${EMPTY}"]}]`, emptyAllow)
	f(`routes: [{allow: ["${UNSET:-}"]}]`, emptyAllow)
	f(`routes: [{allow: "${UNSET:-}"}]`, emptyAllow)
	f(`routes: [{allow: ""}]`, emptyAllow)
}

// The source line in an error may contain a secret next to the invalid value.
func TestSourceLinesHideSecrets(t *testing.T) {
	t.Parallel()
	f := func(text string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			_, document, err := decode(text, env(nil))
			if err == nil {
				t.Fatalf("%s has no error", text)
			}

			for _, problem := range check.Flatten(document.Join(err, nil)) {
				field, ok := errors.AsType[*check.FieldError](problem)
				if !ok {
					t.Fatalf("%s\ngives %+v, want a FieldError", text, problem)
				}
				if strings.Contains(field.Source, "planted") || !strings.Contains(field.Source, "***") {
					t.Errorf("%s\ngives the source line %q, want the secret masked", text, field.Source)
				}
			}
		})
	}

	// Each document has a mistake, and the secret "planted" on the same line. Masked are the values of "keys" and
	// "secrets", which have the type secret.String, and whatever might be one: a URL with a password, and the value of
	// an x- key, an unknown key or a duplicate key.
	f("{keys: planted, server: 5}")
	f("{keys: [planted, \"planted\"], server: 5}")
	f("routes: [{secrets: {X-A: planted}, stream: maybe}]")
	f("{x-a: {b: planted}, server: 5}")
	f("{server: {host: \"http://me:planted@example.com\", port: x}}")
	f("{kyes: planted}")
	f("keys: []\nkeys: planted")
	// Escaped quotes, characters of several bytes and a line break must not end the mask early.
	f(`{keys: ["é\" planted", 'é'' planted'], server: 5}`)
	f("{server: 5, keys: 'a'' planted\n  b'}")
}
