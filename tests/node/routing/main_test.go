// Package routing tests how a route is chosen, and what happens to a request and its response on the way.
package routing

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
