package gateway_test

import (
	"bufio"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The upstream sends its second event only after the client has received the first.
func TestMiddlewareDoesNotHoldBackStreams(t *testing.T) {
	t.Parallel()
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"passes": func(c fiber.Ctx) error {
		err := c.Next()
		c.Set("X-Passed", "1")
		return err
	}})
	next := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for range 2 {
			_, _ = io.WriteString(w, "data: x\n\n")
			w.(http.Flusher).Flush()
			<-next
		}
	})

	resp, err := testutil.Client.Get(node.URL("/passes/events"))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if resp.Header.Get("X-Passed") != "1" {
		t.Errorf("got the headers %v, want the middleware's X-Passed", resp.Header)
	}
	events := bufio.NewReader(resp.Body)
	for range 2 {
		if line, err := events.ReadString('\n'); line != "data: x\n" {
			t.Fatalf("got %q and %v, want an event", line, err)
		}
		_, _ = events.ReadString('\n') // the empty line after an event
		next <- struct{}{}
	}
}

func TestMiddlewareCanRefuseAnUpgradeThatTheUpstreamHasAccepted(t *testing.T) {
	t.Parallel()
	node, _ := startRoutePerMiddleware(t, gateway.Middleware{
		"passes": func(c fiber.Ctx) error {
			err := c.Next()
			c.Set("X-Passed", "1")
			return err
		},
		"refuses": func(c fiber.Ctx) error {
			if err := c.Next(); err != nil {
				return err
			}
			return fiber.ErrForbidden
		},
	}, "rewrite: /ws") // where the upstream opens a WebSocket

	for path, want := range map[string]string{"/passes/ws": "HTTP/1.1 101", "/refuses/ws": "HTTP/1.1 403"} {
		conn, reader := nodetest.Dial(t, node, "GET "+path+" HTTP/1.1\r\nHost: a\r\n"+
			"Connection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")

		if line, err := reader.ReadString('\n'); !strings.HasPrefix(line, want) {
			t.Errorf("%s: got %q and %v, want %s", path, line, err, want)
		}
		_ = conn.Close()
	}
}

// Trailers arrive after the middleware has returned. By then, the response object is no longer the one that the cache
// filled.
func TestTrailersPassMiddlewareAndCache(t *testing.T) {
	t.Parallel()
	node, upstream := startRoutePerMiddleware(t, gateway.Middleware{"passes": passOn}, "cache: {}")

	// The query becomes Cache-Control. The upstream sends its body only after the client has the header.
	hasHeader := make(chan struct{})
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", r.URL.RawQuery)
		w.Header().Set("Trailer", "X-Sum")
		w.(http.Flusher).Flush()
		<-hasHeader
		_, _ = io.WriteString(w, "body")
		w.Header().Set("X-Sum", "42")
	})

	for name, protocol := range map[string]httpVersion{"http1": http1, "http2": http2} {
		t.Run(name, func(t *testing.T) {
			client := newClient(t, protocol)
			// One Cache-Control forbids storing the response, and the other allows it.
			for _, cacheControl := range []string{"private", "max-age=60"} {
				resp := openResponse(t, client, "GET", node.URL("/passes/"+name+"?"+cacheControl), "")
				hasHeader <- struct{}{}

				if body, err := io.ReadAll(resp.Body); string(body) != "body" {
					t.Errorf("%s: got %q and %v, want the body", cacheControl, body, err)
				}
				if !slices.Equal(resp.Trailer["X-Sum"], []string{"42"}) {
					t.Errorf("%s: got the trailers %v, want X-Sum: 42", cacheControl, resp.Trailer)
				}
			}
		})
	}
}

func TestMiddlewareHandlesGRPC(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	node := startRoutes(t, upstream, gateway.Middleware{"tenant": tenant}, `
routes:
  - {path: "/echo.Echo/*", upstream: "h2c://`+upstream.Addr+`", middleware: [tenant]}
`)
	const message = "\x00\x00\x00\x00\x07\n\x05hello" // a gRPC frame with a string of 5 bytes
	client := newClient(t, http2)
	url := node.URL("/echo.Echo/Call")
	headers := []string{"Content-Type", "application/grpc", "Te", "trailers"}

	// tenant rejects a call without X-Customer, and passes the next one on to the upstream, which echoes it.
	rejected := send(t, client, "POST", url, message, headers...)
	if got := rejected.Header.Get("Grpc-Message"); got != "X-Customer is missing." {
		t.Errorf("got the gRPC message %q, want the middleware's error", got)
	}

	resp := openResponse(t, client, "POST", url, message, append(headers, "X-Customer", "acme")...)
	body, err := io.ReadAll(resp.Body)
	if string(body) != message || resp.Trailer.Get("Grpc-Status") != "0" {
		t.Errorf("got %q, %v and the trailers %v, want the message and status 0", body, err, resp.Trailer)
	}
	if resp.Header.Get("X-Served-For") != "acme" {
		t.Errorf("got the headers %v, want the middleware's X-Served-For", resp.Header)
	}

	const want = `gateway_middleware_duration_seconds_count{middleware="tenant"} 2` // both calls
	if !strings.Contains(node.MetricsPage().Body, want) {
		t.Errorf("the metrics do not contain %s", want)
	}
}
