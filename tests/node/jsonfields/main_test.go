// Package jsonfields tests the limits, access rules and upstreams that depend on a field of the JSON body.
package jsonfields

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
