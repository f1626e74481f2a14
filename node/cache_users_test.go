package node_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// startWithFunctions starts a node whose upstream responds with the request headers that the query lists as echo. The other parameters of the
// query are its response headers.
func startWithFunctions(t *testing.T, sections string, functions pipeline.Middleware) *harness.Node {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		for name, values := range query {
			w.Header()[name] = values
		}
		for _, name := range query["echo"] {
			fmt.Fprint(w, strings.Join(r.Header.Values(name), "|"))
		}
	})
	return harness.StartWithMiddleware(t, configFile(sections), functions, "UPSTREAM="+upstream.URL, "HTTP2_UPSTREAM=h2c://"+upstream.Addr)
}

const (
	freshPage  = "?Cache-Control=max-age=600"
	publicPage = "?Cache-Control=public,max-age=600"
)

func isHit(resp harness.Response) bool { return strings.Contains(resp.Header.Get("Cache-Status"), "; hit") }

func userToken(t *testing.T, issuer, user, tenant string) string {
	t.Helper()
	claims := map[string]any{"iss": issuer, "sub": user, "tenant": tenant, "exp": time.Now().Add(time.Hour).Unix()}
	return harness.SignToken(t, "HS256", harness.Secret, claims)
}

// The steps after a function must see the cookies that the upstream gets.
func TestFunctionsHideNoCookies(t *testing.T) {
	t.Parallel()
	n := startWithFunctions(t, `
jwt: {secret: "`+harness.Secret+`", cookie: token, forward_token: false}
routes:
  - {path: "/pass", upstream: "${UPSTREAM}", auth_optional: true, cache: {}, middleware: [pass]}
  - {path: "/read", upstream: "${UPSTREAM}", auth_optional: true, cache: {}, middleware: [read]}
`, pipeline.Middleware{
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

func TestCacheKeyHasChangesOfFunctions(t *testing.T) {
	t.Parallel()
	n := startWithFunctions(t, `
routes:
  - {path: "/listed", upstream: "${UPSTREAM}", cache: {vary: [X-Shop]}, middleware: [shop]}
  - {path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [shop]}
`, pipeline.Middleware{"shop": func(c fiber.Ctx) error {
		c.Request().Header.Set("X-Shop", "shop of "+c.Get("X-Name"))
		return c.Next()
	}})
	f := func(path, want string, wantHit bool, headers ...string) {
		t.Helper()
		if got := n.Get(path+freshPage+"&echo=X-Shop", headers...); got.Body != want || isHit(got) != wantHit {
			t.Errorf("%s %q: got %q with %s, want %q, a hit: %t", path, headers, got.Body, got.Header.Get("Cache-Status"), want, wantHit)
		}
	}
	f("/page", "shop of ann", false, "X-Name", "ann")
	f("/page", "shop of bob", false, "X-Name", "bob")
	f("/page", "shop of ann", true, "X-Name", "ann")
	f("/page", "shop of bob|shop of ann", false, "X-Name", "bob", "X-Shop", "shop of bob", "X-Shop", "shop of ann")
	// Here, the function changes nothing.
	f("/listed", "shop of ann", false, "X-Name", "ann", "X-Shop", "shop of ann")
	f("/listed", "shop of bob", false, "X-Name", "bob", "X-Shop", "shop of bob")
}

// A user that a function has set counts as credentials, and the headers that it adds to a response are not stored.
func TestCacheWithUsersOfFunctions(t *testing.T) {
	t.Parallel()
	n := startWithFunctions(t, `routes: [{path: "/*", upstream: "${UPSTREAM}", cache: {}, middleware: [login]}]`,
		pipeline.Middleware{"login": func(c fiber.Ctx) error {
			name := strings.Clone(c.Get("X-Name"))
			if name == "" {
				return c.Next()
			}
			pipeline.SetUser(c, name, nil)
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
