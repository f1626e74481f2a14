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
		return "HTTP/1.1 302 Found\r\n" + strings.NewReplacer("UP", up.addr, "PORT", port).Replace(header) + "\r\nContent-Length: 0\r\n\r\n"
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
	f := func(c UpstreamConfig, path, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path, location), func(t *testing.T) {
			t.Helper()
			for _, name := range []string{"Location", "Content-Location"} {
				if got := received(t, c, path, name+": "+location, name); got != want {
					t.Errorf("%s: %s %s: got %s, want %s", path, name, location, got, want)
				}
			}
		})
	}
	plain, shop := configFor("http://UP"), configFor("http://UP", strip("/shop"))
	f(plain, "/a", "http://UP/b?c=http://UP#d", "/b?c=http://UP#d")
	f(plain, "/a", "HTTP://UP", "/")
	f(plain, "/a", "http://UP?q", "/?q")
	f(plain, "/a", "http://UP//other.example", "/.//other.example")
	f(plain, "/a", `http://UP/\other.example`, `/./\other.example`)
	f(plain, "/a", "http://UP/\t/other.example", "/./\t/other.example")
	f(shop, "/shop/a", "http://UP/login", "/shop/login")
	f(shop, "/shop", "http://UP/", "/shop/")
	f(shop, "/other", "http://UP/login", "/login")
	// Applications that know their prefix have already added it.
	f(shop, "/shop/a", "http://UP/shop/login", "/shop/login")
	f(shop, "/shop/a", "http://UP/shopping", "/shop/shopping")
	f(configFor("http://UP/v1", strip("/shop")), "/shop/a", "http://UP/v1/login", "/shop/login")
	f(configFor("http://UP/shop/v1", strip("/shop")), "/shop/a", "http://UP/shop/v1/b", "/shop/b")
	f(configFor("http://UP/v1"), "/a", "http://UP/v1", "/")
	// A path without a host can mean another application on the public host, or contain the prefix.
	f(shop, "/shop/login", "/login", "/login")
	f(shop, "/shop/a", "/shop/login", "/shop/login")
	f(shop, "/shop/a", "../login", "../login")
	// But not if it only differs by the slash at the end.
	f(shop, "/shop/a", "/a/?q=1", "/shop/a/?q=1")
	f(shop, "/shop/a/", "/a", "/shop/a")
	f(shop, "/shop/shop", "http://UP/shop/", "/shop/shop/")
	f(configFor("http://UP/v1"), "/a", "/v1/a/", "/v1/a/") // which can also be public
	// Other hosts.
	f(shop, "/shop/a", "http://UP0/login", "http://UP0/login")
	f(shop, "/shop/a", "https://login.example/?back=http://UP/", "https://login.example/?back=http://UP/")
	f(shop, "/shop/a", "https://login.example", "https://login.example")
	f(shop, "/shop/a", "http://127.0.0.1/", "http://127.0.0.1/")
	f(shop, "/shop/a", "http://UP@login.example/", "http://UP@login.example/")
	f(shop, "/shop/a", "app://UP/login", "app://UP/login")
	f(shop, "/shop/a", "//login.example/a", "//login.example/a")
	f(shop, "/shop/a", "///UP/login", "///UP/login")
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
			if got := received(t, configFor("http://UP", strip("/shop")), "/shop/a", "Refresh: "+refresh, "Refresh"); got != want {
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
	f := func(scheme, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(scheme, location), func(t *testing.T) {
			t.Helper()
			c := configFor("http://UP", strip("/shop"), func(c *UpstreamConfig) { c.PreserveHost = true })
			got := received(t, c, "/shop/a", "Location: "+location, "Location", func(ex *Exchange) { ex.Client.Scheme = scheme })
			if got != want {
				t.Errorf("%s: %s: got %s, want %s", scheme, location, got, want)
			}
		})
	}
	f("https", "http://shop.example/a/", "/shop/a/")
	f("https", "http://shop.example:80/login", "/login")
	f("http", "http://shop.example/login", "/login")
	f("http", "https://shop.example/a", "https://shop.example/a") // it requires https
}

func TestRedirectsBehindAnotherProxy(t *testing.T) {
	t.Parallel()
	got := received(t, configFor("http://UP", strip("/shop")), "/shop/a", "Location: http://UP/b", "Location", func(ex *Exchange) {
		ex.Host, ex.Client.Host, ex.Client.Prefix = "gateway:8080", "public.example", "/eu"
	})
	if got != "/eu/shop/b" {
		t.Errorf("got %s, want /eu/shop/b", got)
	}
}

