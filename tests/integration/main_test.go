package integration

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
