package config

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestInvalidRedirectsAndValues(t *testing.T) {
	t.Parallel()
	f := func(route, want string) {
		t.Helper()
		t.Run(testutil.CaseName(route), func(t *testing.T) {
			t.Helper()
			_, err := Parse([]byte(`routes: [{path: "/a/:id", `+route+`}]`), env())
			if err == nil || !strings.HasPrefix(err.Error(), "routes[0]."+want) {
				t.Errorf("%s: got %v, want %s", route, err, want)
			}
		})
	}
	for _, to := range []string{
		"", "?a=b", "new", "{query:to}", "https://{header:X}/", "https://a.example{query:x}", "https://a@{host}/", "{header:X}://a/", "ftp://a/",
	} {
		f(`redirect: "`+to+`"`, "redirect: must be a path or an http(s) URL with only {scheme} and {host} before the path")
	}
	f(`redirect: "//b.example/"`, "redirect: must be a canonical path")
	f(`redirect: "https://:id.example/:other"`, "redirect: must")
	f(`redirect: {to: /b, status: 200}`, "redirect.status: must be 301, 302, 303, 307 or 308, got 200")
	f(`redirect: /b, upstream: "http://a"`, "redirect: must not be used together with upstream")
	f(`redirect: /b, respond: {}`, "redirect: must not be used together with respond or rewrite")
	f(`respond: {headers: {Location: "https://{query:to}/"}}`,
		"respond.headers.Location: must have only {scheme} and {host} before the path, got {query:to}")
	f(`upstream: "http://a", rewrite: "/b?a=b c"`, "rewrite: must have an encoded query")
	f(`upstream: "http://a", rewrite: "/b?{query:a}=1"`, "rewrite: must have an encoded query")
	f(`upstream: "http://a", rewrite: "/b?a=:other"`, "rewrite: must name parameters of path only")
	f(`upstream: "http://a", rewrite: "/b/{query:a}"`, "rewrite: must")
	f(`upstream: "http://a", trailing_slash: add`, "trailing_slash: must be one of keep, remove")
}

func TestInvalidKeyAuth(t *testing.T) {
	t.Parallel()
	for section, want := range map[string]string{
		"{headers: [Cookie]}": "api_key_auth.headers[0]: must not be a header that HTTP or the gateway itself uses",
		`{query: "a b"}`:      `api_key_auth.query: must be the name of a parameter such as apikey, got "a b"`,
	} {
		t.Run(testutil.CaseName(section), func(t *testing.T) {
			if _, err := Parse([]byte("api_key_auth: "+section), env()); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%s: got %v, want %s", section, err, want)
			}
		})
	}
}

func TestWarningsAboutUnknownValues(t *testing.T) {
	t.Parallel()
	c, err := Parse([]byte(`
routes:
  - path: /a
    upstream: "http://a"
    request_headers: {set: {A: "{usr}", B: "{heder:X}", C: '{"a": {}} {ip} ${SECRET} $${HOME}'}}
  - {path: /b, respond: {body: "<style>p{margin:0}</style>"}}`), env("SECRET", "a{b}c"))
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(c.Warnings(), "\n")
	if strings.Count(got, "sent as it is") != 2 ||
		!strings.Contains(got, "routes[0].request_headers.set.A has {usr}") || !strings.Contains(got, "set.B has {heder:X}") {
		t.Errorf("got %s", got)
	}
}

func TestExampleOfRequestValues(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/reference/request-values.md")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(text)[1]
	if c, err := Parse(example, env()); err != nil || len(c.valueWarnings()) > 0 {
		t.Errorf("the example is invalid or has unknown values: %v", err)
	}
}
