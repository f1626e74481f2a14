package gateway_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const localPorts = "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\n"

func TestMiddlewareKnowsUserAndRoute(t *testing.T) {
	t.Parallel()
	const secret = "a-secret-of-more-than-thirty-two-bytes"
	n := harness.StartWithMiddleware(t, localPorts+`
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
			return c.SendString(fmt.Sprintf("%s %v %v %d %s %s", gateway.RouteName(c), gateway.Claims(c)["org"], gateway.Scopes(c),
				fiber.Params[int](c, "id"), c.Req().Params("id"), c.Params("*", "none")))
		},
	})
	token := "Bearer " + harness.SignToken(t, "HS256", secret, map[string]any{
		"iss":   "api-gateway",
		"sub":   "ada",
		"exp":   time.Now().Add(time.Hour).Unix(),
		"scope": "read write",
		"scp":   []string{"admin"},
		"org":   map[string]any{"id": 1<<53 + 1},
	})
	f := func(path, want string, headers ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			if got := n.For(t).Get(path, headers...).Body; got != want {
				t.Errorf("%s: got %q, want %q", path, got, want)
			}
		})
	}
	for range 2 {
		f("/users/7/a%20b/c", "users map[id:9007199254740993] [read write admin] 7 7 a%20b/c", "Authorization", token)
	}
	f("/old/people/8", "users <nil> [] 8 8 none")
	f("/partner", "/partner <nil> [hooks] 0  none")
}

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

func greeters() middleware.Set {
	greet := func(c fiber.Ctx, g greeting) error { return c.SendString(strings.Repeat(g.Text, g.Times)) }
	return middleware.NewSet(gateway.Middleware{"tenant": tenant}, middleware.WithSettings("greet", greet))
}

func TestMiddlewareSettings(t *testing.T) {
	t.Parallel()
	text := localPorts + `
defaults: {respond: {}, middleware: [greet], middleware_settings: {greet: {text: default}}}
routes:
  - {path: /default}
  - {path: /none, middleware: []}
  - {path: /own, middleware_settings: {greet: {text: "${TEXT}", times: 2}}}
  - {path: /own, headers: {X-Variant: "1"}}
`
	n := harness.StartWithOptions(t, text, node.Options{
		Middleware: greeters(),
		Lookup:     func(name string) (string, bool) { return "hi", name == "TEXT" },
	})
	expect := func(path, want string, headers ...string) {
		t.Helper()
		if got := n.Get(path, headers...).Body; got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
	expect("/default", "default")
	expect("/none", "")
	expect("/own", "hihi")
	expect("/own", "hihi", "X-Variant", "1")

	n.Replace(strings.Replace(text, "times: 2", "times: 0", 1))
	if err := n.Gateway.Reload(); err == nil || !strings.Contains(err.Error(), "routes[2].middleware_settings.greet.times: must be at least 1") {
		t.Errorf("got %v, want an error for the setting", err)
	}
	expect("/own", "hihi")
	n.Replace(strings.Replace(text, "times: 2", "times: 3", 1))
	if err := n.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	expect("/own", "hihihi")
}

func TestMiddlewareSettingsAreChecked(t *testing.T) {
	t.Parallel()
	f := func(middleware, settings, want string) {
		t.Helper()
		t.Run(testutil.CaseName(middleware, settings), func(t *testing.T) {
			t.Helper()
			text := []byte("routes:\n- path: /a\n  respond: {}\n  middleware: [" + middleware + "]\n  middleware_settings:\n    " + settings)
			cfg, err := config.ParseIncomplete(file.Contents{Text: text}, nil)
			if err != nil {
				t.Fatal(err)
			}
			if err = cfg.CheckMiddleware(greeters()); err == nil || err.Error() != want {
				t.Fatalf("got %v, want %s", err, want)
			}
			shown, _ := json.Marshal([]any{cfg.Redacted(), err.(interface{ Unwrap() []error }).Unwrap()})
			if strings.Contains(string(shown), "s3cret") {
				t.Errorf("a value is visible in %s", shown)
			}
		})
	}
	const at = "routes[0].middleware_settings."
	f("greet", "greet:\n      text: a\n      tines: s3cret", at+"greet.tines: unknown key, did you mean times? (line 8)")
	f("greet", "greet: {text: s3cret, times: often}", at+`greet.times: must be a whole number, got "often" (line 6)`)
	f("greet", "greet:\n      text: s3cret\n      times: 0", at+"greet.times: must be at least 1, got 0 (line 8)")
	f("greet", "greet: {small: 1}", at+"greet: cannot be read into *gateway_test.greeting: BUG: config field of kind uint8 (line 6)")
	f("greet", "{}", at+"greet: needs a text (line 6)")
	f("tenant", "greet: {text: a}", at+"greet: must name a middleware of the route, which has [tenant] (line 6)")
	f("tenant", "tenant: {a: [s3cret]}", at+"tenant: must name a middleware in this binary that takes settings; see docs/guides/middleware.md (line 6)")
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

func TestUnknownMethodOnRouteWithMiddleware(t *testing.T) {
	t.Parallel()

	n := harness.StartWithMiddleware(t, localPorts+`
routes:
  - {path: /guarded, respond: {body: served}, middleware: [next]}
  - {path: /both, respond: {body: served}, methods: [GET], middleware: [next]}
  - {path: /both, respond: {body: served}, methods: [BAN], middleware: [], allow: [127.0.0.1]}
`, gateway.Middleware{"next": func(c fiber.Ctx) error { return c.Next() }})

	f := func(method, path string, status int, want string) {
		t.Helper()

		resp := harness.Request(t, method, n.URL(path), "")
		if resp.Status != status || !strings.Contains(resp.Body, want) {
			t.Errorf("%s %s: got %d %s, want %d with %s", method, path, resp.Status, resp.Body, status, want)
		}
	}

	f("BAN", "/guarded", 405, `"code":"method-not-allowed"`)
	f("PROPFIND", "/guarded", 200, "served")
	f("BAN", "/both", 200, "served")

	allowed := harness.Request(t, "BAN", n.URL("/guarded"), "").Header.Get("Allow")
	if !strings.HasPrefix(allowed, "GET, HEAD, POST") || strings.Contains(allowed, "TRACE") {
		t.Errorf("got Allow: %s, want the methods that the route serves", allowed)
	}
}
