package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// panicker panics in the method with its name.
type panicker string

func (p panicker) Read([]byte) (int, error) {
	if p == "Read" {
		panic("in Read")
	}
	return 0, io.EOF
}

func (p panicker) Close() error {
	if p == "Close" {
		panic("in Close")
	}
	return nil
}

// Each middleware leaves code behind that panics after the handler has returned, or in another goroutine: in a response
// stream, a stream writer, or a local value that Fiber closes. Outside a handler, such a panic could end the process.
func TestPanicAfterTheHandlerDoesNotEndTheProcess(t *testing.T) {
	t.Parallel()
	panics := func(*bufio.Writer) { panic("in the writer") }
	middleware := gateway.Middleware{
		"read":          func(c fiber.Ctx) error { return c.SendStream(panicker("Read")) },
		"close":         func(c fiber.Ctx) error { return c.SendStream(panicker("Close")) },
		"writer":        func(c fiber.Ctx) error { return c.SendStreamWriter(panics) },
		"writer-status": func(c fiber.Ctx) error { return c.Status(200).Type("txt").SendStreamWriter(panics) },
		"writer-res":    func(c fiber.Ctx) error { return c.Res().SendStreamWriter(panics) },
		"locals": func(c fiber.Ctx) error {
			c.Locals("closer", panicker("Close"))
			return c.SendStream(panicker(""))
		},
	}
	node, _ := startRoutePerMiddleware(t, middleware)

	for _, name := range slices.Sorted(maps.Keys(middleware)) {
		// If the panic interrupts the body, the client must notice that.
		interruptsBody := name == "read" || strings.HasPrefix(name, "writer")
		for _, protocol := range bothProtocols {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, node.URL("/"+name+"/a"), nil)
			resp, err := newClient(t, protocol).Do(req)
			if err == nil {
				_, err = io.ReadAll(resp.Body)
				_ = resp.Body.Close()
			}
			if interruptsBody && err == nil {
				t.Errorf("%s, %s: the response looks complete", name, protocol)
			}
		}

		conn, err := net.Dial("tcp", node.Addr) // again with HTTP/1.0, whose stream has a goroutine of its own
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(conn, "GET /%s/a HTTP/1.0\r\nHost: a\r\n\r\n", name)
		_, _ = io.Copy(io.Discard, conn)
		_ = conn.Close()
	}

	// Every request has ended, and the node still serves.
	testutil.Eventually(t, "only the request for the metrics is in flight", func() bool {
		return node.Metrics().Sum("http_requests_in_flight") == 1
	})
	if resp := node.Get("/health"); resp.Status != 200 {
		t.Errorf("got status %d afterwards", resp.Status)
	}
}

// The methods of a nil pointer panic when the gateway inspects the error, while the upstream's body is still open.
func TestNilPointerAsErrorReleasesTheUpstreamConnection(t *testing.T) {
	t.Parallel()
	failWith := func(err error) fiber.Handler {
		return func(c fiber.Ctx) error {
			_ = c.Next()
			return err
		}
	}
	middleware := gateway.Middleware{"fiber": failWith((*fiber.Error)(nil)), "unwrap": failWith((*fs.PathError)(nil))}
	node, _ := startRoutePerMiddleware(t, middleware, "connections: {max: 1, max_per_client: 1}")

	// There is one connection, and a response of 100 kB is streamed, so it is still in use when the middleware fails.
	// The second request gets through only if the first has released it.
	for _, name := range slices.Sorted(maps.Keys(middleware)) {
		for range 2 {
			node.Get("/"+name+"/a?size=100000").CheckProblem(t, 500, "internal")
		}
	}

	// The log names the middleware, and prints its nil pointer as fmt does.
	nodetest.WaitForLog(t, node, "middleware fiber: <nil>")
}
