package gateway_test

import (
	"errors"
	"maps"
	"net/http"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A client sees the message of a fiber.Error. For any other error, and for a panic, it gets a general text, and the
// cause goes to the log.
func TestErrorsOfMiddlewareBecomeResponses(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"fails": func(c fiber.Ctx) error {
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
	}})

	const internal = "Internal gateway error."
	tests := []struct {
		query string

		// wantHeader names a header of the middleware that must survive. If it is empty, none is checked.
		wantStatus                          int
		wantText, wantHeader, wantChallenge string
	}{
		{query: "how=teapot", wantStatus: 418, wantText: "I am a teapot.", wantHeader: "X-Before"},
		{query: "how=secret", wantStatus: 500, wantText: internal, wantHeader: "X-Before"},
		{query: "how=panic", wantStatus: 500, wantText: internal},
		{
			query:         "how=challenge",
			wantStatus:    401,
			wantText:      "Unauthorized",
			wantHeader:    "X-Before",
			wantChallenge: "Signature",
		},
		// The error replaces a response of the upstream that is still streaming.
		{query: "how=late&size=1000000", wantStatus: 502, wantText: "The response is wrong.", wantHeader: "X-Before"},
		{
			query:      "how=status&reset=1", // c.Next returns a failure of the upstream as a fiber.Error
			wantStatus: 502,
			wantText:   "The upstream could not be reached",
			wantHeader: "X-Status",
		},
		{query: "how=twice", wantStatus: 500, wantText: internal, wantHeader: "X-Before"}, // a second c.Next fails
		// The middleware passes this one on. The empty fail= means nothing to the upstream.
		{query: "how=fine&status=503&fail=", wantStatus: 503, wantHeader: "X-Before"}, // the upstream's own 503
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.query), func(t *testing.T) {
			resp := node.For(t).Get("/fails/a?" + test.query)

			if resp.Status != test.wantStatus || !strings.Contains(resp.Body, test.wantText) {
				t.Errorf("got %d and %s, want %d and %q", resp.Status, resp.Body, test.wantStatus, test.wantText)
			}
			if strings.Contains(resp.Body, "password") {
				t.Errorf("got %s, want a body without the cause", resp.Body)
			}
			if test.wantHeader != "" && resp.Header.Get(test.wantHeader) == "" {
				t.Errorf("got the headers %v, want %s", resp.Header, test.wantHeader)
			}
			if got := resp.Header.Get("WWW-Authenticate"); got != test.wantChallenge {
				t.Errorf("got the challenge %q, want %q", got, test.wantChallenge)
			}
		})
	}

	// The log has the causes.
	node.Get("/fails/a?how=secret")
	node.Get("/fails/a?how=panic")
	nodetest.WaitForLog(t, node, "middleware fails: the password is 1234")
	nodetest.WaitForLog(t, node, "panic in request handler")

	if resp := node.Get("/fails/a"); resp.Status != 200 {
		t.Errorf("after the errors, a request got %d", resp.Status)
	}
}

// A middleware can return an error of its own after another one has responded or failed. The log names outer in both
// cases, because the client gets its error.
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
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"outer": outer, "inner": inner}, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}", middleware: [outer, inner]}
`)

	node.Get("/responds")
	nodetest.WaitForLog(t, node, "/responds", "middleware outer: no reason")

	node.Get("/returns?fails=1")
	nodetest.WaitForLog(t, node, "/returns", "middleware outer: no reason")
}

func TestUnknownMiddlewareIsRejected(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"known": passOn})

	node.Replace(localPorts + "routes: [{path: /, respond: {}, middleware: [known, unknown]}]")
	err := node.Gateway.Reload()

	const want = `routes[0].middleware[1]: must be a middleware in this binary (known), got "unknown"`
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want %s", err, want)
	}
	if resp := node.Get("/known/a"); resp.Status != 200 {
		t.Errorf("the old configuration is not in use: got %d", resp.Status)
	}
}

// A 401 counts as a failed authentication, so that brute-force attempts are limited. A limit by address is checked
// before the middleware. The clock is frozen, so no bucket refills.
func TestRejectionsAreLimited(t *testing.T) {
	t.Parallel()
	calls := 0
	rejectAll := func(fiber.Ctx) error {
		calls++
		return fiber.ErrUnauthorized
	}
	node, _ := startWithClock(t, gateway.Middleware{"guard": rejectAll}, `
routes:
  - {path: /limited, respond: {}, middleware: [guard], rate_limit: {key_by: ip, rate: 1, per: day, burst: 3}}
  - {path: /unlimited, respond: {}, middleware: [guard]}
`)

	tests := []struct {
		path               string
		want401, wantCalls int
	}{
		{path: "/limited", want401: 3, wantCalls: 3}, // the burst

		// Without a limit, two built-in ones apply. The first 20 failures (failedAuthRPS) get a 401, and the next 100
		// (floodRPS) a 429. Then the address is locked out, and the middleware is no longer called.
		{path: "/unlimited", want401: 20, wantCalls: 120},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.path), func(t *testing.T) {
			const requests = 150
			calls = 0

			statuses := map[int]int{}
			for range requests {
				statuses[node.For(t).Get(test.path).Status]++
			}

			if want := map[int]int{401: test.want401, 429: requests - test.want401}; !maps.Equal(statuses, want) {
				t.Errorf("got the statuses %v, want %v", statuses, want)
			}
			if calls != test.wantCalls {
				t.Errorf("the middleware was called %d times, want %d", calls, test.wantCalls)
			}
		})
	}
}

func TestMiddlewareSetsAndSeesTheUser(t *testing.T) {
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
	node := startRoutes(t, harness.StartUpstream(t), middleware, `
jwt: {secret: `+harness.Secret+`, forward_claims: {sub: X-User-ID}}
plans:
  gold: [{key_by: user, rate: 1, per: day, burst: 5}]
  default: [{key_by: user, rate: 1, per: day, burst: 2}]
routes:
  - {path: /partner, upstream: "${UPSTREAM}", middleware: [partner]}
  - {path: /show, respond: {}, auth_optional: true, middleware: [partner, show]}
`)
	getAsPartner := func(name, plan string) harness.Response {
		return node.Get("/partner", "X-Partner", name, "X-Plan", plan)
	}

	// The upstream gets a user from SetUser like one from a token.
	if got := nodetest.Received(t, getAsPartner("acme", "gold")); got.Headers["X-User-Id"][0] != "acme" {
		t.Errorf("the upstream got the headers %v, want the user acme", got.Headers)
	}

	// The claim plan selects the burst: 5 for gold, and the default plan's 2 without one. Each is tried by a new user.
	for plan, want := range map[string]int{"gold": 5, "": 2} {
		admitted := 0
		for range 10 {
			if getAsPartner("user-of-"+plan, plan).Status == 200 {
				admitted++
			}
		}
		if admitted != want {
			t.Errorf("plan %q: %d requests were admitted, want %d", plan, admitted, want)
		}
	}

	// A middleware sees the user of a token, and never a user that the client has written into the header.
	resp := node.Get("/show", "Authorization", "Bearer "+harness.Token(t, "alice"), "X-User-ID", "forged")
	if resp.Body != "alice alice" {
		t.Errorf("the middleware sees %q, want alice in both", resp.Body)
	}
	// Both names are empty, so only the space between them is left.
	if resp := node.Get("/show", "X-User-ID", "forged"); resp.Body != " " {
		t.Errorf("without a token, the middleware sees %q, want nothing", resp.Body)
	}
}
