package gateway_test

import (
	"io"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// Users test their middleware in a plain Fiber application.
func TestUserWithoutAGateway(t *testing.T) {
	t.Parallel()
	app := fiber.New()
	app.Use(func(c fiber.Ctx) error {
		before := gateway.User(c)
		gateway.SetUser(c, "partner", nil)
		return c.SendString(before + ";" + gateway.User(c))
	})

	patient := fiber.TestConfig{Timeout: time.Minute, FailOnTimeout: true}
	resp, err := app.Test(httptest.NewRequest("GET", "/", nil), patient)
	if err != nil {
		t.Fatal(err)
	}

	if body, _ := io.ReadAll(resp.Body); string(body) != ";partner" {
		t.Errorf("got %d and the users %q, want none, and then partner", resp.StatusCode, body)
	}
}

// Fiber's strings refer to memory that it reuses. If the name changed with that memory, a block of the user would miss
// a stream that is still open.
func TestSetUserCopiesTheName(t *testing.T) {
	t.Parallel()
	app := fiber.New()
	c := app.AcquireCtx(&fasthttp.RequestCtx{})
	defer app.ReleaseCtx(c)
	c.Request().Header.Set("X-Name", "ann")

	gateway.SetUser(c, c.Get("X-Name"), nil)
	copy(c.Request().Header.Peek("X-Name"), "bob") // as the next request overwrites it

	if got := gateway.User(c); got != "ann" {
		t.Errorf("the user is %q, want ann", got)
	}
}
