// Package limits tests rate limits, quotas, plans, queues and the bounds on concurrency and memory.
package limits

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
