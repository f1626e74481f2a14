package limits

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The usage is reported at the end of a response. A client that disconnects earlier, or never reads, is still charged.
func TestDisconnectingDoesNotAvoidTheCost(t *testing.T) {
	t.Parallel()
	const team = "red"
	f := func(path, limit, client string, writeTimeoutMS int, call func(t *testing.T, n *harness.Node)) {
		t.Helper()
		t.Run(testutil.CaseName(path, limit, client), func(t *testing.T) {
			t.Helper()
			t.Parallel()
			n, upstream := nodetest.Start(t, `routes:
  - {path: "/1", upstream: "${UPSTREAM}", rate_limit: [{name: one, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "json:usage.total_tokens"}]}
  - {path: "/2", upstream: "${HTTP2_UPSTREAM}", rate_limit: [{name: two, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "json:usage.total_tokens"}]}
`, fmt.Sprint("write_timeout_ms: ", writeTimeoutMS))
			left := make(chan struct{})
			upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "text/event-stream")
				nodetest.SendEvent(w, "data: {}\n\n")
				select {
				case <-left:
				case <-t.Context().Done():
				}
				for range 100 {
					nodetest.SendEvent(w, "data: "+strings.Repeat(" ", 100_000)+"{}\n\n") // more than the buffers of a connection
				}
				nodetest.SendEvent(w, "data: {\"usage\": {\"total_tokens\": 42}}\n\n")
			})
			call(t, n)
			close(left)
			testutil.Eventually(t, fmt.Sprintf("%s costs 42 for a client that %s", path, client), func() bool { return nodetest.LimitOf(n, t, limit, team).Used == 42 })
		})
	}
	for path, limit := range map[string]string{"/1": "one", "/2": "two"} {
		f(path, limit, "disconnects", 60_000, func(t *testing.T, n *harness.Node) {
			conn, r := nodetest.Dial(t, n, "GET "+path+" HTTP/1.1\r\nHost: a\r\nX-Team: "+team+"\r\n\r\n")
			if _, err := r.ReadString('{'); err != nil {
				t.Fatal(err)
			}
			_ = conn.Close()
		})
		f(path, limit, "never reads", 200, func(t *testing.T, n *harness.Node) {
			conn, _ := nodetest.Dial(t, n, "")
			_ = conn.(*net.TCPConn).SetReadBuffer(4096)
			fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\nX-Team: %s\r\n\r\n", path, team)
		})
		f(path, limit, "resets a stream of HTTP/2", 60_000, func(t *testing.T, n *harness.Node) {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, n.URL(path), strings.NewReader(strings.Repeat("a", 50_000)))
			req.Header.Set("X-Team", team)
			resp, err := nodetest.HTTP2Client(t, nil).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(resp.Body, make([]byte, 5)); err != nil {
				t.Error(err)
			}
			_ = resp.Body.Close()
		})
	}
}

// The usage is reported at the end of a response. A client that requests a range without it, or an unsatisfiable range,
// is still charged.
func TestRangesDoNotAvoidTheCost(t *testing.T) {
	t.Parallel()
	n, upstream := nodetest.Start(t, `routes:
  - {path: "/a", upstream: "${UPSTREAM}", rate_limit: [{name: tokens, quota: 1000, per: month, key_by: "header:X-Team", cost: 10, cost_from: "json:usage.total_tokens"}]}
`)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(`{"text": "hello", "usage": {"total_tokens": 42}}`))
	})
	for team, part := range map[string]string{"begin": "bytes=0-16", "nothing": "bytes=1000-"} {
		t.Run(team, func(t *testing.T) {
			n.For(t).Get("/a", "X-Team", team, "Range", part)
			testutil.Eventually(t, part+" costs 42", func() bool { return nodetest.LimitOf(n, t, "tokens", team).Used == 42 })
		})
	}
}
