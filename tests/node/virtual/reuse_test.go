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

// A load balancer sends another user's request on a connection unless the response says Connection: close. Here, a
// middleware refuses an upload without reading it, after read_timeout_ms has passed. After a short response, the
// gateway discards the rest of the upload, and keeps the connection. After a stream or a response of more than 8 KiB,
// that may be impossible, so it announces the close.
func TestUnreadUploadDoesNotCloseItsConnectionSilently(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		respond   fiber.Handler
		wantClose bool
	}{
		{name: "a short response", respond: func(c fiber.Ctx) error { return c.SendString("no") }},
		{
			name:      "a large response",
			respond:   func(c fiber.Ctx) error { return c.Send(make([]byte, 100_000)) },
			wantClose: true,
		},
		{
			name:      "a stream",
			respond:   func(c fiber.Ctx) error { return c.SendStream(strings.NewReader("no")) },
			wantClose: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, respondOK, func(b *bubble) {
				b.middleware = middleware.Handlers{"late": func(c fiber.Ctx) error {
					time.Sleep(400 * time.Millisecond) // longer than read_timeout_ms
					return test.respond(c.Status(403))
				}}
				node := b.start(`
server: {read_timeout_ms: 200}
routes: [{path: /x, upstream: "${UPSTREAM}", middleware: [late]}]
`)

				// The upload is larger than the 8 KiB that the server reads in advance. A second request follows it.
				conn, r := node.dial(postStart + "Content-Length: 40001\r\n\r\nx")
				go fmt.Fprint(conn, strings.Repeat("x", 40_000)+getRequest)
				resp := node.expectResponse(r, 403)
				_, _ = io.Copy(io.Discard, resp.Body)

				if resp.Close != test.wantClose {
					b.Fatalf("Connection: close is %v, want %v", resp.Close, test.wantClose)
				}
				if !test.wantClose {
					node.expectResponse(r, 403) // to the second request
				}
			})
		})
	}
}

// The upstream waits until the gateway reads the response, and the gateway until the upstream reads the request. The
// upload of 4 MB is larger than all buffers in between. timeout_ms must end that deadlock.
func TestUploadThatIsSentBackEndsAtTheTimeout(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex()
		_, _ = io.Copy(w, r.Body)
	}
	inBubble(t, echo, func(b *bubble) {
		node := b.start(`
routes:
  - path: /x
    upstream: "${UPSTREAM}"
    timeout_ms: 1000
    connections: {max: 1}
    breaker: {failures: 1}
`)

		began := time.Now()
		conn, r := node.dial(postStart + "Content-Length: 4000000\r\n\r\n")
		go fmt.Fprint(conn, strings.Repeat("x", 4_000_000))

		node.expectResponse(r, 504)
		if took := time.Since(began); took != time.Second {
			b.Errorf("the request took %v, want timeout_ms", took)
		}
		node.expectLog("stopped reading the request")

		// The only connection is free again, and the breaker, which one failure would open, is still closed.
		if status := node.send("POST", "/x", "small"); status != 200 {
			b.Errorf("the next request got status %d, want 200", status)
		}
	})
}

// timeout_ms ends with the header of the response, even if the upstream has not read the body yet.
func TestUpstreamMayPauseInAnAcceptedUpload(t *testing.T) {
	t.Parallel()
	acceptAndPause := func(w http.ResponseWriter, r *http.Request) {
		controller := http.NewResponseController(w)
		_ = controller.EnableFullDuplex()
		_ = controller.Flush()
		time.Sleep(3 * time.Second)
		discardBody(w, r)
	}
	inBubble(t, acceptAndPause, func(b *bubble) {
		node := b.start(`routes: [{path: /x, upstream: "${UPSTREAM}", timeout_ms: 1000}]`)

		began := time.Now()
		// The upload is too large for the buffers in between, so it stalls for the 3 s of the pause.
		status := node.send("POST", "/x", strings.Repeat("x", 1_000_000))

		took := time.Since(began)
		if status != 200 || took != 3*time.Second {
			b.Errorf("got status %d after %v, want 200 right after the pause", status, took)
		}
	})
}
