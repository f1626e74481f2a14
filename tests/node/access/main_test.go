// Package access tests who may pass: JWTs, API keys, forward authentication and failed logins.
package access

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
