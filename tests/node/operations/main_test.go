// Package operations tests what an operator sees and does: starting, reloading, stopping, logs, traces and errors.
package operations

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
