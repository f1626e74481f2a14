// Package reuse tests that a request does not spoil a connection for the next user.
package reuse

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
