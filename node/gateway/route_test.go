package gateway_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMiddlewareKnowsUserAndRoute(t *testing.T) {
	t.Parallel()
	const secret = "a-secret-of-more-than-thirty-two-bytes"
	node := harness.StartWithMiddleware(t, localPorts+`
jwt: {secret: `+secret+`}
defaults: {respond: {}, middleware: [show]}
routes:
  - {name: users, path: ["/users/:id/*", "/old/people/:id"], auth_optional: true}
  - {path: /partner, middleware: [login, show]}
`, gateway.Middleware{
		"login": func(c fiber.Ctx) error {
			gateway.SetUser(c, "partner", map[string]string{"scope": "hooks"})
			return c.Next()
		},
		"show": func(c fiber.Ctx) error {
			clear(gateway.Claims(c)) // must not reach the cached token
			return c.SendString(fmt.Sprintf("route=%s org=%v scopes=%v number=%d id=%s rest=%s",
				gateway.RouteName(c), gateway.Claims(c)["org"], gateway.Scopes(c),
				fiber.Params[int](c, "id"), c.Req().Params("id"), c.Params("*", "none")))
		},
	})
	token := "Bearer " + harness.SignToken(t, "HS256", secret, map[string]any{
		"iss":   "api-gateway",
		"sub":   "ada",
		"exp":   time.Now().Add(time.Hour).Unix(),
		"scope": "read write",
		"scp":   []string{"admin"},
		"org":   map[string]any{"id": 9007199254740993}, // 2^53 + 1, which a float64 cannot hold
	})
	f := func(path, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			if got := node.For(t).Get(path, headers...).Body; got != want {
				t.Errorf("%s: got %q, want %q", path, got, want)
			}
		})
	}

	// The scopes are those of the claims scope and scp together.
	for range 2 { // the second time, the token comes from the cache
		const want = "route=users org=map[id:9007199254740993] scopes=[read write admin] number=7 id=7 rest=a%20b/c"
		f("/users/7/a%20b/c", want, "Authorization", token)
	}
	// Without a token, on the second path of the route, which has no *.
	f("/old/people/8", "route=users org=<nil> scopes=[] number=8 id=8 rest=none")
	// A route without a name is called by its path. This one has no :id.
	f("/partner", "route=/partner org=<nil> scopes=[hooks] number=0 id= rest=none")
}

// greeting has the settings of the middleware greet.
type greeting struct {
	Text  string `yaml:"text"`
	Times int    `yaml:"times"`
	Small uint8  `yaml:"small"` // not supported
}

func (g *greeting) SetDefaults() { g.Times = 1 }

func (g *greeting) Validate() error {
	if g.Times < 1 {
		return fmt.Errorf("times: must be at least 1, got %d", g.Times)
	}
	if g.Text == "" {
		return errors.New("needs a text")
	}
	return nil
}

// greeters returns the middleware tenant, which takes no settings, and greet, which responds with a text several times.
func greeters() middleware.Set {
	greet := func(c fiber.Ctx, g greeting) error { return c.SendString(strings.Repeat(g.Text, g.Times)) }
	return middleware.NewSet(gateway.Middleware{"tenant": tenant}, middleware.WithSettings("greet", greet))
}

func TestMiddlewareGetsTheSettingsOfItsRoute(t *testing.T) {
	t.Parallel()
	text := localPorts + `
defaults: {respond: {}, middleware: [greet], middleware_settings: {greet: {text: default}}}
routes:
  - {path: /default}
  - {path: /none, middleware: []}
  - {path: /own, middleware_settings: {greet: {text: "${TEXT}", times: 2}}}
  - {path: /own, headers: {X-Variant: "1"}}
`
	node := startWithSet(t, text, greeters(), map[string]string{"TEXT": "hi"})
	expect := func(path, want string, headers ...string) {
		t.Helper()
		if got := node.Get(path, headers...).Body; got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}

	expect("/default", "default") // greet repeats its text once unless times says otherwise
	expect("/none", "")
	expect("/own", "hihi")
	expect("/own", "hihi", "X-Variant", "1") // a variant inherits the settings

	// A reload with invalid settings keeps the old ones.
	node.Replace(strings.Replace(text, "times: 2", "times: 0", 1))
	const want = "routes[2].middleware_settings.greet.times: must be at least 1"
	if err := node.Gateway.Reload(); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
	expect("/own", "hihi")

	node.Replace(strings.Replace(text, "times: 2", "times: 3", 1))
	if err := node.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	expect("/own", "hihihi")
}

