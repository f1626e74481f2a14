package gateway_test

import (
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Many upstreams ignore case or a trailing slash. Such a path must not slip through the route /*, so it gets a 400.
func TestSpellingDoesNotAvoidMiddlewareThatDecidesByTheRoute(t *testing.T) {
	t.Parallel()
	acl := func(c fiber.Ctx) error {
		if gateway.RouteName(c) == "admin" || c.Params("id") == "bob" {
			return c.SendStatus(fiber.StatusForbidden)
		}
		return c.Next()
	}
	node := startRoutes(t, harness.StartUpstream(t), gateway.Middleware{"acl": acl}, `
defaults: {upstream: "${UPSTREAM}", middleware: [acl]}
routes:
  - {path: /*}
  - {path: /admin, name: admin}
  - {path: "/users/:id"}
`)

	for path, want := range map[string]int{
		"/users/ann":  200,
		"/users/bob":  403,
		"/users/bob/": 400,
		"/admin":      403,
		"/ADMIN":      400,
	} {
		if got := node.Get(path).Status; got != want {
			t.Errorf("%s: got %d, want %d", path, got, want)
		}
	}
}
