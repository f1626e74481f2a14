// Package framing sends generated HTTP/1.x byte streams to a node, and checks where it finds the boundaries of requests
// and responses. The checks share no code with the gateway: they use what the generator knows, and net/http's parser.
package framing

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
