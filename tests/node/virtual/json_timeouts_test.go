package virtual

import (
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
)

// At 1 KiB/s, a burst of 2 MiB would pay for holding its buffer for half an hour, before any limit by user applies.
func TestBurstEarnsLittleTimeWhileItIsBufferedForJSON(t *testing.T) {
	t.Parallel()
	const (
		burst = 2 << 20
		pause = 3 * time.Second
	)
	tests := []struct {
		name    string
		trickle int // bytes after each pause
		lasts   time.Duration

		wantStatus   int
		wantReceived int64
	}{
		{name: "a trickle", trickle: 1, lasts: time.Minute, wantStatus: 408},
		{name: "a short trickle", trickle: 1, lasts: 24 * time.Second, wantStatus: 200, wantReceived: 1},
		{name: "the minimum rate", trickle: 3 * 1024, lasts: 10 * time.Minute, wantStatus: 200, wantReceived: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			inBubble(t, discardBody, func(b *bubble) {
				// The time for the upload does not count towards timeout_ms.
				node := b.start(`
routes: [{path: /x, upstream: "${UPSTREAM}", timeout_ms: 5000, require: {json: {model: small}}}]`)
				body := promptFor("small", burst+test.trickle*int(test.lasts/pause))

				head := fmt.Sprintf("Content-Type: application/json\r\nContent-Length: %d\r\n\r\n", len(body))
				conn, r := node.dial(postStart + head + body[:burst])
				defer conn.Close()
				go func() {
					for rest := body[burst:]; rest != ""; rest = rest[test.trickle:] {
						time.Sleep(pause)
						if _, err := io.WriteString(conn, rest[:test.trickle]); err != nil {
							return
						}
					}
				}()

				node.expectResponse(r, test.wantStatus)
				b.expectReceived(test.wantReceived)
			})
		})
	}
}

// Middleware starts the clock of timeout_ms before the body is read.
func TestSlowJSONBodyDoesNotUseUpTheTimeoutBehindAMiddleware(t *testing.T) {
	t.Parallel()
	inBubble(t, takeASecond, func(b *bubble) {
		b.middleware = middleware.Handlers{"pass": passOn}
		node := b.start(`
routes:
  - {path: /x, upstream: "${UPSTREAM}", timeout_ms: 2000, middleware: [pass], require: {json: {model: small}}}
`)
		body := promptFor("small", 20_000)

		head := "Content-Type: application/json\r\nContent-Length: 20000\r\n\r\n"
		conn, r := node.dial(postStart + head + body[:15_000])
		defer conn.Close()
		time.Sleep(3 * time.Second) // longer than timeout_ms
		go func() { _, _ = io.WriteString(conn, body[15_000:]) }()

		node.expectResponse(r, 200)
	})
}
