package proxy

import (
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// received forwards a request to an upstream whose response has these header lines. UP stands for its address, PORT for
// its port. It returns the values of a header that the client gets, joined by " | ".
func received(t *testing.T, c UpstreamConfig, path, header, name string, change ...func(*Exchange)) string {
	t.Helper()
	var up *testServer
	up = startTestServer(t, func(int, string) string {
		_, port, _ := strings.Cut(up.addr, ":")
		lines := strings.NewReplacer("UP", up.addr, "PORT", port).Replace(header)
		return "HTTP/1.1 302 Found\r\n" + lines + "\r\nContent-Length: 0\r\n\r\n"
	})
	c.URL = strings.Replace(c.URL, "UP", up.addr, 1)
	ex := newExchange(t, get(path))
	ex.Client.Scheme = "https"
	for _, f := range change {
		f(ex)
	}
	forward(t, newTestProxy(t, pool.Options{}).Forwarder("", c), ex)
	return strings.ReplaceAll(field(strings.ReplaceAll(ex.Response.Header.String(), "\r", ""), name), up.addr, "UP")
}

func strip(prefix string) func(*UpstreamConfig) {
	return func(c *UpstreamConfig) { c.StripPrefix = prefix }
}

// URLs that point to the upstream are rewritten to the address that the client used.
func TestRedirects(t *testing.T) {
	t.Parallel()

	type testCase struct {
		config   UpstreamConfig
		path     string
		location string
		want     string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.path, tc.location), func(t *testing.T) {
			t.Helper()
			for _, name := range []string{"Location", "Content-Location"} {
				if got := received(t, tc.config, tc.path, name+": "+tc.location, name); got != tc.want {
					t.Errorf("%s: %s %s: got %s, want %s", tc.path, name, tc.location, got, tc.want)
				}
			}
		})
	}

	plain := configFor("http://UP")
	shop := configFor("http://UP", strip("/shop"))
	f(testCase{config: plain, path: "/a", location: "http://UP/b?c=http://UP#d", want: "/b?c=http://UP#d"})
	f(testCase{config: plain, path: "/a", location: "HTTP://UP", want: "/"})
	f(testCase{config: plain, path: "/a", location: "http://UP?q", want: "/?q"})
	f(testCase{config: plain, path: "/a", location: "http://UP//other.example", want: "/.//other.example"})
	f(testCase{config: plain, path: "/a", location: `http://UP/\other.example`, want: `/./\other.example`})
	f(testCase{config: plain, path: "/a", location: "http://UP/\t/other.example", want: "/./\t/other.example"})
	f(testCase{config: shop, path: "/shop/a", location: "http://UP/login", want: "/shop/login"})
	f(testCase{config: shop, path: "/shop", location: "http://UP/", want: "/shop/"})
	f(testCase{config: shop, path: "/other", location: "http://UP/login", want: "/login"})
	// Applications that know their prefix have already added it.
	f(testCase{config: shop, path: "/shop/a", location: "http://UP/shop/login", want: "/shop/login"})
	f(testCase{config: shop, path: "/shop/a", location: "http://UP/shopping", want: "/shop/shopping"})
	f(testCase{
		config:   configFor("http://UP/v1", strip("/shop")),
		path:     "/shop/a",
		location: "http://UP/v1/login",
		want:     "/shop/login",
	})
	f(testCase{
		config:   configFor("http://UP/shop/v1", strip("/shop")),
		path:     "/shop/a",
		location: "http://UP/shop/v1/b",
		want:     "/shop/b",
	})
	f(testCase{config: configFor("http://UP/v1"), path: "/a", location: "http://UP/v1", want: "/"})
	// A path without a host can mean another application on the public host, or contain the prefix.
	f(testCase{config: shop, path: "/shop/login", location: "/login", want: "/login"})
	f(testCase{config: shop, path: "/shop/a", location: "/shop/login", want: "/shop/login"})
	f(testCase{config: shop, path: "/shop/a", location: "../login", want: "../login"})
	// But not if it only differs by the slash at the end.
	f(testCase{config: shop, path: "/shop/a", location: "/a/?q=1", want: "/shop/a/?q=1"})
	f(testCase{config: shop, path: "/shop/a/", location: "/a", want: "/shop/a"})
	f(testCase{config: shop, path: "/shop/shop", location: "http://UP/shop/", want: "/shop/shop/"})
	// This path can also be public.
	f(testCase{config: configFor("http://UP/v1"), path: "/a", location: "/v1/a/", want: "/v1/a/"})
	// Other hosts.
	f(testCase{config: shop, path: "/shop/a", location: "http://UP0/login", want: "http://UP0/login"})
	f(testCase{
		config:   shop,
		path:     "/shop/a",
		location: "https://login.example/?back=http://UP/",
		want:     "https://login.example/?back=http://UP/",
	})
	f(testCase{config: shop, path: "/shop/a", location: "https://login.example", want: "https://login.example"})
	f(testCase{config: shop, path: "/shop/a", location: "http://127.0.0.1/", want: "http://127.0.0.1/"})
	f(testCase{config: shop, path: "/shop/a", location: "http://UP@login.example/", want: "http://UP@login.example/"})
	f(testCase{config: shop, path: "/shop/a", location: "app://UP/login", want: "app://UP/login"})
	f(testCase{config: shop, path: "/shop/a", location: "//login.example/a", want: "//login.example/a"})
	f(testCase{config: shop, path: "/shop/a", location: "///UP/login", want: "///UP/login"})
}

