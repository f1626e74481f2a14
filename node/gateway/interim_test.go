package gateway_test

import (
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3/middleware/timeout"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The upstream sends 103 Early Hints, and then a 200. A browser must get both, also if the middleware runs the rest of
// the request in another goroutine, as Fiber's timeout does.
func TestInterimResponsesPassMiddleware(t *testing.T) {
	t.Parallel()
	handlers := gateway.Middleware{"next": passOn, "timeout": timeout.New(passOn, timeout.Config{Timeout: time.Minute})}
	// The route could retry, but no try fails here.
	node, upstream := startRoutePerMiddleware(t, handlers, "retry: {attempts: 1}")
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) })

	// navigate requests a page as a browser does, and counts the 1xx responses before the final one.
	navigate := func(client *http.Client, path string) (status, interim int) {
		ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
			Got1xxResponse: func(int, textproto.MIMEHeader) error {
				interim++
				return nil
			},
		})
		req := testutil.Must(http.NewRequestWithContext(ctx, http.MethodGet, node.URL(path), nil))
		req.Header.Set("Sec-Fetch-Mode", "navigate") // without it, a client of HTTP/1.1 gets no 1xx

		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		return resp.StatusCode, interim
	}

	for _, protocol := range bothProtocols {
		client := newClient(t, protocol)
		for _, path := range []string{"/next/a", "/timeout/a"} {
			if status, interim := navigate(client, path); status != 200 || interim != 1 {
				t.Errorf("%s, %s: got status %d after %d 1xx responses, want 200 after 1",
					path, protocol, status, interim)
			}
		}
	}
}
