package gateway_test

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

func TestInterimResponsesPassMiddleware(t *testing.T) {
	t.Parallel()
	next := func(c fiber.Ctx) error { return c.Next() }
	n, upstream := start(t, gateway.Middleware{"next": next, "timeout": timeout.New(next, timeout.Config{Timeout: time.Minute})}, ", retry: {attempts: 1}")
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) })
	for _, http2 := range []bool{false, true} {
		c := client(t, http2)
		get := func(path string) (status, hints int) {
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(int, textproto.MIMEHeader) error {
				hints++
				return nil
			}})
			req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.URL(path), nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Sec-Fetch-Mode", "navigate")
			resp, err := c.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			return resp.StatusCode, hints
		}
		for _, path := range []string{"/next/a", "/timeout/a"} {
			if status, hints := get(path); status != 200 || hints != 1 {
				t.Errorf("%s, HTTP/2 %t: got status %d after %d 1xx responses, want 200 after 1", path, http2, status, hints)
			}
		}
	}
}
