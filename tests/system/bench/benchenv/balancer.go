package benchenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Balancer is an nginx in front of the nodes, with the configuration in deploy/nginx.
type Balancer struct {
	Addr string // host:port

	tb      testing.TB
	dir     string
	process *harness.Process
}

// StartBalancer starts a load balancer for the nodes that run. Only benchmarks that `go test` runs can call it, because
// it finds deploy/nginx relative to their folder.
func (c *Cluster) StartBalancer() {
	c.TB.Helper()
	b := &Balancer{
		Addr: testutil.Loopback(testutil.Ports(c.TB, 1)[0]),
		tb:   c.TB,
		dir:  c.TB.TempDir(),
	}
	b.write(c.Addrs())
	b.process = harness.StartServer(c.TB, exec.Command("nginx", "-p", b.dir, "-c", "nginx.conf", "-e", "stderr"))

	testutil.Eventually(c.TB, "nginx responds", func() bool {
		var ready harness.Ready
		return getJSON("http://"+b.Addr+"/ready", &ready)
	})
	c.Balancer = b
}

// SetNodes changes the addresses of the nodes without closing connections.
func (b *Balancer) SetNodes(nodes []string) {
	b.tb.Helper()
	b.write(nodes)
	b.process.Signal(syscall.SIGHUP)
}

// write adapts the configuration in deploy/nginx: the nodes are a list instead of a name in Docker's
// DNS. nginx never takes a node out of this list.
func (b *Balancer) write(nodes []string) {
	b.tb.Helper()
	file, err := os.ReadFile(harness.Path("deploy/nginx/default.conf"))
	if err != nil {
		b.tb.Fatal(err)
	}
	var servers strings.Builder
	for _, node := range nodes {
		fmt.Fprintf(&servers, "server %s max_fails=0; ", node)
	}
	// This file includes another one by its path in the container.
	headers := testutil.Must(os.ReadFile(harness.Path("deploy/nginx/request-headers.inc")))
	text := strings.ReplaceAll(string(file), "include /etc/nginx/conf.d/request-headers.inc;", string(headers))
	text = strings.ReplaceAll(text, "/etc/nginx/conf.d", harness.Path("deploy/nginx"))
	for _, change := range [][2]string{
		{"resolver 127.0.0.11 valid=1s ipv6=off;", ""},
		{"limit_conn clients 1024;", ""}, // all load comes from one address
		{"listen 80 default_server", "listen " + b.Addr},
		{"listen 81 ", "listen " + testutil.Loopback(testutil.Ports(b.tb, 1)[0]) + " "},
		{"server nodes:8080 resolve max_fails=0;", servers.String()},
		{"nodes:8080", "gateway"},
		// What start.sh writes without variables.
		{"include /run/settings.inc;", `geo $from_proxy {} map "" $https_port {}`},
		{"include /run/https.inc;", ""},
		// The benchmarks do not need these, and an older nginx does not know them.
		{"http2 on;", ""},
		{"proxy_pass_trailers on;", ""},
	} {
		if !strings.Contains(text, change[0]) {
			b.tb.Fatalf("deploy/nginx/default.conf does not contain %q", change[0])
		}
		text = strings.ReplaceAll(text, change[0], change[1])
	}
	text = `
worker_processes 1; daemon off; pid nginx.pid; error_log stderr warn; worker_rlimit_nofile 16384;
events { worker_connections 8192; }
http {
  client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
  upstream gateway { ` + servers.String() + "}\n" + text + "}\n"
	if err := os.WriteFile(filepath.Join(b.dir, "nginx.conf"), []byte(text), 0o600); err != nil {
		b.tb.Fatal(err)
	}
}
