package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

const largeCookies = 15 // of 4 KB each, the most that a browser stores in one

// startLargeLogin starts an upstream that sets large cookies, and returns its URL. The query "huge" gets the largest
// headers instead.
func startLargeLogin(t *testing.T) string {
	t.Helper()

	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "huge" {
			w.Header().Set("Location", "/"+strings.Repeat("x", 250<<10)) // a gateway accepts 256 KiB
			return
		}
		for i := range largeCookies {
			w.Header().Add("Set-Cookie", fmt.Sprintf("part%d=%s", i, strings.Repeat("x", 4000)))
		}
	})
	return upstream.URL
}

// checkLargeHeaders sends almost the default server.max_header_bytes of 16,384 through the proxy at addr to
// [startLargeLogin]. It checks that all cookies of the response arrive.
func checkLargeHeaders(t *testing.T, addr string) {
	t.Helper()

	resp := harness.Request(t, "GET", "http://"+addr+"/login", "", "Cookie", "a="+strings.Repeat("x", 15_800))

	cookies := len(resp.Header.Values("Set-Cookie"))
	if resp.Status != http.StatusOK || cookies != largeCookies {
		t.Errorf("got status %d and %d cookies, want 200 and %d", resp.Status, cookies, largeCookies)
	}
}