// The route can rewrite the path to anything.
func TestRedirectsOfRewrittenPaths(t *testing.T) {
	t.Parallel()
	f := func(public, path, location, want string) {
		t.Helper()
		t.Run(testutil.CaseName(public, path, location), func(t *testing.T) {
			t.Helper()
			got := received(t, configFor("http://UP"), path, "Location: http://UP"+location, "Location", func(ex *Exchange) { ex.PublicPath = public })
			if got != want {
				t.Errorf("%s as %s: %s: got %s, want %s", public, path, location, got, want)
			}
		})
	}
	f("/users/7/orders", "/v2/people/7/orders", "/v2/people/8", "/users/8")
	f("/users/7", "/me", "/me/photo", "/users/7/photo")
	f("/users/7", "/me", "/login", "/login")
	f("/a/b", "/b", "/c", "/a/c")
	f("//evil.example/b", "/b", "/b/", "/.//evil.example/b/")
}

// The client chooses the path. It must not lead to another host.
func TestRedirectsToAPathStayOnTheHost(t *testing.T) {
	t.Parallel()
	got := received(t, configFor("http://UP"), "/b", "Location: /b/", "Location", func(ex *Exchange) { ex.PublicPath = "//evil.example/b" })
	if got != "/b/" {
		t.Errorf("got %s", got)
	}
}

// Clients send a cookie back only if its domain and path are those that they used.
func TestCookiesOfUpstreams(t *testing.T) {
	t.Parallel()
	f := func(c UpstreamConfig, path, cookie, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path, cookie), func(t *testing.T) {
			t.Helper()
			if got := received(t, c, path, "Set-Cookie: "+cookie, "Set-Cookie"); got != want {
				t.Errorf("%s: %s: got %s, want %s", path, cookie, got, want)
			}
		})
	}
	shop := configFor("http://UP", strip("/shop"))
	f(shop, "/shop/login", "a=b; Path=/admin; HttpOnly", "a=b; Path=/shop/admin; HttpOnly")
	f(shop, "/shop/login", "a=b; Path=/shop/admin", "a=b; Path=/shop/admin")
	f(shop, "/shop/login", "a=b; Path=/", "a=b; Path=/") // other applications may need it too
	f(shop, "/shop/login", "a=b; Path=/shop", "a=b; Path=/shop")
	f(configFor("http://UP/app", strip("/shop")), "/shop/login", "JSESSIONID=1;path=/app;Secure", "JSESSIONID=1;path=/shop;Secure")
	f(configFor("http://UP/app"), "/login", "a=b; Path=/app", "a=b; Path=/")
	f(shop, "/shop/login", "a=b; Domain=127.0.0.1; Path=/", "a=b; Path=/")
	f(shop, "/shop/login", "a=b; domain=.127.0.0.1", "a=b")
	f(shop, "/shop/login", "a=b; Domain=shop.example", "a=b; Domain=shop.example")
	const odd = `a={"b": "/c"} ;; PATH = / ; Path; sAmEsItE=Lax;Expires=Thu, 01 Jan 2099 00:00:00 GMT; x=é`
	f(shop, "/shop/login", odd, odd)
	f(shop, "/shop/login", odd+"\r\nSet-Cookie: a=2; Path=/x\r\nSet-Cookie: a=3", odd+" | a=2; Path=/shop/x | a=3")
}

// A link to such a path must not change who receives the cookie.
func TestPathAddsNoAttributesToCookies(t *testing.T) {
	t.Parallel()
	const cookie = "a=b; Path=/app; SameSite=Lax"
	got := received(t, configFor("http://UP"), "/login", "Set-Cookie: "+cookie, "Set-Cookie", func(ex *Exchange) { ex.PublicPath = "/x;Domain=example.com/login" })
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
			got := received(t, configFor("http://UP"), "/", "Set-Cookie: a=b; Domain=127.0.0.1", "Set-Cookie", func(ex *Exchange) { ex.Client.Host = host })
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
	f := func(prefix, base, public, path string, trusted bool, want string) {
		t.Helper()
		t.Run(testutil.CaseName(prefix, base, public, path, trusted), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(ok))
			ex := newExchange(t, get(path, "X-Forwarded-Prefix: /ignored"))
			if ex.PublicPath = public; trusted {
				ex.Client.Prefix = "/eu/de"
			}
			forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url+base, strip(prefix))), ex)
			if got := field(up.last(t), "X-Forwarded-Prefix"); got != want {
				t.Errorf("strip_prefix %q, %s, trusted %v: got %q, want %q", prefix, path, trusted, got, want)
			}
		})
	}
	f("", "", "", "/a", false, "")
	f("", "", "", "/a", true, "/eu/de")
	f("/api", "", "", "/api/a", false, "/api")
	f("/api/", "/v1", "", "/api", false, "/api")
	f("/api", "", "", "/api/a", true, "/eu/de/api")
	f("/api", "", "", "/other", false, "")
	f("", "", "/api/a", "/v2/a", false, "") // rewrite: "/v2/*"
}
