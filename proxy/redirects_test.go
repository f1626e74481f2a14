package proxy

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// upstreamAddr is the address of the upstream in these tests.
const upstreamAddr = "10.0.0.5:8080"

// routeWithPrefix returns a route to upstreamAddr that strips the prefix /shop.
func routeWithPrefix(changes ...configChange) UpstreamConfig {
	return configFor("http://"+upstreamAddr, append([]configChange{withStripPrefix("/shop")}, changes...)...)
}

// newHTTPSExchange returns a GET request for https://shop.example and a path.
func newHTTPSExchange(t *testing.T, path string) *Exchange {
	t.Helper()
	exchange := newExchange(t, get(path))
	exchange.Client.Scheme = "https"
	return exchange
}

// rewriteHeader forwards a request to an upstream that responds with a 302 and this header, such as "Location: /a". It
// returns the values of that header as the client gets them, joined by " | ".
func rewriteHeader(t *testing.T, config UpstreamConfig, exchange *Exchange, header string) string {
	t.Helper()
	upstream := newMemoryUpstream(always("HTTP/1.1 302 Found\r\n" + header + "\r\nContent-Length: 0\r\n\r\n"))
	forward(t, addRoute(newTestProxy(t, pool.Options{Dial: upstream.dial}), config), exchange)

	name, _, _ := strings.Cut(header, ":")
	return headerValue(exchange.Response.Header.String(), name)
}

// Clients cannot reach the upstream at 10.0.0.5:8080, so its URLs become paths on the host that the client used.
func TestRedirectsToTheUpstreamBecomePublicPaths(t *testing.T) {
	t.Parallel()
	tests := []struct {
		basePath    string // in the URL of the upstream
		stripPrefix string
		path        string // that the client requests
		location    string // that the upstream sends
		want        string
	}{
		// Only the scheme and host at the beginning are removed, in any case, and an empty path becomes /.
		{path: "/a", location: "http://10.0.0.5:8080/b?c=http://10.0.0.5:8080#d", want: "/b?c=http://10.0.0.5:8080#d"},
		{path: "/a", location: "HTTP://10.0.0.5:8080", want: "/"},
		{path: "/a", location: "http://10.0.0.5:8080?q", want: "/?q"},

		// Without the dot, browsers would read these paths as another host.
		{path: "/a", location: "http://10.0.0.5:8080//other.example", want: "/.//other.example"},
		{path: "/a", location: `http://10.0.0.5:8080/\other.example`, want: `/./\other.example`},
		{path: "/a", location: "http://10.0.0.5:8080/\t/other.example", want: "/./\t/other.example"},

		// A prefix that was stripped from the request is added again.
		{stripPrefix: "/shop", path: "/shop/a", location: "http://10.0.0.5:8080/login", want: "/shop/login"},
		{stripPrefix: "/shop", path: "/shop", location: "http://10.0.0.5:8080/", want: "/shop/"},
		// Nothing was stripped from this one.
		{stripPrefix: "/shop", path: "/other", location: "http://10.0.0.5:8080/login", want: "/login"},

		// Applications that know their prefix have already added it. Only a whole segment counts as the prefix.
		{stripPrefix: "/shop", path: "/shop/a", location: "http://10.0.0.5:8080/shop/login", want: "/shop/login"},
		{stripPrefix: "/shop", path: "/shop/a", location: "http://10.0.0.5:8080/shopping", want: "/shop/shopping"},

		// The base path is removed.
		{basePath: "/v1", path: "/a", location: "http://10.0.0.5:8080/v1", want: "/"},
		{
			basePath:    "/v1",
			stripPrefix: "/shop",
			path:        "/shop/a",
			location:    "http://10.0.0.5:8080/v1/login",
			want:        "/shop/login",
		},
		{
			basePath:    "/shop/v1",
			stripPrefix: "/shop",
			path:        "/shop/a",
			location:    "http://10.0.0.5:8080/shop/v1/b",
			want:        "/shop/b",
		},

		// A path without a host stays. It can mean another application on the public host, or contain the prefix.
		{stripPrefix: "/shop", path: "/shop/login", location: "/login", want: "/login"},
		{stripPrefix: "/shop", path: "/shop/a", location: "/shop/login", want: "/shop/login"},
		{stripPrefix: "/shop", path: "/shop/a", location: "../login", want: "../login"},

		// A redirect that only adds or removes the last slash of the request does get the prefix.
		{stripPrefix: "/shop", path: "/shop/a", location: "/a/?q=1", want: "/shop/a/?q=1"},
		{stripPrefix: "/shop", path: "/shop/a/", location: "/a", want: "/shop/a"},
		// The upstream has got /shop, so its /shop/ is such a redirect, and does not contain the prefix yet.
		{stripPrefix: "/shop", path: "/shop/shop", location: "http://10.0.0.5:8080/shop/", want: "/shop/shop/"},

		// The upstream has got /v1/a, and adds a slash. Without a prefix, /v1/a/ can also be public, so it stays.
		{basePath: "/v1", path: "/a", location: "/v1/a/", want: "/v1/a/"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path, test.location), func(t *testing.T) {
			config := configFor("http://"+upstreamAddr+test.basePath, withStripPrefix(test.stripPrefix))
			for _, name := range []string{"Location", "Content-Location"} {
				got := rewriteHeader(t, config, newHTTPSExchange(t, test.path), name+": "+test.location)
				if got != test.want {
					t.Errorf("%s: %s: got %s, want %s", name, test.location, got, test.want)
				}
			}
		})
	}
}

