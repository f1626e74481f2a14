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

// Queries that make the upstream of nodetest.StartWithMiddleware send a Cache-Control header.
const (
	freshPage  = "?Cache-Control=max-age=600"
	publicPage = "?Cache-Control=public,max-age=600"
)

// userToken returns a JWT that is signed with harness.Secret.
func userToken(t *testing.T, issuer, user, tenant string) string {
	t.Helper()
	claims := map[string]any{"iss": issuer, "sub": user, "tenant": tenant, "exp": time.Now().Add(time.Hour).Unix()}
	return harness.SignToken(t, "HS256", harness.Secret, claims)
}

// An upstream that lists a credential in Vary means "for this user". It cannot know in which header the gateway has
// found the user. The upstream's response is public, and has the Vary of the case.
func TestCacheVariesByUser(t *testing.T) {
	t.Parallel()
	const keyOfAnn, keyOfBob = "key-of-ann-key-of-ann", "key-of-bob-key-of-bob"
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Shop", r.Header.Get("Cookie"))
	})
	node := nodetest.StartWithMiddleware(t, `
jwt:
  - name: staff
    issuer: staff
    user_prefix: ""
    secret: "`+harness.Secret+`"
    forward_claims: {sub: X-User-ID, tenant: X-Tenant}
  - name: partners
    issuer: partners
    user_prefix: ""
    secret: "`+harness.Secret+`"
    forward_claims: {sub: X-User-ID, tenant: X-Tenant}
jwt_cookie: token
api_keys:
  - {name: ann, hash: "`+nodetest.KeyHash(keyOfAnn)+`"}
  - {name: bob, hash: "`+nodetest.KeyHash(keyOfBob)+`"}
routes:
  - path: /service
    upstream: "${UPSTREAM}"
    cache: {}
    forward_auth: {url: "`+service+`", timeout_ms: 60000, upstream_headers: [X-Shop]}
  - {path: "/http2", upstream: "${HTTP2_UPSTREAM}", auth_optional: true, cache: {}}
  - {path: "/*", upstream: "${UPSTREAM}", auth_optional: true, cache: {}}
`, nil)
	http2Client := nodetest.HTTP2Client(t, nil)

	// The request headers of the clients.
	key := func(key string, more ...string) []string { return append(more, "X-API-Key", key) }
	bearer := func(token string, more ...string) []string { return append(more, "Authorization", "Bearer "+token) }
	cookie := func(cookie string) []string { return []string{"Cookie", cookie} }
	var visitor []string

	ann := userToken(t, "staff", "ann", "tenant-a")
	colleague := userToken(t, "staff", "eve", "tenant-a")
	bob := userToken(t, "staff", "bob", "tenant-b")
	annInOtherTenant := userToken(t, "staff", "ann", "tenant-b")
	annOfOtherIssuer := userToken(t, "partners", "ann", "tenant-a")

	tests := []struct {
		name          string
		paths         []string // nil: /http1 and /http2
		vary          string   // of the upstream's public response
		first, second []string
		want          sharing
	}{
		{name: "API keys", vary: "Authorization", first: key(keyOfAnn), second: key(keyOfBob), want: separate},
		{name: "a key, then a visitor", vary: "Authorization", first: key(keyOfAnn), second: visitor, want: separate},
		{name: "a visitor, then a key", vary: "Authorization", first: visitor, second: key(keyOfAnn), want: separate},
		{name: "bearer keys", vary: "x-api-key", first: bearer(keyOfAnn), second: bearer(keyOfBob), want: separate},
		{
			name:   "tokens in cookies",
			vary:   "Authorization",
			first:  cookie("token=" + ann),
			second: cookie("token=" + colleague),
			want:   separate,
		},
		{
			name:   "one name at two issuers",
			vary:   "Authorization",
			first:  cookie("token=" + ann),
			second: cookie("token=" + annOfOtherIssuer),
			want:   separate,
		},
		{
			name:   "the same cookie beside two keys",
			vary:   "Cookie",
			first:  key(keyOfAnn, "Cookie", "a=1"),
			second: key(keyOfBob, "Cookie", "a=1"),
			want:   separate,
		},
		{
			// Vary: Cookie names a credential too, and the claims are part of who the user is.
			name:   "one user in two tenants",
			vary:   "Cookie",
			first:  bearer(ann),
			second: bearer(annInOtherTenant),
			want:   separate,
		},
		// With a header from forward_claims in Vary, only the verified value of that claim counts.
		{name: "the user's header", vary: "X-User-ID", first: bearer(ann), second: bearer(colleague), want: separate},
		{name: "two tenants", vary: "X-Tenant", first: bearer(ann), second: bearer(bob), want: separate},
		{name: "two users of a tenant", vary: "X-Tenant", first: bearer(ann), second: bearer(colleague), want: shared},
		{name: "a visitor, then a tenant", vary: "X-Tenant", first: visitor, second: bearer(ann), want: separate},
		{
			name:   "a forged tenant",
			vary:   "X-Tenant",
			first:  bearer(ann, "X-Tenant", "tenant-a"),
			second: bearer(bob, "X-Tenant", "tenant-a"),
			want:   separate,
		},
		{
			name:   "a visitor with a forged tenant",
			vary:   "X-Tenant",
			first:  bearer(ann),
			second: []string{"X-Tenant", "tenant-a"},
			want:   separate,
		},
		// Neither client is a user, because this cookie has no token.
		{name: "visitors", vary: "Authorization", first: visitor, second: cookie("statistics=1"), want: shared},
		// This Vary names no credential.
		{name: "a page for all", vary: "Accept-Language", first: key(keyOfAnn), second: key(keyOfBob), want: shared},
		{
			name:   "users of an authorization service",
			paths:  []string{"/service"},
			vary:   "Authorization",
			first:  cookie("a"),
			second: cookie("b"),
			want:   separate,
		},
		{
			name:   "a header of that service",
			paths:  []string{"/service"},
			vary:   "X-Shop",
			first:  cookie("a"),
			second: cookie("b"),
			want:   separate,
		},
	}
	for i, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			paths := test.paths
			if paths == nil {
				paths = []string{"/http1", "/http2"}
			}
			clients := map[string]func(url string, headers ...string) harness.Response{
				"http1": node.For(t).Get,
				"http2": func(url string, headers ...string) harness.Response {
					return nodetest.SendHTTP2(t, http2Client, "GET", node.URL(url), nil, headers...)
				},
			}

			for _, path := range paths {
				for protocol, get := range clients {
					// The URL is new to the cache, and the body is the ID of the request that has fetched it.
					url := fmt.Sprint(path, publicPage, "&echo=X-Request-Id&Vary=", test.vary, "&Page=", protocol, i)

					first := get(url, test.first...)
					checkSharing(t, url+" for two clients", first, get(url, test.second...), test.want)
					// The first response really is stored, and the second has not replaced it.
					checkSharing(t, url+" for the first client again", first, get(url, test.first...), shared)
				}
			}
		})
	}
}

