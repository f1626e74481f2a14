package main

import (
	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// greet is an example of a custom middleware. It adds a response header that greets the authenticated user.
func greet(c fiber.Ctx) error {
	c.Set("X-Greeting", "Hello "+gateway.User(c))
	return c.Next()
}
