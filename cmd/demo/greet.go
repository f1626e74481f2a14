package main

import (
	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// greet is an example of a middleware that people add to their own gateway. It greets users in a header of
// the response.
func greet(c fiber.Ctx) error {
	c.Set("X-Greeting", "Hello "+gateway.User(c))
	return c.Next()
}
