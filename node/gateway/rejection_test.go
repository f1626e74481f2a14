package gateway_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestErrorsOfMiddleware(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"fails": func(c fiber.Ctx) error {
		c.Set("X-Before", "1")
		switch c.Query("how") {
		case "teapot":
			return fiber.NewError(fiber.StatusTeapot, "I am a teapot.")
		case "secret":
			return errors.New("the password is 1234")
		case "panic":
			panic("the password is 1234")
		case "challenge":
			c.Set("WWW-Authenticate", "Signature")
			return fiber.ErrUnauthorized
		case "late":
			if err := c.Next(); err != nil {
				return err
			}
			return fiber.NewError(fiber.StatusBadGateway, "The response is wrong.")
		case "status":
			err := c.Next()
			rejected := new(fiber.Error)
			if errors.As(err, &rejected) {
				c.Set("X-Status", http.StatusText(rejected.Code))
			}
			return err
		case "twice":
			_ = c.Next()
		}
		return c.Next()
	}}, "")
	for how, want := range map[string]struct {
		status int
		text   string
		header string
	}{
		"teapot":                {418, "I am a teapot.", "X-Before"},
		"secret":                {500, "Internal gateway error.", "X-Before"},
		"panic":                 {500, "Internal gateway error.", ""},
		"challenge":             {401, "Unauthorized", "X-Before"},
		"late&size=1000000":     {502, "The response is wrong.", "X-Before"},
		"status&reset=1":        {502, "The upstream could not be reached", "X-Status"},
		"twice":                 {500, "Internal gateway error.", "X-Before"},
		"fine&status=503&fail=": {503, "", "X-Before"},
	} {
		t.Run(testutil.CaseName(how), func(t *testing.T) {
			resp := n.For(t).Get("/fails/a?how=" + how)
			if resp.Status != want.status || !strings.Contains(resp.Body, want.text) || (want.header != "" && resp.Header.Get(want.header) == "") {
				t.Errorf("%s: got %d, %s and %v, want %+v", how, resp.Status, resp.Body, resp.Header, want)
			}
			if how == "challenge" && resp.Header.Get("WWW-Authenticate") != "Signature" {
				t.Errorf("the challenge is %q, want that of the middleware", resp.Header.Get("WWW-Authenticate"))
			}
		})
	}
	n.Get("/fails/a?how=secret")
	n.Get("/fails/a?how=panic")
	testutil.Eventually(t, "the log has the causes", func() bool {
		return n.Log.Line("middleware fails: the password is 1234") != "" && n.Log.Line("panic in request handler") != ""
	})
	if resp := n.Get("/fails/a"); resp.Status != 200 {
		t.Errorf("after the errors, a request got %d", resp.Status)
	}
}

// A middleware can return an error of its own after another one has responded or failed.
func TestLogNamesTheMiddlewareThatFailed(t *testing.T) {
	t.Parallel()
	outer := func(c fiber.Ctx) error {
		_ = c.Next()
		return errors.New("no reason")
	}
	inner := func(c fiber.Ctx) error {
		if c.Query("fails") != "" {
			return fiber.ErrUnauthorized
		}
		return c.SendString("done")
	}
	n := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"outer": outer, "inner": inner}, `[{path: "/*", upstream: "${UPSTREAM}", middleware: [outer, inner]}]`)
	for _, path := range []string{"/responds", "/returns?fails=1"} {
		n.Get(path)
		testutil.Eventually(t, "the log names the outer middleware for "+path, func() bool {
			return n.Log.Line(strings.Split(path, "?")[0], "middleware outer: no reason") != ""
		})
	}
}

