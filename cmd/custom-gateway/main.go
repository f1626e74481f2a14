// Command custom-gateway is an example of a gateway with its own middleware, which verifies the signatures of webhooks.
// Copy it into your own module; docs/guides/middleware.md shows how to build it there.
package main

import "github.com/go-api-gateway-pro/gateway/node/gateway"

func main() {
	gateway.Main(nil,
		gateway.WithSettings("github", github),
		gateway.WithSettings("slack", slack),
		gateway.WithSettings("stripe", stripe),
	)
}
