package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestSettingsForHostsCookiesOriginsAndErrorPages(t *testing.T) {
	t.Parallel()
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			if _, err := Parse([]byte(text), env()); !strings.HasPrefix(fmt.Sprint(err), want) {
				t.Errorf("%s: got %v, want %s", text, err, want)
			}
		})
	}
	route := func(keys string) string { return `routes: [{path: "/a", upstream: "http://a", ` + keys + `}]` }
	for _, host := range []string{"https://a", "a/b", "a b", "u@a", ":80", "a:x", "$host", "{host}"} {
		f(route(fmt.Sprintf("upstream_host: %q", host)), "routes[0].upstream_host: must be host[:port]")
	}
	f(route(`upstream_host: "[::1]:9000"`), "<nil>")
	f(route(`response_headers: {cookies: [Secure, "SameSite=lax"]}`), "routes[0].response_headers.cookies[1]: must be one of Secure,")
	f(route(`response_headers: {remove: [Connection]}`), "routes[0].response_headers.remove[0]: ")

	for _, origin := range []string{
		"https://*", "https://*.com", "https://*.com.:8443", "https://a.*.example", "https://*a.example",
		"https://*.*.a.example", "https://*.a.example:443", "*.a.example", "https://*.a.example/",
	} {
		f(fmt.Sprintf("cors: {allow_origins: [%q]}", origin), "cors.allow_origins[0]: must be * or scheme")
	}
	f(`cors: {allow_origins: ["https://*.a.example", "http://*.localhost:3000"], allow_credentials: true}`, "<nil>")

	f(`error_pages: {html_file: /etc/gateway/tls.key}`, "error_pages.html_file: must be a file named *.html")
	f(`error_pages: {html_file: absent.html}`, "error_pages.html_file: must be a readable file")
	f(`error_pages: {html: down.html}`, `error_pages.html: must be HTML, got "down.html"; for a file, write html_file`)
	f(`error_pages: {html: "<p>", html_file: down.html}`, "error_pages.html_file: must not be used together with html")
	f(`error_pages: {json: '{"id": {request_id}}'}`, "error_pages.json: must be JSON")
	f(`error_pages: {html: "<h1>{title}</h1>", json: '{"status": {status}}'}`, "<nil>")
}