func TestRedirectsToEachFormOfTheAddress(t *testing.T) {
	t.Parallel()
	f := func(c UpstreamConfig, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(c.PreserveHost, c.UpstreamHost, location), func(t *testing.T) {
			t.Helper()
			if got := received(t, c, "/shop/docs", "Location: "+location, "Location"); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	named := configFor("http://UP", strip("/shop"), func(c *UpstreamConfig) { c.UpstreamHost = "app.internal" })
	preserved := configFor("http://UP", strip("/shop"), func(c *UpstreamConfig) { c.PreserveHost = true })
	f(configFor("http://UP", strip("/shop")), "//UP/login", "/shop/login")
	f(named, "http://app.internal/login", "/shop/login")
	f(named, "http://app.internal:PORT/docs/", "/shop/docs/")
	f(named, "http://UP/login", "/shop/login")
	f(named, "http://app.internal:1/login", "http://app.internal:1/login")
	f(preserved, "http://shop.example:PORT/docs/", "/shop/docs/")
	f(preserved, "http://shop.example:PORT/login", "/login")
	f(preserved, "http://UP/login", "/shop/login")
	f(preserved, "http://shop.example:1/login", "http://shop.example:1/login")
	if got := received(t, named, "/", "Set-Cookie: a=b; Domain=127.0.0.1", "Set-Cookie"); got != "a=b" {
		t.Errorf("got the cookie %s", got)
	}
}

func TestRefreshHeader(t *testing.T) {
	t.Parallel()
	f := func(refresh, want string) {
		t.Helper()
		t.Run(testutil.CaseName(refresh), func(t *testing.T) {
			t.Helper()
			got := received(t, configFor("http://UP", strip("/shop")), "/shop/a", "Refresh: "+refresh, "Refresh")
			if got != want {
				t.Errorf("%s: got %s, want %s", refresh, got, want)
			}
		})
	}
	f("5", "5")
	f("5; url=http://UP/b?c=d", "5; url=/shop/b?c=d")
	f("0;URL='http://UP/b'", "0;URL='/shop/b'")
	f("0; url=https://other.example/", "0; url=https://other.example/")
}

// With preserve_host, an upstream knows the public host, but not that the client used https.
func TestRedirectsWithPreserveHost(t *testing.T) {
	t.Parallel()

	type testCase struct {
		clientScheme string
		location     string
		want         string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.clientScheme, tc.location), func(t *testing.T) {
			t.Helper()
			c := configFor("http://UP", strip("/shop"), func(c *UpstreamConfig) { c.PreserveHost = true })
			got := received(t, c, "/shop/a", "Location: "+tc.location, "Location",
				func(ex *Exchange) { ex.Client.Scheme = tc.clientScheme })
			if got != tc.want {
				t.Errorf("%s: %s: got %s, want %s", tc.clientScheme, tc.location, got, tc.want)
			}
		})
	}

	f(testCase{clientScheme: "https", location: "http://shop.example/a/", want: "/shop/a/"})
	f(testCase{clientScheme: "https", location: "http://shop.example:80/login", want: "/login"})
	f(testCase{clientScheme: "http", location: "http://shop.example/login", want: "/login"})
	// The upstream requires https.
	f(testCase{clientScheme: "http", location: "https://shop.example/a", want: "https://shop.example/a"})
}

