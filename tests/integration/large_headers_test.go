package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const largeCookies = 15 // of 4 KB each, the most that a browser stores in one

func TestComposeNginxPassesLargeHeaders(t *testing.T) {
	t.Parallel()

	route := fmt.Sprintf(`path: "/login", upstream: %q`, startLargeLogin(t))
	n := harness.Start(t, harness.Config{Routes: []string{route}}.YAML())

	checkLargeHeaders(t, startComposeNginx(t, "server "+n.Addr+";")[0])
}

// startLargeLogin starts an upstream that sets large cookies, and returns its URL.
func startLargeLogin(t *testing.T) string {
	t.Helper()

	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		for i := range largeCookies {
			w.Header().Add("Set-Cookie", fmt.Sprintf("part%d=%s", i, strings.Repeat("x", 4000)))
		}
	})
	return upstream.URL
}

// checkLargeHeaders sends almost server.max_header_bytes through the proxy at addr to [startLargeLogin].
func checkLargeHeaders(t *testing.T, addr string) {
	t.Helper()

	resp := harness.Request(t, "GET", "http://"+addr+"/login", "", "Cookie", "a="+strings.Repeat("x", 15_800))

	cookies := len(resp.Header.Values("Set-Cookie"))
	if resp.Status != http.StatusOK || cookies != largeCookies {
		t.Errorf("got status %d and %d cookies, want 200 and %d", resp.Status, cookies, largeCookies)
	}
}
