package gateway_test

import (
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestSpellingDoesNotAvoidMiddlewareThatDecidesByTheRoute(t *testing.T) {
	t.Parallel()
	acl := func(c fiber.Ctx) error {
		if gateway.RouteName(c) == "admin" || c.Params("id") == "bob" {
			return c.SendStatus(fiber.StatusForbidden)
		}
		return c.Next()
	}
	n := harness.StartWithMiddleware(t, localPorts+`
defaults: {upstream: "`+harness.StartUpstream(t).URL+`", middleware: [acl]}
routes: [{path: /*}, {name: admin, path: /admin}, {path: "/users/:id"}]
`, gateway.Middleware{"acl": acl})

	for path, want := range map[string]int{
		"/users/ann":  200,
		"/users/bob":  403,
		"/users/bob/": 400,
		"/admin":      403,
		"/ADMIN":      400,
	} {
		if got := n.Get(path).Status; got != want {
			t.Errorf("%s: got %d, want %d", path, got, want)
		}
	}
}
