// Package protocols tests HTTP/1.1 and HTTP/2, TLS, gRPC, WebSockets, streams and hostile input.
package protocols

import (
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

func TestMain(m *testing.M) { nodetest.Main(m) }
