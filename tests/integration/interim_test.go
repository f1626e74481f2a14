package integration

import (
	"io"
	"net/http"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// nginx before 1.29 does not understand 1xx responses. Pages of applications that send them must still load.
func TestPagesWithEarlyHintsLoadBehindNginx(t *testing.T) {
	t.Parallel()
	harness.Require(t, "1xx responses behind nginx", "nginx")

	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Link", "</style.css>; rel=preload; as=style")
		w.WriteHeader(http.StatusEarlyHints)
		_, _ = io.WriteString(w, "the page")
	})

	gateway := harness.Start(t, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0, trusted_proxies: [127.0.0.1]}
admin: {port: 0}
routes:
  - {path: "/*", upstream: "`+upstream.URL+`"}
`)

	addr := testutil.Loopback(testutil.Ports(t, 1)[0])
	startProxy(t, addr, nginxConfig(`
upstream gateway { server `+gateway.Addr+`; keepalive 4; }
server {
    listen `+addr+`;
    location / { proxy_pass http://gateway; proxy_http_version 1.1; proxy_set_header Connection ""; }
}
`), "nginx", nginxArgs()...)

	for range 2 { // the second request uses the same connection to the gateway
		resp := harness.Request(t, "GET", "http://"+addr+"/", "")
		if resp.Status != 200 || resp.Body != "the page" {
			t.Errorf("got status %d and %q, want 200 and the page", resp.Status, resp.Body)
		}
	}
}