func TestUnknownMiddlewareIsRejected(t *testing.T) {
	t.Parallel()
	n, _ := start(t, gateway.Middleware{"known": func(c fiber.Ctx) error { return c.Next() }}, "")
	n.Replace("server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0}\nroutes: [{path: /, respond: {}, middleware: [known, unknown]}]")
	if err := n.Gateway.Reload(); err == nil || !strings.Contains(err.Error(), `routes[0].middleware[1]: must be a middleware in this binary (known), got "unknown"`) {
		t.Errorf("got the error %v", err)
	}
	if resp := n.Get("/known/a"); resp.Status != 200 {
		t.Errorf("the old configuration is not in use: got %d", resp.Status)
	}
}

// A 401 counts as a failed authentication, so that brute-force attempts are limited. A limit by address is checked
// before the middleware. The clock is frozen, so no bucket refills.
func TestRejectionsAreLimited(t *testing.T) {
	t.Parallel()
	calls := 0
	start := time.Now()
	n := harness.StartWithOptions(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
routes:
  - {path: /limited, respond: {}, middleware: [guard], rate_limit: {key_by: ip, rate: 1, per: day, burst: 3}}
  - {path: /unlimited, respond: {}, middleware: [guard]}
`, node.Options{
		Now: func() time.Time { return start },
		Middleware: middleware.NewSet(gateway.Middleware{"guard": func(fiber.Ctx) error {
			calls++
			return fiber.ErrUnauthorized
		}}),
	})
	for _, test := range []struct {
		path        string
		want, calls int
	}{
		{"/limited", 3, 3},
		{"/unlimited", 20, 120}, // after 100 more failed attempts, the middleware is no longer called
	} {
		t.Run(testutil.CaseName(test.path), func(t *testing.T) {
			calls = 0
			count := map[int]int{}
			for range 150 {
				count[n.For(t).Get(test.path).Status]++
			}
			if count[401] != test.want || count[429] != 150-test.want || calls != test.calls {
				t.Errorf("%s: got the statuses %v after %d calls, want %+v", test.path, count, calls, test)
			}
		})
	}
}

func TestIdentityOfMiddleware(t *testing.T) {
	t.Parallel()
	middleware := gateway.Middleware{
		"partner": func(c fiber.Ctx) error {
			if c.Get("X-Partner") != "" {
				gateway.SetUser(c, c.Get("X-Partner"), map[string]string{"plan": c.Get("X-Plan")})
			}
			return c.Next()
		},
		"show": func(c fiber.Ctx) error {
			return c.SendString(gateway.User(c) + " " + c.Get("X-User-Id"))
		},
	}
	upstream := harness.StartUpstream(t)
	n := harness.StartWithMiddleware(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
jwt: {secret: `+harness.Secret+`, forward_claims: {sub: X-User-ID}}
plans:
  gold: [{key_by: user, rate: 1, per: day, burst: 5}]
  default: [{key_by: user, rate: 1, per: day, burst: 2}]
routes:
  - {path: /partner, upstream: "`+upstream.URL+`", middleware: [partner]}
  - {path: /show, respond: {}, auth_optional: true, middleware: [partner, show]}
`, middleware)
	partner := func(name, plan string) harness.Response { return n.Get("/partner", "X-Partner", name, "X-Plan", plan) }
	if got := received(t, partner("acme", "gold")); got.Headers["X-User-Id"][0] != "acme" {
		t.Errorf("the upstream got the headers %v, want the user acme", got.Headers)
	}
	for name, want := range map[string]int{"gold": 5, "": 2} {
		count := 0
		for range 10 {
			if partner("plan"+name, name).Status == 200 {
				count++
			}
		}
		if count != want {
			t.Errorf("plan %q: %d requests were admitted, want %d", name, count, want)
		}
	}
	if resp := n.Get("/show", "Authorization", "Bearer "+harness.Token(t, "alice"), "X-User-ID", "forged"); resp.Body != "alice alice" {
		t.Errorf("the middleware sees %q, want alice in both", resp.Body)
	}
	if resp := n.Get("/show", "X-User-ID", "forged"); resp.Body != " " {
		t.Errorf("without a token, the middleware sees %q, want nothing", resp.Body)
	}
}