// The upstream is http://10.0.0.5:8080. Some of these URLs look like it, but none leads there.
func TestRedirectsToOtherHostsStayAsTheyAre(t *testing.T) {
	t.Parallel()
	for _, location := range []string{
		"http://10.0.0.5:80800/login",
		"https://login.example/?back=http://10.0.0.5:8080/",
		"https://login.example",
		"http://10.0.0.5/",                    // port 80
		"http://10.0.0.5:8080@login.example/", // a user and a password
		"app://10.0.0.5:8080/login",
		"//login.example/a",
		"///10.0.0.5:8080/login", // the host is empty
	} {
		t.Run(testutil.CaseName(location), func(t *testing.T) {
			for _, name := range []string{"Location", "Content-Location"} {
				got := rewriteHeader(t, routeWithPrefix(), newHTTPSExchange(t, "/shop/a"), name+": "+location)
				if got != location {
					t.Errorf("%s: got %s, want %s", name, got, location)
				}
			}
		})
	}
}

// An upstream builds its URLs from its own address or from the Host header, to which some servers add their port, 8080.
// The client has requested https://shop.example/shop/docs.
func TestRedirectsToEachFormOfTheAddress(t *testing.T) {
	t.Parallel()
	f := func(config UpstreamConfig, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(config.PreserveHost, config.UpstreamHost, location), func(t *testing.T) {
			t.Helper()
			if got := rewriteHeader(t, config, newHTTPSExchange(t, "/shop/docs"), "Location: "+location); got != want {
				t.Errorf("%s: got %s, want %s", location, got, want)
			}
		})
	}

	f(routeWithPrefix(), "//10.0.0.5:8080/login", "/shop/login")

	named := routeWithPrefix(func(c *UpstreamConfig) { c.UpstreamHost = "app.internal" })
	f(named, "http://app.internal/login", "/shop/login")
	f(named, "http://app.internal:8080/docs/", "/shop/docs/")
	f(named, "http://10.0.0.5:8080/login", "/shop/login")
	f(named, "http://app.internal:1/login", "http://app.internal:1/login") // another server

	// On the public host, /login can be another application. Only the request's own path gets the prefix.
	preserved := routeWithPrefix(func(c *UpstreamConfig) { c.PreserveHost = true })
	f(preserved, "http://shop.example:8080/docs/", "/shop/docs/")
	f(preserved, "http://shop.example:8080/login", "/login")
	f(preserved, "http://10.0.0.5:8080/login", "/shop/login")
	f(preserved, "http://shop.example:1/login", "http://shop.example:1/login") // another server
}

