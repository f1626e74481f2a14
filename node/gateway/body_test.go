package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// reportBodySize is a middleware that reads the body, and tells the client how much it has seen.
func reportBodySize(c fiber.Ctx) error {
	c.Set("X-Seen", strconv.Itoa(len(c.Body())))
	return c.Next()
}

func TestMiddlewareAndUpstreamGetTheWholeBody(t *testing.T) {
	t.Parallel()

	peek := func(c fiber.Ctx) error {
		if _, err := io.ReadFull(c.Request().BodyStream(), make([]byte, 512)); err != nil {
			return err
		}
		return reportBodySize(c)
	}
	handlers := gateway.Middleware{"read": reportBodySize, "peek": peek}
	node, upstream := startRoutePerMiddleware(t, handlers, "max_body_bytes: 10000000")
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, size)
	})

	f := func(path string, size int) {
		t.Helper()
		body := strings.Repeat("x", size)
		want := strconv.Itoa(size)

		// The size is announced, or the body is chunked. The upstream responds with the size that it got.
		for _, framed := range []string{
			fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, body),
			fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", size, body),
		} {
			resp := harness.RequestRaw(t, node.Addr, "POST "+path+" HTTP/1.1\r\nHost: a\r\n"+framed)
			if seen := resp.Header.Get("X-Seen"); seen != want || resp.Body != want {
				t.Errorf("%s with %.14s: the middleware saw %s bytes, and the upstream %s; want %s",
					path, framed, seen, resp.Body, want)
			}
		}
	}

	f("/read/a", fiber.DefaultBodyLimit+1) // above Fiber's 4 MiB, but the route's limit of 10 MB applies
	f("/peek/a", 100_000)                  // the first 512 bytes were already taken from the stream
}

// The gateway lets no middleware read an encoded body. This one gets the raw bytes by hiding Content-Encoding for a
// moment, as the reference describes. Its later c.Body decompresses them, which must stop at Fiber's limit of 4 MiB.
func TestDecompressionByMiddlewareIsBounded(t *testing.T) {
	t.Parallel()

	node, _ := startRoutePerMiddleware(t, gateway.Middleware{"raw": func(c fiber.Ctx) error {
		c.Request().Header.Del("Content-Encoding")
		c.Request().Body()
		c.Request().Header.Set("Content-Encoding", "gzip")
		return c.SendString(strconv.Itoa(len(c.Body())))
	}})

	bomb := fasthttp.AppendGzipBytes(nil, make([]byte, fiber.DefaultBodyLimit+1))
	resp := harness.Request(t, "POST", node.URL("/raw/a"), string(bomb), "Content-Encoding", "gzip")

	if resp.Status != 413 {
		t.Errorf("got %d, and the middleware saw %s bytes; want 413", resp.Status, resp.Body)
	}
}
