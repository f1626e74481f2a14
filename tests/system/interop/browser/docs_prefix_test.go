package browser

import (
	"cmp"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Swagger UI finds its documents and sends requests even if a proxy publishes the gateway below a path prefix.
func TestSwaggerUIBelowPrefix(t *testing.T) {
	t.Parallel()
	requireBrowser(t)
	const body = `
info: {title: Shop, version: "1"}
paths: {/items: {get: {responses: {200: {description: OK}}}}}`
	documents := map[string]string{"/v2": "swagger: '2.0'" + body, "/v3": "openapi: 3.1.0" + body}

	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, cmp.Or(documents[r.URL.Path], "received "+r.URL.Path))
	})

	node := harness.Start(t, harness.Config{Upstream: upstream.URL, Sections: `
routes:
  - name: shop
    path: /shop/*
    strip_prefix: /shop
    upstream: ${UPSTREAM}
    openapi: /v3
  - name: old
    path: /old/*
    strip_prefix: /old
    upstream: ${UPSTREAM}
    openapi: /v2
  - name: hosted
    path: /hosted/*
    strip_prefix: /hosted
    upstream: ${UPSTREAM}
    openapi: /v3
    hosts: [127.0.0.1]
  - path: /hello
    upstream: ${UPSTREAM}
`}.YAML())
	root := startNginxWithPrefix(t, node.Addr)

	// Each named route is an API, and the page begins with the first: shop has an OpenAPI 3 document, old one in
	// Swagger 2, and hosted is bound to a host. Their requests must keep the prefix of nginx to reach the upstream.
	p := openPage(t, root+"/docs")
	p.tryItOut("/shop/items", "received /items")
	for _, api := range []string{"old", "hosted"} {
		p.selectAPI(api)
		p.tryItOut("/"+api+"/items", "received /items")
	}

	// The gateway generates the document "Routes on all hosts" itself. It has the route /hello.
	p.run("open the page with a trailing slash", chromedp.Navigate(root+"/docs/?api=Routes+on+all+hosts"))
	p.tryItOut("/hello", "received /hello")
	p.expectNoProblems()
}

// startNginxWithPrefix publishes a gateway below /api, without telling it the prefix, and returns that URL.
func startNginxWithPrefix(t *testing.T, gateway string) string {
	t.Helper()
	if _, err := exec.LookPath("nginx"); err != nil {
		harness.NotRun(t, "Swagger UI below a prefix", "no nginx")
	}

	addr := testutil.Loopback(testutil.Ports(t, 1)[0])
	config := `
daemon off;
master_process off;
pid pid;
events {}
http {
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi;
  scgi_temp_path scgi;
  server {
    listen ` + addr + `;
    location /api/ { proxy_pass http://` + gateway + `/; }
  }
}`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}

	harness.StartServer(t, exec.Command("nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr"))
	harness.WaitForServer(t, addr)
	return "http://" + addr + "/api"
}