// A browser would reject a cookie for the address of the upstream.
func TestCookieLosesTheAddressOfAnUpstreamThatHasAnotherHostHeader(t *testing.T) {
	t.Parallel()
	config := routeWithPrefix(func(c *UpstreamConfig) { c.UpstreamHost = "app.internal" })

	got := rewriteHeader(t, config, newHTTPSExchange(t, "/"), "Set-Cookie: a=b; Domain=10.0.0.5")

	if got != "a=b" {
		t.Errorf("got the cookie %s, want a=b", got)
	}
}

func TestURLInRefreshIsRewrittenLikeARedirect(t *testing.T) {
	t.Parallel()
	f := func(refresh, want string) {
		t.Helper()
		t.Run(testutil.CaseName(refresh), func(t *testing.T) {
			t.Helper()
			got := rewriteHeader(t, routeWithPrefix(), newHTTPSExchange(t, "/shop/a"), "Refresh: "+refresh)
			if got != want {
				t.Errorf("%s: got %s, want %s", refresh, got, want)
			}
		})
	}

	f("5", "5")
	f("5; url=http://10.0.0.5:8080/b?c=d", "5; url=/shop/b?c=d")
	f("0;URL='http://10.0.0.5:8080/b'", "0;URL='/shop/b'")
	f("0; url=https://other.example/", "0; url=https://other.example/")
}

// With preserve_host, an upstream knows the public host, but not that the client used https. So its http URLs become
// paths, which keep the client's scheme.
func TestRedirectsWithPreserveHost(t *testing.T) {
	t.Parallel()
	tests := []struct {
		clientScheme string
		location     string
		want         string
	}{
		// The client requests /shop/a, so the upstream gets /a. This only adds a slash, so it gets the prefix too.
		{clientScheme: "https", location: "http://shop.example/a/", want: "/shop/a/"},
		// On the public host, /login can be another application, so it gets no prefix.
		{clientScheme: "https", location: "http://shop.example:80/login", want: "/login"},
		{clientScheme: "http", location: "http://shop.example/login", want: "/login"},
		// The upstream requires https. As a path, this would send the client back to http.
		{clientScheme: "http", location: "https://shop.example/a", want: "https://shop.example/a"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.clientScheme, test.location), func(t *testing.T) {
			config := routeWithPrefix(func(c *UpstreamConfig) { c.PreserveHost = true })
			exchange := newExchange(t, get("/shop/a"))
			exchange.Client.Scheme = test.clientScheme

			if got := rewriteHeader(t, config, exchange, "Location: "+test.location); got != test.want {
				t.Errorf("%s: got %s, want %s", test.location, got, test.want)
			}
		})
	}
}

func TestRedirectGetsThePrefixesOfBothProxies(t *testing.T) {
	t.Parallel()
	// The client has requested public.example/eu/shop/a, and a proxy in front of the gateway has stripped /eu.
	exchange := newHTTPSExchange(t, "/shop/a")
	exchange.Host = "gateway:8080"
	exchange.Client.Host = "public.example"
	exchange.Client.Prefix = "/eu"

	got := rewriteHeader(t, routeWithPrefix(), exchange, "Location: http://10.0.0.5:8080/b")

	if want := "/eu/shop/b"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A route can rewrite the path to anything. The gateway takes the beginnings in which the two paths differ, and
// replaces one with the other in a redirect.
func TestRedirectsOfRewrittenPaths(t *testing.T) {
	t.Parallel()
	tests := []struct {
		publicPath string // that the client requests
		rewritten  string // that the upstream gets
		redirect   string // the path in the upstream's absolute URL
		want       string
	}{
		// /v2/people stands for /users.
		{publicPath: "/users/7/orders", rewritten: "/v2/people/7/orders", redirect: "/v2/people/8", want: "/users/8"},
		// The paths have no common end, so /me stands for /users/7. /login is not below /me.
		{publicPath: "/users/7", rewritten: "/me", redirect: "/me/photo", want: "/users/7/photo"},
		{publicPath: "/users/7", rewritten: "/me", redirect: "/login", want: "/login"},
		// The rewrite has only removed /a.
		{publicPath: "/a/b", rewritten: "/b", redirect: "/c", want: "/a/c"},
		// Without the dot, browsers would go to evil.example.
		{publicPath: "//evil.example/b", rewritten: "/b", redirect: "/b/", want: "/.//evil.example/b/"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.publicPath, test.rewritten, test.redirect), func(t *testing.T) {
			const upstreamURL = "http://" + upstreamAddr
			exchange := newHTTPSExchange(t, test.rewritten)
			exchange.PublicPath = test.publicPath

			got := rewriteHeader(t, configFor(upstreamURL), exchange, "Location: "+upstreamURL+test.redirect)

			if got != test.want {
				t.Errorf("%+v: got %s", test, got)
			}
		})
	}
}