// An error names its line, and shows no other value of the settings, which can be secrets.
func TestMiddlewareSettingsAreChecked(t *testing.T) {
	t.Parallel()
	f := func(middleware, settings, want string) {
		t.Helper()
		t.Run(testutil.CaseName(middleware, settings), func(t *testing.T) {
			t.Helper()
			text := `routes:
- path: /a
  respond: {}
  middleware: [` + middleware + `]
  middleware_settings:
    ` + settings // in line 6
			cfg, err := config.ParseIncomplete(file.Contents{Text: []byte(text)}, nil)
			if err != nil {
				t.Fatal(err)
			}

			err = cfg.CheckMiddleware(greeters())

			if err == nil || err.Error() != want {
				t.Fatalf("got %v, want %s", err, want)
			}
			// Neither GET /config nor the single errors inside err show the value.
			shown, _ := json.Marshal([]any{cfg.Redacted(), err.(interface{ Unwrap() []error }).Unwrap()})
			if strings.Contains(string(shown), "s3cret") {
				t.Errorf("a value is visible in %s", shown)
			}
		})
	}

	const at = "routes[0].middleware_settings."
	f("greet", `greet:
      text: a
      tines: s3cret`, at+"greet.tines: unknown key, did you mean times? (line 8)")
	f("greet", "greet: {text: s3cret, times: often}", at+`greet.times: must be a whole number, got "often" (line 6)`)
	f("greet", `greet:
      text: s3cret
      times: 0`, at+"greet.times: must be at least 1, got 0 (line 8)")
	// The decoder panics for a uint8. That mistake of a middleware's author must become an error too.
	f("greet", "greet: {small: 1}",
		at+"greet: cannot be read into *gateway_test.greeting: BUG: config field of kind uint8 (line 6)")
	f("greet", "{}", at+"greet: needs a text (line 6)")
	f("tenant", "greet: {text: a}", at+"greet: must name a middleware of the route, which has [tenant] (line 6)")
	f("tenant", "tenant: {a: [s3cret]}",
		at+"tenant: must name a middleware in this binary that takes settings; see docs/guides/middleware.md (line 6)")
}

func TestNameCannotBeRegisteredTwice(t *testing.T) {
	t.Parallel()
	defer func() {
		if got, want := recover(), `the middleware "tenant" is registered twice`; got != want {
			t.Errorf("got the panic %v, want %s", got, want)
		}
	}()

	other := func(fiber.Ctx, greeting) error { return nil }
	middleware.NewSet(gateway.Middleware{"tenant": tenant}, middleware.WithSettings("tenant", other))
}

// Fiber runs middleware only for methods that it knows. Another method, such as BAN, must not bypass the middleware.
// /both is the documented way to serve it: a second route without middleware, and with an access rule of its own.
func TestUnknownMethodOnRouteWithMiddleware(t *testing.T) {
	t.Parallel()

	node := harness.StartWithMiddleware(t, localPorts+`
routes:
  - {path: /guarded, respond: {body: served}, middleware: [next]}
  - {path: /both, respond: {body: served}, methods: [GET], middleware: [next]}
  - {path: /both, respond: {body: served}, methods: [BAN], middleware: [], allow: [127.0.0.1]}
`, gateway.Middleware{"next": passOn})

	tests := []struct {
		method, path string
		wantStatus   int
		wantBody     string
	}{
		{method: "BAN", path: "/guarded", wantStatus: 405, wantBody: `"code":"method-not-allowed"`},
		{method: "PROPFIND", path: "/guarded", wantStatus: 200, wantBody: "served"}, // a known method of WebDAV
		{method: "BAN", path: "/both", wantStatus: 200, wantBody: "served"},         // on the route without middleware
	}
	for _, test := range tests {
		resp := harness.Request(t, test.method, node.URL(test.path), "")
		if resp.Status != test.wantStatus || !strings.Contains(resp.Body, test.wantBody) {
			t.Errorf("%s %s: got %d %s, want %d with %s",
				test.method, test.path, resp.Status, resp.Body, test.wantStatus, test.wantBody)
		}
	}

	// The 405 lists the known methods, except TRACE, which the route does not serve.
	allowed := harness.Request(t, "BAN", node.URL("/guarded"), "").Header.Get("Allow")
	if !strings.HasPrefix(allowed, "GET, HEAD, POST") || strings.Contains(allowed, "TRACE") {
		t.Errorf("got Allow: %s, want the methods that the route serves", allowed)
	}
}
