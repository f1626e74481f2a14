package integration

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startNodeJS runs an HTTP/2 server of Node.js, and returns its address.
func startNodeJS(t *testing.T) string {
	t.Helper()
	harness.Require(t, "HTTP/2 upstreams of Node.js", "node")
	port := testutil.Ports(t, 1)[0]
	cmd := exec.CommandContext(t.Context(), "node", "testdata/http2_upstream.mjs", fmt.Sprint(port))
	harness.StartServer(t, cmd)
	addr := testutil.Loopback(port)
	harness.WaitForServer(t, addr)
	return addr
}

// startGoHTTP2 runs an HTTP/2 server of Go, and returns its address. Like the server of Node.js, it never reads a
// request for /unread, takes a second for /slow, and responds to all others at once.
func startGoHTTP2(t *testing.T) string {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/unread":
			<-r.Context().Done()
			return
		case "/slow":
			time.Sleep(time.Second) // even if the client has left
		}
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, "ok")
	})
	return upstream.Addr
}

// One client cannot make an HTTP/2 upstream unavailable to the others, whatever it sends. Clients share the gateway's
// connections to it, so the attacker tries to use up their flow-control window and their streams, or to get them
// closed.
func TestClientCannotBlockHTTP2Upstream(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T) string{"Go": startGoHTTP2, "Node.js": startNodeJS} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node := harness.Start(t, fmt.Sprintf(`
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, trusted_proxies: [127.0.0.0/8]}
admin: {port: 0}
routes:
  - path: "/*"
    upstream: h2c://%s
    auth_required: false
    timeout_ms: 5000
`, start(t)))

			ctx, stop := context.WithCancel(t.Context())
			var attack sync.WaitGroup
			defer attack.Wait()
			defer stop()

			// The attacker sends a large body that is never read, too many header fields, and requests that it cancels.
			// The 20 × 20 rounds are arbitrary.
			attack.Go(func() { attackWith(ctx, node, "/unread", strings.Repeat("x", 1<<20)) })
			for range 20 {
				attack.Go(func() {
					for range 20 {
						attackWith(ctx, node, "/", "", manyFields()...)
						givenUp, cancel := context.WithTimeout(ctx, 20*time.Millisecond) // /slow takes a second
						attackWith(givenUp, node, "/slow", "")
						cancel()
					}
				})
			}

			// Meanwhile, another client sends an arbitrary mix of GETs, POSTs and slow requests. All must succeed.
			for i := range 100 {
				method := "GET"
				path := "/"
				body := ""
				if i%2 == 0 {
					method = "POST"
					body = strings.Repeat("x", 1000*i)
				}
				if i%25 == 0 {
					path = "/slow"
				}

				resp := harness.Request(t, method, node.URL(path), body, "X-Forwarded-For", "192.0.2.2")
				if resp.Status != http.StatusOK {
					t.Log("first upstream errors:", node.Log.Line(`"status":502`), node.Log.Line(`"status":504`))
					t.Fatalf("%s %s, request %d: got %d %s, want 200", method, path, i, resp.Status, resp.Body)
				}
			}
		})
	}
}

// attackWith sends a GET request from the address of the attacker, with these header fields. It ignores the response.
func attackWith(ctx context.Context, node *harness.Node, path, body string, fields ...string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, node.URL(path), strings.NewReader(body))
	if err != nil {
		return
	}
	req.Header.Set("X-Forwarded-For", "192.0.2.1")
	for _, field := range fields {
		req.Header.Set(field, "x")
	}

	if resp, err := testutil.Client.Do(req); err == nil {
		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
	}
}

// manyFields returns the names of 140 header fields: more than the 128 that Node.js accepts, and fewer than the 200
// that the gateway does.
func manyFields() []string {
	var names []string
	for i := range 140 {
		names = append(names, fmt.Sprint("X-Field-", i))
	}
	return names
}
