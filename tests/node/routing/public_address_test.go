package routing

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestUpstreamHostSetsTheHostHeader(t *testing.T) {
	t.Parallel()
	const routes = `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", cache: {ttl_s: 600}, upstream_host: %s}
  - {path: "/h2", upstream: "${HTTP2_UPSTREAM}", upstream_host: c.example}
`
	node, upstream := nodetest.Start(t, fmt.Sprintf(routes, "a.example"))
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Host) })
	expect := func(path, want string) {
		t.Helper()
		if got := node.Get(path).Body; got != want {
			t.Errorf("%s: the upstream received the host %s, want %s", path, got, want)
		}
	}

	expect("/a", "a.example")
	expect("/h2", "c.example")

	nodetest.Reload(t, node, nodetest.ConfigFile(fmt.Sprintf(routes, "b.example")))
	expect("/a", "b.example") // not the stored response of the other host
}

// An upstream does not know the prefix under which clients see it, so prefix_redirects corrects its Location.
func TestPrefixRedirectsTranslatesLocations(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `routes:
  - {path: "/shop/*", strip_prefix: /shop, upstream: "${UPSTREAM}", prefix_redirects: true, preserve_host: true}
  - {path: "/*", upstream: "${UPSTREAM}/v1", prefix_redirects: true}`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", r.Header.Get("X-To"))
		w.WriteHeader(http.StatusFound)
	})

	// The upstream redirects a request for path to location.
	f := func(path, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path, want), func(t *testing.T) {
			t.Helper()
			if got := node.For(t).Get(path, "X-To", location).Header.Get("Location"); got != want {
				t.Errorf("%s: got %s, want %s", location, got, want)
			}
		})
	}

	// The stripped prefix is added, but only once.
	f("/shop/a", "/login?next=/a", "/shop/login?next=/a")
	f("/shop/a", "/", "/shop/")
	f("/shop/a", "/shop/login", "/shop/login")
	f("/shop/a", node.URL("/login"), "/shop/login") // the gateway's own host is dropped

	// Relative paths and other sites stay as they are.
	f("/shop/a", "login", "login")
	f("/shop/a", "//cdn.example/x", "//cdn.example/x")
	f("/shop/a", "https://id.example/x", "https://id.example/x")

	// The upstream's own prefix is removed, unless the rest would lead to another site.
	f("/a", "/v1/login", "/login")
	f("/a", "/v1//evil.example", "/v1//evil.example")
	f("/a", `/v1/\evil.example`, `/v1/\evil.example`)
}

func TestCookieAttributesAreAddedOrReplaced(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes: [{path: "/*", upstream: "${UPSTREAM}", response_headers: {cookies: [Secure, SameSite=Lax]}}]
`)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header()["Set-Cookie"] = []string{"a=1;", "a=2; secure; Path=/b; samesite=None", "Secure=1; HttpOnly"}
	})

	want := []string{
		"a=1; Secure; SameSite=Lax",
		"a=2; Path=/b; Secure; SameSite=Lax",
		"Secure=1; HttpOnly; Secure; SameSite=Lax", // here, the first Secure is the cookie's name
	}
	if got := node.Get("/a").Header["Set-Cookie"]; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWildcardOriginMatchesOnlySubdomains(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
cors: {allow_origins: ["https://*.example.com", "http://*.localhost:3000"], allow_credentials: true}
`)

	for _, allowed := range []string{"https://a.example.com", "https://pr-7.a.example.com", "http://a.localhost:3000"} {
		resp := node.Get("/health", "Origin", allowed)
		nodetest.CheckHeaders(t, allowed, resp.Header, headerValues{
			"Access-Control-Allow-Origin": allowed,
			"Vary":                        "Origin",
		})
	}

	for _, denied := range []string{
		"https://example.com",
		"https://.example.com",
		"https://aexample.com",
		"http://a.example.com",
		"https://a.example.com:8443",
		"https://a.example.com.evil.test",
		"https://evil.test/.example.com",
		"https://*.example.com",
		"http://a.localhost",
		"null",
	} {
		resp := node.Get("/health", "Origin", denied)
		nodetest.CheckHeaders(t, denied, resp.Header, headerValues{"Access-Control-Allow-Origin": "", "Vary": "Origin"})
	}
}

// An origin can have any scheme. It must match exactly: only http and https have a default port.
func TestOriginsOfAppsAndExtensions(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
cors:
  allow_origins: ["capacitor://localhost", "tauri://localhost:80", "chrome-extension://abcdefgh", "app://.",
    "safari-web-extension://AB-1"]
  allow_credentials: true`)

	for origin, want := range map[string]string{
		"capacitor://localhost":       "capacitor://localhost",
		"tauri://localhost:80":        "tauri://localhost:80",
		"chrome-extension://abcdefgh": "chrome-extension://abcdefgh",
		"safari-web-extension://AB-1": "safari-web-extension://AB-1",
		"app://.":                     "app://.",
		"http://localhost":            "",
		"tauri://localhost":           "",
		"chrome-extension://another":  "",
		"null":                        "",
	} {
		got := node.Get("/health", "Origin", origin).Header.Get("Access-Control-Allow-Origin")
		if got != want {
			t.Errorf("%s: the allowed origin is %q, want %q", origin, got, want)
		}
	}
}
