package jsonfields

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// startBehind starts a node whose route /a runs a middleware, and then admits only the model "small".
func startBehind(t *testing.T, handler fiber.Handler) *harness.Node {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(respondWithDigest)

	return harness.StartWithMiddleware(t, nodetest.ConfigFile(`
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    middleware: [test]
    require: {json: {model: small}}
    rate_limit: {name: address, key_by: ip, rate: 100, per: day}
`), middleware.Handlers{"test": handler}, "UPSTREAM="+upstream.URL)
}

func TestFieldsAreReadAfterAMiddleware(t *testing.T) {
	t.Parallel()
	handlers := map[string]fiber.Handler{
		"ignores the body": func(c fiber.Ctx) error { return c.Next() },
		"reads the body": func(c fiber.Ctx) error {
			c.Set("X-Size", fmt.Sprint(len(c.Body())))
			return c.Next()
		},
	}
	for name, handler := range handlers {
		node := startBehind(t, handler)

		for _, via := range transports() {
			for _, size := range []int{100, 200_000} {
				t.Run(fmt.Sprint(name, "/", via.name, "/", size), func(t *testing.T) {
					small := promptOfSize(size)
					large := strings.Replace(small, "small", "large", 1)

					if resp := via.post(t, node, "/a", small, asJSON); resp.Body != digestOf(small) {
						t.Errorf("got status %d and %s, want %s", resp.Status, resp.Body, digestOf(small))
					}
					via.post(t, node, "/a", large, asJSON).CheckProblem(t, 403, "json-denied")
				})
			}
		}
	}
}

func TestFieldsAreReadFromTheBodyThatAMiddlewareHasSet(t *testing.T) {
	t.Parallel()
	swapModels := strings.NewReplacer("small", "enormous", "enormous", "small")
	node := startBehind(t, func(c fiber.Ctx) error {
		c.Request().SetBodyString(swapModels.Replace(string(c.Body())))
		return c.Next()
	})

	for _, via := range transports() {
		for _, size := range []int{100, 200_000} {
			t.Run(fmt.Sprint(via.name, "/", size), func(t *testing.T) {
				small := promptOfSize(size)

				if resp := via.post(t, node, "/a", swapModels.Replace(small), asJSON); resp.Body != digestOf(small) {
					t.Errorf("got status %d and %s, want %s", resp.Status, resp.Body, digestOf(small))
				}
				via.post(t, node, "/a", small, asJSON).CheckProblem(t, 403, "json-denied")
			})
		}
	}
}

// Otherwise, a limit would find no field in a body that the upstream gets.
func TestFieldsAreReadFromABodyThatAMiddlewareHasAdded(t *testing.T) {
	t.Parallel()
	node := startBehind(t, func(c fiber.Ctx) error {
		c.Request().SetBodyString(forSmall)
		return c.Next()
	})

	if resp := post(t, node, "/a", ""); resp.Body != digestOf(forSmall) {
		t.Errorf("got status %d and %s, want %s", resp.Status, resp.Body, digestOf(forSmall))
	}
}

// Both the middleware and the body come after the limits by address.
func TestAddressIsChargedOnceBehindAMiddleware(t *testing.T) {
	t.Parallel()
	node := startBehind(t, func(c fiber.Ctx) error { return c.Next() })

	post(t, node, "/a", forSmall).CheckStatus(t, "the request", 200)

	expectUsed(t, node, "address", "127.0.0.1", 1)
}

// Such a limit must wait for the body, even though its key is known before the middleware.
func TestConditionalLimitByAddressAppliesBehindAMiddleware(t *testing.T) {
	t.Parallel()
	node := nodetest.StartWithMiddleware(t, `
routes:
  - path: /a
    upstream: "${UPSTREAM}"
    middleware: [pass]
    max_body_bytes: 8192
    rate_limit: {key_by: ip, rate: 1, per: day, if_json: {model: large}}
`, middleware.Handlers{"pass": func(c fiber.Ctx) error { return c.Next() }})

	expectSteps(t, node, "/a", []step{{forLarge, 200}, {forLarge, 429}, {forSmall, 200}})
}