func TestRedirectsBehindAnotherProxy(t *testing.T) {
	t.Parallel()
	c := configFor("http://UP", strip("/shop"))
	got := received(t, c, "/shop/a", "Location: http://UP/b", "Location", func(ex *Exchange) {
		ex.Host = "gateway:8080"
		ex.Client.Host = "public.example"
		ex.Client.Prefix = "/eu"
	})
	if got != "/eu/shop/b" {
		t.Errorf("got %s, want /eu/shop/b", got)
	}
}

// The route can rewrite the path to anything.
func TestRedirectsOfRewrittenPaths(t *testing.T) {
	t.Parallel()

	type testCase struct {
		publicPath string
		path       string
		location   string
		want       string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.publicPath, tc.path, tc.location), func(t *testing.T) {
			t.Helper()
			got := received(t, configFor("http://UP"), tc.path, "Location: http://UP"+tc.location, "Location",
				func(ex *Exchange) { ex.PublicPath = tc.publicPath })
			if got != tc.want {
				t.Errorf("%s as %s: %s: got %s, want %s", tc.publicPath, tc.path, tc.location, got, tc.want)
			}
		})
	}

	f(testCase{publicPath: "/users/7/orders", path: "/v2/people/7/orders", location: "/v2/people/8", want: "/users/8"})
	f(testCase{publicPath: "/users/7", path: "/me", location: "/me/photo", want: "/users/7/photo"})
	f(testCase{publicPath: "/users/7", path: "/me", location: "/login", want: "/login"})
	f(testCase{publicPath: "/a/b", path: "/b", location: "/c", want: "/a/c"})
	f(testCase{publicPath: "//evil.example/b", path: "/b", location: "/b/", want: "/.//evil.example/b/"})
}

// The client chooses the path. It must not lead to another host.
func TestRedirectsToAPathStayOnTheHost(t *testing.T) {
	t.Parallel()
	got := received(t, configFor("http://UP"), "/b", "Location: /b/", "Location",
		func(ex *Exchange) { ex.PublicPath = "//evil.example/b" })
	if got != "/b/" {
		t.Errorf("got %s", got)
	}
}

// Clients send a cookie back only if its domain and path are those that they used.
func TestCookiesOfUpstreams(t *testing.T) {
	t.Parallel()

	type testCase struct {
		config UpstreamConfig
		path   string
		cookie string
		want   string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.path, tc.cookie), func(t *testing.T) {
			t.Helper()
			if got := received(t, tc.config, tc.path, "Set-Cookie: "+tc.cookie, "Set-Cookie"); got != tc.want {
				t.Errorf("%s: %s: got %s, want %s", tc.path, tc.cookie, got, tc.want)
			}
		})
	}

	shop := configFor("http://UP", strip("/shop"))
	f(testCase{
		config: shop,
		path:   "/shop/login",
		cookie: "a=b; Path=/admin; HttpOnly",
		want:   "a=b; Path=/shop/admin; HttpOnly",
	})
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; Path=/shop/admin", want: "a=b; Path=/shop/admin"})
	// Other applications may need it too.
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; Path=/", want: "a=b; Path=/"})
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; Path=/shop", want: "a=b; Path=/shop"})
	f(testCase{
		config: configFor("http://UP/app", strip("/shop")),
		path:   "/shop/login",
		cookie: "JSESSIONID=1;path=/app;Secure",
		want:   "JSESSIONID=1;path=/shop;Secure",
	})
	f(testCase{config: configFor("http://UP/app"), path: "/login", cookie: "a=b; Path=/app", want: "a=b; Path=/"})
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; Domain=127.0.0.1; Path=/", want: "a=b; Path=/"})
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; domain=.127.0.0.1", want: "a=b"})
	f(testCase{config: shop, path: "/shop/login", cookie: "a=b; Domain=shop.example", want: "a=b; Domain=shop.example"})
	const odd = `a={"b": "/c"} ;; PATH = / ; Path; sAmEsItE=Lax;Expires=Thu, 01 Jan 2099 00:00:00 GMT; x=é`
	f(testCase{config: shop, path: "/shop/login", cookie: odd, want: odd})
	f(testCase{
		config: shop,
		path:   "/shop/login",
		cookie: odd + "\r\nSet-Cookie: a=2; Path=/x\r\nSet-Cookie: a=3",
		want:   odd + " | a=2; Path=/shop/x | a=3",
	})
}