// The steps after a middleware must see the cookies that the upstream gets.
func TestMiddlewareHidesNoCookies(t *testing.T) {
	t.Parallel()
	node := nodetest.StartWithMiddleware(t, `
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
	// "read" makes fasthttp parse the cookies, and its parser would drop the JSON ones.
	sessions := []string{"session=ann", "session=bob", `session={"user":"ann"}`, `session={"user":"bob"}`}
	token := userToken(t, "api-gateway", "ann", "")

	for _, path := range []string{"/pass", "/read"} {
		// The cache sees the cookies: the page, which echoes them, is not shared.
		for _, cookie := range sessions {
			if got := node.Get(path+publicPage+"&Vary=Cookie&echo=Cookie", "Cookie", cookie); got.Body != cookie {
				t.Errorf("%s: the client with %s got the page for %s", path, cookie, got.Body)
			}
		}

		// Authentication sees them too: it removes the token.
		if got := node.Get(path+"?echo=Cookie", "Cookie", "a=1; token="+token); got.Body != "a=1" {
			t.Errorf("%s: the upstream got the cookies %.30q, want them without the token", path, got.Body)
		}
	}
}

// The upstream does not know that a middleware has set a header, so it cannot be expected to list it in Vary.
func TestCacheKeyHasChangesOfMiddleware(t *testing.T) {
	t.Parallel()
	node := nodetest.StartWithMiddleware(t, `
routes:
  - {path: "/listed", upstream: "${UPSTREAM}", cache: {vary: [X-Shop]}, middleware: [shop]}
  - {path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [shop]}
`, middleware.Handlers{"shop": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Shop", "shop of "+c.Get("X-Name"))
		return c.Next()
	}})

	// getShop checks that a user gets the page of their own shop.
	getShop := func(path, user string, headers ...string) harness.Response {
		t.Helper()
		resp := node.Get(path+freshPage+"&echo=X-Shop", append([]string{"X-Name", user}, headers...)...)
		if want := "shop of " + user; resp.Body != want {
			t.Errorf("%s %q: got %q, want %q", path, headers, resp.Body, want)
		}
		return resp
	}

	checkMiss(t, "ann", getShop("/page", "ann"))
	checkMiss(t, "bob", getShop("/page", "bob"))
	checkHit(t, "ann again", getShop("/page", "ann"))
	// A second line that names ann's shop does not get bob her page.
	checkHit(t, "bob with a forged line", getShop("/page", "bob", "X-Shop", "shop of bob", "X-Shop", "shop of ann"))

	// If the client sends the same value, the middleware changes nothing. Then the route's vary keeps the shops apart.
	checkMiss(t, "ann with the header", getShop("/listed", "ann", "X-Shop", "shop of ann"))
	checkMiss(t, "bob with the header", getShop("/listed", "bob", "X-Shop", "shop of bob"))
}

// A user that a middleware has set counts as credentials, and the headers that it adds to a response are not stored.
func TestCacheWithUsersOfMiddleware(t *testing.T) {
	t.Parallel()
	node := nodetest.StartWithMiddleware(t,
		`routes: [{path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [login]}]`,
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

	// A page that is not public is not shared.
	for _, name := range []string{"ann", "bob", ""} { // "" is a visitor
		if got := node.Get("/me"+freshPage+"&echo=X-User-ID", "X-Name", name); got.Body != name {
			t.Errorf("user %q got the page of %q", name, got.Body)
		}
	}

	// A public page is shared, but without the headers for its first user.
	node.Get("/all"+publicPage, "X-Name", "ann")
	if got := node.Get("/all" + publicPage); !isHit(got) || got.Header.Get("X-Before")+got.Header.Get("X-After") != "" {
		t.Errorf("a visitor got %v, want a hit without the headers for the user", got.Header)
	}
}
