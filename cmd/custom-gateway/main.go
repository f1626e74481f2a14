// Command custom-gateway is an example of a gateway with its own middleware, which verifies the signatures of webhooks.
// Copy it into your own module; docs/guides/middleware.md shows how to build it there.
package main

import "github.com/go-api-gateway-pro/gateway/node/gateway"

func main() {
	gateway.Main(gateway.Middleware{
		"github": gateway.WithSettings(github),
		"slack":  gateway.WithSettings(slack),
		"stripe": gateway.WithSettings(stripe),
	})
}
