package routing

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// With COPY and MOVE, clients of WebDAV also write to the path in Destination. It must belong to the request's route,
// or a client could write to /dav/private without a token.
func TestDestinationStaysInItsRoute(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/dav/*", upstream: "${UPSTREAM}", strip_prefix: /dav}
  - {path: "/dav/private/*", upstream: "${UPSTREAM}", strip_prefix: /dav, auth_required: true}
`)
	f := func(code string, destinations ...string) {
		t.Helper()
		t.Run(testutil.CaseName(code, destinations), func(t *testing.T) {
			t.Helper()
			lines := "Destination: " + strings.Join(destinations, "\r\nDestination: ")
			for _, start := range []string{
				"MOVE /dav/x HTTP/1.1",
				"POST /dav/x HTTP/1.1\r\nX-HTTP-Method-Override: copy",
			} {
				harness.RequestRaw(t, node.Addr, start+"\r\nHost: a\r\n"+lines+"\r\n\r\n").CheckProblem(t, 400, code)
			}
		})
	}

	// In any form of URL, these paths belong to another route, or an upstream may read them so.
	for _, prefix := range []string{"http://a", "https://a:8443", "//a", ""} {
		for _, path := range []string{
			"/dav/private/x", "/private/x", "/dav/private%2Fx", "/dav//private/x", "/dav/%70rivate/x", "/dav/PRIVATE/x",
		} {
			f("bad-destination", prefix+path)
		}
	}
	// Another host, a path with "..", a relative path, and two destinations
	f("bad-destination", "http://other.example/dav/y")
	f("bad-path", "http://a/dav/b/../private/x")
	f("bad-path", "private/x")
	f("bad-path", "http://a/dav/b", "http://a/dav/private/x")

	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d requests", got)
	}
}

// Apache refuses a destination that is not its own address, so the gateway translates it like the path. Radicale
// compares it with X-Forwarded-Host, -Proto and -Port, and with X-Script-Name, so it needs the original.
func TestDestinationIsTranslated(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
  - {path: "/dav/*", upstream: "${UPSTREAM}/v1", strip_prefix: /dav}
  - {path: "/old/*", upstream: "${UPSTREAM}", rewrite: "/new/*"}
  - {path: "/host/*", upstream: "${UPSTREAM}", preserve_host: true}
  - {path: "/as-is/*", upstream: "${UPSTREAM}", translate_destination: false}
  - path: "/cal/*"
    upstream: "${UPSTREAM}"
    translate_destination: false
    strip_prefix: /cal
    request_headers: {set: {X-Script-Name: /cal}}
`, "trusted_proxies: [127.0.0.1]")

	// f sends a request through a proxy at https://dav.example, and checks the Destination that the upstream receives.
	f := func(request, destination, want string, headers ...string) harness.Response {
		t.Helper()
		method, path, _ := strings.Cut(request, " ")
		headers = append(headers,
			"Destination", destination, "X-Forwarded-Host", "dav.example", "X-Forwarded-Proto", "https")

		resp := harness.Request(t, method, node.URL(path), "", headers...)

		checkReceived(t, resp, headerValues{"Destination": want})
		return resp
	}

	f("MOVE /a", "https://dav.example/b%20c", upstream.URL+"/b%20c")
	f("MOVE /a", "https://DAV.example:443/b c", upstream.URL+"/b%20c")
	f("COPY /dav/a", "https://dav.example/dav/b", upstream.URL+"/v1/b")
	f("COPY /dav/a", "/dav/private/b", upstream.URL+"/v1/private/b")
	f("COPY /dav/a", "https://dav.example/eu/dav/b", upstream.URL+"/v1/b", "X-Forwarded-Prefix", "/eu")
	f("COPY /old/a", "https://dav.example/old/b", upstream.URL+"/new/b")
	// With preserve_host, the upstream's address is the Host of the request.
	f("MOVE /host/a", "https://dav.example/host/b", "http://"+node.Addr+"/host/b")
	f("POST /dav/a", "https://other.example/b", "https://other.example/b") // an application's own header

	// With translate_destination: false, the upstream gets the original, and the headers to compare it with.
	for prefix, wantScriptName := range map[string]string{"/as-is": "", "/cal": "/cal"} {
		destination := "https://dav.example" + prefix + "/b"
		resp := f("MOVE "+prefix+"/a", destination, destination)

		checkReceived(t, resp, headerValues{
			"X-Forwarded-Proto": "https",
			"X-Forwarded-Host":  "dav.example",
			"X-Forwarded-Port":  "443",
			"X-Script-Name":     wantScriptName,
		})
	}
}