// The client chooses the public path. If the gateway added the slash to that path, browsers would go to evil.example.
func TestRedirectsToAPathStayOnTheHost(t *testing.T) {
	t.Parallel()
	exchange := newHTTPSExchange(t, "/b") // after the route has rewritten it
	exchange.PublicPath = "//evil.example/b"

	got := rewriteHeader(t, configFor("http://"+upstreamAddr), exchange, "Location: /b/")

	if want := "/b/"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Clients send a cookie back only if its domain and path are those that they used. The upstream is 10.0.0.5, and the
// client has requested /login below the prefix.
func TestCookiesGetThePublicPathAndDomain(t *testing.T) {
	t.Parallel()
	const odd = `a={"b": "/c"} ;; PATH = / ; Path; sAmEsItE=Lax;Expires=Thu, 01 Jan 2099 00:00:00 GMT; x=é`
	tests := []struct {
		basePath    string // in the URL of the upstream
		stripPrefix string
		cookie      string
		want        string
	}{
		// The prefix is added, unless it is already there.
		{stripPrefix: "/shop", cookie: "a=b; Path=/admin; HttpOnly", want: "a=b; Path=/shop/admin; HttpOnly"},
		{stripPrefix: "/shop", cookie: "a=b; Path=/shop/admin", want: "a=b; Path=/shop/admin"},
		{stripPrefix: "/shop", cookie: "a=b; Path=/shop", want: "a=b; Path=/shop"},

		// Other applications may need a cookie for / too.
		{stripPrefix: "/shop", cookie: "a=b; Path=/", want: "a=b; Path=/"},

		// The base path is removed.
		{basePath: "/app", cookie: "a=b; Path=/app", want: "a=b; Path=/"},
		{
			basePath:    "/app",
			stripPrefix: "/shop",
			cookie:      "JSESSIONID=1;path=/app;Secure",
			want:        "JSESSIONID=1;path=/shop;Secure",
		},

		// The domain of the upstream is removed, and the public one stays.
		{stripPrefix: "/shop", cookie: "a=b; Domain=10.0.0.5; Path=/", want: "a=b; Path=/"},
		{stripPrefix: "/shop", cookie: "a=b; domain=.10.0.0.5", want: "a=b"},
		{stripPrefix: "/shop", cookie: "a=b; Domain=shop.example", want: "a=b; Domain=shop.example"},

		// Everything else stays byte for byte, even if another cookie of the response changes.
		{stripPrefix: "/shop", cookie: odd, want: odd},
		{
			stripPrefix: "/shop",
			cookie:      odd + "\r\nSet-Cookie: a=2; Path=/x\r\nSet-Cookie: a=3",
			want:        odd + " | a=2; Path=/shop/x | a=3",
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.stripPrefix, test.cookie), func(t *testing.T) {
			config := configFor("http://"+upstreamAddr+test.basePath, withStripPrefix(test.stripPrefix))
			exchange := newHTTPSExchange(t, test.stripPrefix+"/login")

			if got := rewriteHeader(t, config, exchange, "Set-Cookie: "+test.cookie); got != test.want {
				t.Errorf("%s: got %s, want %s", test.cookie, got, test.want)
			}
		})
	}
}

