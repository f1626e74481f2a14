package gateway_test

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/timeout"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/node/gateway"
)

// A middleware that has timed out keeps running in the background. After the response, no 1xx response may follow.
func TestInterimResponsesPassMiddleware(t *testing.T) {
	t.Parallel()
	next := func(c fiber.Ctx) error { return c.Next() }
	n, upstream := start(t, gateway.Middleware{
		"next": next, "timeout": timeout.New(next, timeout.Config{Timeout: 100 * time.Millisecond}),
		"long-timeout": timeout.New(next, timeout.Config{Timeout: time.Minute}),
	}, ", retry: {attempts: 1}")
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		for r.URL.Path == "/timeout/slow" && r.Context().Err() == nil {
			w.WriteHeader(http.StatusProcessing)
			time.Sleep(time.Millisecond) // below the maximum of 1xx responses
		}
	})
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
		expectOneHint := func(path string) {
			t.Helper()
			if status, hints := get(path); status != 200 || hints != 1 {
				t.Errorf("%s, HTTP/2 %t: got status %d after %d 1xx responses, want 200 after 1", path, http2, status, hints)
			}
		}
		expectOneHint("/next/a")
		expectOneHint("/long-timeout/a")
		// On a busy machine, the timeout can expire before the upstream has sent anything.
		testutil.Eventually(t, "1xx responses arrive before the timeout", func() bool {
			status, hints := get("/timeout/slow")
			if status != 504 {
				t.Fatalf("HTTP/2 %t: got status %d, want 504", http2, status)
			}
			return hints > 0
		})
		expectOneHint("/next/a")
	}
}
