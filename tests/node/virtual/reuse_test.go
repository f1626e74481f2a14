package virtual

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
)

// A load balancer sends another user's request on a connection unless the response says Connection: close.
func TestUnreadUploadDoesNotCloseItsConnectionSilently(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		respond   fiber.Handler
		wantClose bool
	}{
		"a short response": {func(c fiber.Ctx) error { return c.SendString("no") }, false},
		"a large response": {func(c fiber.Ctx) error { return c.Send(make([]byte, 100_000)) }, true},
		"a stream":         {func(c fiber.Ctx) error { return c.SendStream(strings.NewReader("no")) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, nil, func(b *bubble) {
				b.middleware = middleware.Handlers{"late": func(ctx fiber.Ctx) error {
					time.Sleep(2 * shortTimeout)
					return c.respond(ctx.Status(403))
				}}
				g := b.start(`{server: {read_timeout_ms: 200}, routes: [{path: /x, upstream: "${UPSTREAM}", middleware: [late]}]}`)

				conn, r := g.dial(post + "Content-Length: 40001\r\n\r\nx")
				go fmt.Fprint(conn, strings.Repeat("x", 40_000)+get+"\r\n")
				resp := g.readResponse(r, 403)
				_, _ = io.Copy(io.Discard, resp.Body)

				if resp.Close != c.wantClose {
					b.Fatalf("Connection: close is %v, want %v", resp.Close, c.wantClose)
				}
				if !resp.Close {
					g.readResponse(r, 403)
				}
			})
		})
	}
}

// The upstream waits until the gateway reads the response, and the gateway until the upstream reads the request.
func TestUploadThatIsSentBackEndsAtTheTimeout(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex()
		_, _ = io.Copy(w, r.Body)
	}
	inBubble(t, echo, func(b *bubble) {
		g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", timeout_ms: 1000, connections: {max: 1}, breaker: {failures: 1}}]`)

		began := time.Now()
		conn, r := g.dial(post + "Content-Length: 4000000\r\n\r\n")
		go fmt.Fprint(conn, strings.Repeat("x", 4_000_000))
		g.readResponse(r, 504)
		if took := time.Since(began); took != time.Second {
			b.Errorf("the request took %v, want timeout_ms", took)
		}
		g.expectLog("stopped reading the request")

		if status := g.send("POST", "/x", "small"); status != 200 {
			b.Errorf("the next request got status %d, want 200", status)
		}
	})
}

func TestUpstreamMayPauseInAnAcceptedUpload(t *testing.T) {
	t.Parallel()
	pauses := func(w http.ResponseWriter, r *http.Request) {
		controller := http.NewResponseController(w)
		_ = controller.EnableFullDuplex()
		_ = controller.Flush()
		time.Sleep(3 * time.Second)
		discardBody(w, r)
	}
	inBubble(t, pauses, func(b *bubble) {
		g := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", timeout_ms: 1000}]`)

		began := time.Now()
		status := g.send("POST", "/x", strings.Repeat("x", 1_000_000))
		if took := time.Since(began); status != 200 || took != 3*time.Second {
			b.Errorf("got status %d after %v, want 200 right after the pause", status, took)
		}
	})
}