// The public prefix is usually added to the Path of a cookie. An attacker's link could use that to add a Domain, and so
// change who receives the cookie.
func TestPathAddsNoAttributesToCookies(t *testing.T) {
	t.Parallel()
	const cookie = "a=b; Path=/app; SameSite=Lax"
	exchange := newHTTPSExchange(t, "/login") // after the route has rewritten it
	exchange.PublicPath = "/x;Domain=example.com/login"

	got := rewriteHeader(t, configFor("http://"+upstreamAddr), exchange, "Set-Cookie: "+cookie)

	if got != cookie {
		t.Errorf("got %s, want %s", got, cookie)
	}
}

// If the public host belongs to the domain of the upstream, clients accept its cookies, and send them to other
// subdomains too.
func TestCookieKeepsADomainThatCoversThePublicHost(t *testing.T) {
	t.Parallel()
	const cookie = "a=b; Domain=10.0.0.5"
	// The same host with a port, and a subdomain. The address of the upstream plays the role of a domain.
	for _, publicHost := range []string{"10.0.0.5:8443", "shop.10.0.0.5"} {
		t.Run(publicHost, func(t *testing.T) {
			exchange := newHTTPSExchange(t, "/")
			exchange.Client.Host = publicHost

			got := rewriteHeader(t, configFor("http://"+upstreamAddr), exchange, "Set-Cookie: "+cookie)

			if got != cookie {
				t.Errorf("got %s, want %s", got, cookie)
			}
		})
	}
}

func TestRedirectsAndCookiesOfHTTP2UpstreamsGetThePrefix(t *testing.T) {
	t.Parallel()
	url, _ := startH2CUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", "http://"+r.Host+"/login")
		w.Header().Set("Set-Cookie", "a=b; Path=/x")
		w.WriteHeader(http.StatusFound)
		_ = http.NewResponseController(w).Flush() // so that the response is streamed
	})
	exchange := newExchange(t, get("/shop/a"))

	forward(t, newTestRoute(t, url, withStripPrefix("/shop")), exchange)
	defer exchange.Response.CloseBodyStream()

	head := exchange.Response.Header.String()
	if got, want := headerValue(head, "Location"), "/shop/login"; got != want {
		t.Errorf("got the location %q, want %q", got, want)
	}
	if got, want := headerValue(head, "Set-Cookie"), "a=b; Path=/shop/x"; got != want {
		t.Errorf("got the cookie %q, want %q", got, want)
	}
}

// An application needs X-Forwarded-Prefix to build its links. The value that a client sends is never passed on.
func TestForwardedPrefixNamesWhatWasStripped(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name          string
		stripPrefix   string
		basePath      string // in the URL of the upstream
		trustedPrefix string // that a trusted proxy in front of the gateway has stripped
		path          string
		publicPath    string // if the route has rewritten the path
		want          string
	}{
		{name: "nothing is stripped", path: "/a", want: ""},
		{name: "by the route", stripPrefix: "/api", path: "/api/a", want: "/api"},
		// The prefix is sent without its last slash, and the base path of the upstream is no part of it.
		{name: "no slash and no base path", stripPrefix: "/api/", basePath: "/v1", path: "/api", want: "/api"},
		{name: "by another proxy", trustedPrefix: "/eu/de", path: "/a", want: "/eu/de"},
		{name: "by both", stripPrefix: "/api", trustedPrefix: "/eu/de", path: "/api/a", want: "/eu/de/api"},
		{name: "a path without the prefix", stripPrefix: "/api", path: "/other", want: ""},
		{name: "a rewrite is no prefix", path: "/v2/a", publicPath: "/api/a", want: ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			upstream := startUpstream(t, always(okResponse))
			route := newTestRoute(t, upstream.url+test.basePath, withStripPrefix(test.stripPrefix))
			exchange := newExchange(t, get(test.path, "X-Forwarded-Prefix: /ignored"))
			exchange.PublicPath = test.publicPath
			exchange.Client.Prefix = test.trustedPrefix

			forward(t, route, exchange)

			if got := headerValue(upstream.lastRequest(t), "X-Forwarded-Prefix"); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
