package node

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Requests that the end of the drain aborts need a moment to write their lines, and the log waits for them.
func TestLogWaitsForAbortedRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const abortedAfter = 3 * time.Second // of the 4 s of drain_timeout_ms, the last quarter is for the teardown
		var log testutil.Buffer
		node, err := New(Options{
			Text: []byte(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, drain_timeout_ms: 4000}
admin: {port: 0}
routes: [{path: /slow, respond: {}, middleware: [slow]}]`),
			Log:    &log,
			Lookup: noVariables,
			Middleware: middleware.NewSet(middleware.Handlers{"slow": func(fiber.Ctx) error {
				// Aborted requests get a quarter of the teardown's second to finish: 250 ms, so 100 ms are in time.
				time.Sleep(abortedAfter + 100*time.Millisecond)
				return nil
			}}),
		})
		if err != nil {
			t.Fatal(err)
		}

		// The request bypasses the network. The port 0 and the header limit of 4096 bytes do not matter.
		request := server.Simulated{Header: "GET /slow HTTP/1.1\r\nHost: a\r\n\r\n", Peer: netip.IPv6Loopback()}
		go node.pipeline.Handle(request.Read(0, 4096, node.pipeline.Snapshot().Proxies))

		node.teardown.push("requests", node.drain) // as Run does, which would wait for the network
		must(t, node.stop())

		if log.Line(`"path":"/slow"`) == "" {
			t.Errorf("got the log\n%s\nwant a line for the request", log.Tail())
		}
	})
}
