package cache

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

const (
	freshPage  = "?Cache-Control=max-age=600"
	publicPage = "?Cache-Control=public,max-age=600"
)

func isHit(resp harness.Response) bool {
	return strings.Contains(resp.Header.Get("Cache-Status"), "; hit")
}

func userToken(t *testing.T, issuer, user, tenant string) string {
	t.Helper()
	claims := map[string]any{"iss": issuer, "sub": user, "tenant": tenant, "exp": time.Now().Add(time.Hour).Unix()}
	return harness.SignToken(t, "HS256", harness.Secret, claims)
}

// An upstream that lists a credential in Vary means "for this user". It cannot know in which header the gateway has
// found the user.
func TestCacheVariesByUser(t *testing.T) {
	t.Parallel()
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) { w.Header().Set("X-Shop", r.Header.Get("Cookie")) })
	const issuer = `forward_claims: {sub: X-User-ID, tenant: X-Tenant}, secret: "` + harness.Secret + `"`
	n := nodetest.StartWithMiddleware(t, `
jwt: [{name: staff, user_prefix: "", issuer: staff, `+issuer+`}, {name: partners, user_prefix: "", issuer: partners, `+issuer+`}]
jwt_cookie: token
api_keys: [{name: ann, hash: "`+nodetest.KeyHash("key-of-ann-key-of-ann")+`"}, {name: bob, hash: "`+nodetest.KeyHash("key-of-bob-key-of-bob")+`"}]
routes:
  - {path: "/service", upstream: "${UPSTREAM}", cache: {}, forward_auth: {url: "`+service+`", timeout_ms: 60000, upstream_headers: [X-Shop]}}
  - {path: "/http2", upstream: "${HTTP2_UPSTREAM}", auth_optional: true, cache: {}}
  - {path: "/*", upstream: "${UPSTREAM}", auth_optional: true, cache: {}}
`, nil)
	h2 := nodetest.HTTP2Client(t, nil)
	paths := []string{"/http1", "/http2"}
	pages := 0
	f := func(name string, isShared bool, vary string, first, second []string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			clients := []func(path string, headers ...string) harness.Response{
				n.For(t).Get, func(path string, headers ...string) harness.Response {
					return nodetest.SendHTTP2(t, h2, "GET", n.URL(path), nil, headers...)
				},
			}
			for _, path := range paths {
				for _, get := range clients {
					pages++
					url := fmt.Sprint(path, publicPage, "&echo=X-Request-Id&Vary=", vary, "&Page=", pages)
					a := get(url, first...)
					b := get(url, second...)
					again := get(url, first...)
					if a.Status != 200 || b.Status != 200 || (a.Body == b.Body) != isShared {
						t.Errorf("%s, %s: got %d %s, then %d %s; want the same response: %t", name, url, a.Status, a.Body, b.Status, b.Body, isShared)
					}
					if again.Body != a.Body {
						t.Errorf("%s, %s: the first client got %s, want its stored response", name, url, again.Header.Get("Cache-Status"))
					}
				}
			}
		})
	}
	key := func(user string, more ...string) []string {
		return append(more, "X-API-Key", "key-of-"+user+"-key-of-"+user)
	}
	bearer := func(token string, more ...string) []string { return append(more, "Authorization", "Bearer "+token) }
	cookie := func(token string) []string { return []string{"Cookie", "token=" + token} }
	ann := userToken(t, "staff", "ann", "a")
	bob := userToken(t, "staff", "bob", "b")
	colleague := userToken(t, "staff", "eve", "a")
	f("API keys", false, "Authorization", key("ann"), key("bob"))
	f("a key, then a visitor", false, "Authorization", key("ann"), nil)
	f("a visitor, then a key", false, "Authorization", nil, key("ann"))
	f("keys as bearer tokens", false, "x-api-key", bearer(key("ann")[1]), bearer(key("bob")[1]))
	f("tokens in cookies", false, "Authorization", cookie(ann), cookie(colleague))
	f("one name at two issuers", false, "Authorization", cookie(ann), cookie(userToken(t, "partners", "ann", "a")))
	f("the same cookie beside two keys", false, "Cookie", key("ann", "Cookie", "a=1"), key("bob", "Cookie", "a=1"))
	f("one user in two tenants", false, "Cookie", bearer(ann), bearer(userToken(t, "staff", "ann", "b")))
	f("the header with the user", false, "X-User-ID", bearer(ann), bearer(colleague))
	f("two tenants", false, "X-Tenant", bearer(ann), bearer(bob))
	f("two users of a tenant", true, "X-Tenant", bearer(ann), bearer(colleague))
	f("a visitor, then a tenant", false, "X-Tenant", nil, bearer(ann))
	f("a forged tenant", false, "X-Tenant", bearer(ann, "X-Tenant", "a"), bearer(bob, "X-Tenant", "a"))
	f("a visitor with a forged tenant", false, "X-Tenant", bearer(ann), []string{"X-Tenant", "a"})
	f("visitors", true, "Authorization", nil, []string{"Cookie", "statistics=1"})
	f("a page for all users", true, "Accept-Language", key("ann"), key("bob"))
	paths = []string{"/service"}
	f("users of an authorization service", false, "Authorization", []string{"Cookie", "a"}, []string{"Cookie", "b"})
	f("a header of that service", false, "X-Shop", []string{"Cookie", "a"}, []string{"Cookie", "b"})
}

