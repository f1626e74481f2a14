package config

import (
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestInvalidRedirectsAndValues(t *testing.T) {
	t.Parallel()
	// f adds keys to the route /a/:id, and expects an error that begins with want.
	f := func(route, want string) {
		t.Helper()
		t.Run(testutil.CaseName(route), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(`routes: [{path: "/a/:id", `+route+`}]`), env())
			checkErrorPrefix(t, route, err, "routes[0]."+want)
		})
	}

	// A client must not be able to choose where it is redirected to.
	for _, to := range []string{
		"", "?a=b", "new", "{query:to}", "https://{header:X}/", "https://a.example{query:x}", "https://a@{host}/",
		"{header:X}://a/", "ftp://a/",
	} {
		f(`redirect: "`+to+`"`,
			"redirect: must be a path or an http(s) URL with only {scheme} and {host} before the path")
	}
	f(`redirect: "//b.example/"`, "redirect: must be a canonical path")
	f(`redirect: "https://:id.example/:other"`, "redirect: must") // the route has no :other
	f(`redirect: {to: /b, status: 200}`, "redirect.status: must be 301, 302, 303, 307 or 308, got 200")
	f(`redirect: /b, upstream: "http://a"`, "redirect: must not be used together with upstream")
	f(`redirect: /b, respond: {}`, "redirect: must not be used together with respond or rewrite")
	f(`respond: {headers: {Location: "https://{query:to}/"}}`,
		"respond.headers.Location: must have only {scheme} and {host} before the path, got {query:to}")

	// A rewrite can have request values only as values in its query, and only the parameter :id of this route.
	f(`upstream: "http://a", rewrite: "/b?a=b c"`, "rewrite: must have an encoded query")
	f(`upstream: "http://a", rewrite: "/b?{query:a}=1"`, "rewrite: must have an encoded query")
	f(`upstream: "http://a", rewrite: "/b?a=:other"`, "rewrite: must name parameters of path only")
	f(`upstream: "http://a", rewrite: "/b/{query:a}"`, "rewrite: must")
	f(`upstream: "http://a", trailing_slash: add`, "trailing_slash: must be one of keep, remove")
}

func TestInvalidKeyAuth(t *testing.T) {
	t.Parallel()
	expectErrorPrefix(t, `api_key_auth: {headers: [Cookie]}`,
		"api_key_auth.headers[0]: must not be a header that HTTP or the gateway itself uses")
	expectErrorPrefix(t, `api_key_auth: {query: "a b"}`,
		`api_key_auth.query: must be the name of a parameter such as apikey, got "a b"`)
}

// {usr} and {heder:X} are misspelled request values. Braces in JSON, in CSS and in variables are not.
func TestMisspelledRequestValuesAreWarnings(t *testing.T) {
	t.Parallel()
	cfg := mustParse(t, `
routes:
  - path: /a
    upstream: "http://a"
    request_headers: {set: {A: "{usr}", B: "{heder:X}", C: '{"a": {}} {ip} ${SECRET} $${HOME}'}}
  - {path: /b, respond: {body: "<style>p{margin:0}</style>"}}`, "SECRET", "a{b}c")

	got := strings.Join(cfg.Warnings(), "\n")
	if strings.Count(got, "sent as it is") != 2 {
		t.Errorf("got %q, want two warnings about values", got)
	}
	for _, want := range []string{"routes[0].request_headers.set.A has {usr}", "set.B has {heder:X}"} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

func TestDocumentedExampleUsesOnlyKnownRequestValues(t *testing.T) {
	t.Parallel()
	page := readFile(t, "../../docs/reference/request-values.md")
	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(page)[1]

	if got := mustParse(t, example).valueWarnings(); len(got) > 0 {
		t.Errorf("the example has unknown values: %q", got)
	}
}
