package benchenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Balancer is an nginx in front of the nodes, with deploy/nginx/nginx.conf. It passes on TCP connections.
type Balancer struct {
	Addr string // host:port

	tb      testing.TB
	dir     string
	process *harness.Process
}

// StartBalancer starts a load balancer for the nodes that run. They need server.proxy_protocol, and 127.0.0.1 in
// server.trusted_proxies.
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

// write adapts nginx.conf: the nodes are a list instead of a name in Docker's DNS. Only the data port is used.
func (b *Balancer) write(nodes []string) {
	b.tb.Helper()
	text := string(testutil.Must(os.ReadFile(harness.Path("deploy/nginx/nginx.conf"))))

	// Each server with the name becomes one server for each node, with the same parameters.
	var servers strings.Builder
	for _, node := range nodes {
		fmt.Fprintf(&servers, "server %s${1}; ", node)
	}
	text = regexp.MustCompile(`server nodes:\d+ resolve(.*);`).ReplaceAllString(text, servers.String())

	unused := testutil.Addresses(testutil.Ports(b.tb, 2))
	for _, change := range [][2]string{
		{"listen 8080", "listen " + b.Addr},
		{"listen 8081", "listen " + unused[0]},
		{"listen 9901", "listen " + unused[1]},
		{"pid /run/nginx.pid;", "pid nginx.pid;"},
		{"include /run/proxies;", "127.0.0.1 1;"}, // the load stands for many clients, but has one address

		// Many machines allow fewer file descriptors than a container gets.
		{"worker_rlimit_nofile 65536;", "worker_rlimit_nofile 16384;"},
		{"worker_connections 58000;", "worker_connections 16384;"},
	} {
		if !strings.Contains(text, change[0]) {
			b.tb.Fatalf("deploy/nginx/nginx.conf does not contain %q", change[0])
		}
		text = strings.ReplaceAll(text, change[0], change[1])
	}

	text = loadStreamModule() + text
	if err := os.WriteFile(filepath.Join(b.dir, "nginx.conf"), []byte(text), 0o600); err != nil {
		b.tb.Fatal(err)
	}
}

// loadStreamModule returns the directive that loads the stream module, or "" if nginx has it built in. Debian has it in
// the package libnginx-mod-stream.
func loadStreamModule() string {
	options := testutil.Must(exec.Command("nginx", "-V").CombinedOutput())
	match := regexp.MustCompile(`--modules-path=(\S+).* --with-stream=dynamic`).FindSubmatch(options)
	if match == nil {
		return ""
	}
	return fmt.Sprintf("load_module %s/ngx_stream_module.so;\n", match[1])
}