// The steps after a middleware must see the cookies that the upstream gets.
func TestMiddlewareHidesNoCookies(t *testing.T) {
	t.Parallel()
	n := nodetest.StartWithMiddleware(t, `
jwt: {secret: "`+harness.Secret+`"}
jwt_cookie: token
forward_jwt: false
routes:
  - {path: "/pass", upstream: "${UPSTREAM}", auth_optional: true, cache: {}, middleware: [pass]}
  - {path: "/read", upstream: "${UPSTREAM}", auth_optional: true, cache: {}, middleware: [read]}
`, middleware.Handlers{
		"pass": func(c fiber.Ctx) error { return c.Next() },
		"read": func(c fiber.Ctx) error { _ = c.Cookies("session"); return c.Next() },
	})
	for _, path := range []string{"/pass", "/read"} {
		for _, cookie := range []string{"session=ann", "session=bob", `session={"user":"ann"}`, `session={"user":"bob"}`} {
			if got := n.Get(path+publicPage+"&Vary=Cookie&echo=Cookie", "Cookie", cookie); got.Body != cookie {
				t.Errorf("%s: the client with %s got the page for %s", path, cookie, got.Body)
			}
		}
		if got := n.Get(path+"?echo=Cookie", "Cookie", "a=1; token="+userToken(t, "api-gateway", "ann", "")); got.Body != "a=1" {
			t.Errorf("%s: the upstream got the cookies %.30q, want them without the token", path, got.Body)
		}
	}
}

func TestCacheKeyHasChangesOfMiddleware(t *testing.T) {
	t.Parallel()
	n := nodetest.StartWithMiddleware(t, `
routes:
  - {path: "/listed", upstream: "${UPSTREAM}", cache: {vary: [X-Shop]}, middleware: [shop]}
  - {path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [shop]}
`, middleware.Handlers{"shop": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Shop", "shop of "+c.Get("X-Name"))
		return c.Next()
	}})
	expect := func(path, want string, wantHit bool, headers ...string) {
		t.Helper()
		if got := n.Get(path+freshPage+"&echo=X-Shop", headers...); got.Body != want || isHit(got) != wantHit {
			t.Errorf("%s %q: got %q with %s, want %q, a hit: %t", path, headers, got.Body, got.Header.Get("Cache-Status"), want, wantHit)
		}
	}
	expect("/page", "shop of ann", false, "X-Name", "ann")
	expect("/page", "shop of bob", false, "X-Name", "bob")
	expect("/page", "shop of ann", true, "X-Name", "ann")
	expect("/page", "shop of bob", true, "X-Name", "bob", "X-Shop", "shop of bob", "X-Shop", "shop of ann")
	// Here, the middleware changes nothing.
	expect("/listed", "shop of ann", false, "X-Name", "ann", "X-Shop", "shop of ann")
	expect("/listed", "shop of bob", false, "X-Name", "bob", "X-Shop", "shop of bob")
}

// A user that a middleware has set counts as credentials, and the headers that it adds to a response are not stored.
func TestCacheWithUsersOfMiddleware(t *testing.T) {
	t.Parallel()
	n := nodetest.StartWithMiddleware(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [login]}]`,
		middleware.Handlers{"login": func(c fiber.Ctx) error {
			name := strings.Clone(c.Get("X-Name"))
			if name == "" {
				return c.Next()
			}
			middleware.SetUser(c, name, nil)
			c.Set("X-Before", name)
			defer c.Set("X-After", name)
			return c.Next()
		}})
	for _, name := range []string{"ann", "bob", ""} {
		if got := n.Get("/me"+freshPage+"&echo=X-User-ID", "X-Name", name); got.Body != name {
			t.Errorf("user %q got the page of %q", name, got.Body)
		}
	}
	n.Get("/all"+publicPage, "X-Name", "ann")
	if got := n.Get("/all" + publicPage); !isHit(got) || got.Header.Get("X-Before")+got.Header.Get("X-After") != "" {
		t.Errorf("a visitor got %v, want a hit without the headers for the user", got.Header)
	}
}