// A link to such a path must not change who receives the cookie.
func TestPathAddsNoAttributesToCookies(t *testing.T) {
	t.Parallel()
	const cookie = "a=b; Path=/app; SameSite=Lax"
	got := received(t, configFor("http://UP"), "/login", "Set-Cookie: "+cookie, "Set-Cookie",
		func(ex *Exchange) { ex.PublicPath = "/x;Domain=example.com/login" })
	if got != cookie {
		t.Errorf("got %s, want %s", got, cookie)
	}
}

// If the public host belongs to the domain of the upstream, clients accept its cookies, and send them to other
// subdomains too.
func TestDomainsThatClientsAccept(t *testing.T) {
	t.Parallel()
	for _, host := range []string{"127.0.0.1:8080", "shop.127.0.0.1"} {
		t.Run(host, func(t *testing.T) {
			got := received(t, configFor("http://UP"), "/", "Set-Cookie: a=b; Domain=127.0.0.1", "Set-Cookie",
				func(ex *Exchange) { ex.Client.Host = host })
			if got != "a=b; Domain=127.0.0.1" {
				t.Errorf("%s: got %s", host, got)
			}
		})
	}
}

func TestRedirectsOverHTTP2(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", "http://"+r.Host+"/login")
		w.Header().Set("Set-Cookie", "a=b; Path=/x")
		w.WriteHeader(http.StatusFound)
		_ = http.NewResponseController(w).Flush() // so that the response is streamed
	})
	ex := newExchange(t, get("/shop/a"))
	forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(url, strip("/shop"))), ex)
	defer ex.Response.CloseBodyStream()
	head := strings.ReplaceAll(ex.Response.Header.String(), "\r", "")
	if field(head, "Location") != "/shop/login" || field(head, "Set-Cookie") != "a=b; Path=/shop/x" {
		t.Errorf("got %q", head)
	}
}

func TestForwardedPrefix(t *testing.T) {
	t.Parallel()

	type testCase struct {
		stripPrefix string
		basePath    string
		publicPath  string
		path        string
		trusted     bool
		want        string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.stripPrefix, tc.basePath, tc.publicPath, tc.path, tc.trusted), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(ok))
			ex := newExchange(t, get(tc.path, "X-Forwarded-Prefix: /ignored"))
			ex.PublicPath = tc.publicPath
			if tc.trusted {
				ex.Client.Prefix = "/eu/de"
			}
			config := configFor(up.url+tc.basePath, strip(tc.stripPrefix))
			forward(t, newTestProxy(t, pool.Options{}).Forwarder("", config), ex)
			if got := field(up.last(t), "X-Forwarded-Prefix"); got != tc.want {
				t.Errorf("strip_prefix %q, %s, trusted %v: got %q, want %q",
					tc.stripPrefix, tc.path, tc.trusted, got, tc.want)
			}
		})
	}

	f(testCase{path: "/a", want: ""})
	f(testCase{path: "/a", trusted: true, want: "/eu/de"})
	f(testCase{stripPrefix: "/api", path: "/api/a", want: "/api"})
	f(testCase{stripPrefix: "/api/", basePath: "/v1", path: "/api", want: "/api"})
	f(testCase{stripPrefix: "/api", path: "/api/a", trusted: true, want: "/eu/de/api"})
	f(testCase{stripPrefix: "/api", path: "/other", want: ""})
	f(testCase{publicPath: "/api/a", path: "/v2/a", want: ""}) // rewrite: "/v2/*"
}
