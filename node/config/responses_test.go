package config

import (
	"fmt"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// expectErrorPrefix checks in a subtest that the error of a file begins with want, or that it is valid.
func expectErrorPrefix(t *testing.T, text, want string) {
	t.Helper()
	t.Run(testutil.CaseName(text), func(t *testing.T) {
		t.Helper()
		_, err := Parse([]byte(text), env())
		checkErrorPrefix(t, text, err, want)
	})
}

func TestUpstreamHostMustBeAHostAndPort(t *testing.T) {
	t.Parallel()
	for _, host := range []string{"https://a", "a/b", "a b", "u@a", ":80", "a:x", "$host", "{host}"} {
		expectErrorPrefix(t, routeWith(fmt.Sprintf("upstream_host: %q", host)),
			"routes[0].upstream_host: must be host[:port]")
	}
	expectErrorPrefix(t, routeWith(`upstream_host: "[::1]:9000"`), valid)
}

// An attribute must be spelled exactly (SameSite=Lax), and no rule may name Connection, which belongs to HTTP itself.
func TestInvalidResponseHeaders(t *testing.T) {
	t.Parallel()
	expectErrorPrefix(t, routeWith(`response_headers: {cookies: [Secure, "SameSite=lax"]}`),
		"routes[0].response_headers.cookies[1]: must be one of Secure,")
	expectErrorPrefix(t, routeWith(`response_headers: {remove: [Connection]}`),
		"routes[0].response_headers.remove[0]: ")
}

// The * must be the whole first label, above localhost or a domain with a dot, because anybody can have a name below
// *.com. The rest must be as browsers write it: with a scheme, and without a path or the default port.
func TestWildcardInAnOriginStandsOnlyForSubdomains(t *testing.T) {
	t.Parallel()
	for _, origin := range []string{
		"https://*", "https://*.com", "https://*.com.:8443", "https://a.*.example", "https://*a.example",
		"https://*.*.a.example", "https://*.a.example:443", "*.a.example", "https://*.a.example/",
	} {
		expectErrorPrefix(t, fmt.Sprintf("cors: {allow_origins: [%q]}", origin),
			"cors.allow_origins[0]: must be * or scheme")
	}

	expectErrorPrefix(t,
		`cors: {allow_origins: ["https://*.a.example", "http://*.localhost:3000"], allow_credentials: true}`, valid)
}

func TestValidationOfErrorPages(t *testing.T) {
	t.Parallel()
	expectErrorPrefix(t, `error_pages: {html_file: /etc/gateway/tls.key}`,
		"error_pages.html_file: must be a file named *.html")
	expectErrorPrefix(t, `error_pages: {html_file: absent.html}`, "error_pages.html_file: must be a readable file")
	expectErrorPrefix(t, `error_pages: {html: down.html}`,
		`error_pages.html: must be HTML, got "down.html"; for a file, write html_file`)
	expectErrorPrefix(t, `error_pages: {html: "<p>", html_file: down.html}`,
		"error_pages.html_file: must not be used together with html")
	// The ID is text, so it needs quotes. The status in the next case is a number.
	expectErrorPrefix(t, `error_pages: {json: '{"id": {request_id}}'}`, "error_pages.json: must be JSON")
	expectErrorPrefix(t, `error_pages: {html: "<h1>{title}</h1>", json: '{"status": {status}}'}`, valid)
}
