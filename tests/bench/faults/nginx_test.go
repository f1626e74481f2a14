package faults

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

// nginx balances the load with the configuration in deploy/nginx.
type nginx struct {
	tb      testing.TB
	addr    string
	dir     string
	process *harness.Process
}

func startNginx(tb testing.TB, nodes []harness.Config) *nginx {
	tb.Helper()
	n := &nginx{addr: testutil.Loopback(testutil.Ports(tb, 1)[0]), tb: tb, dir: tb.TempDir()}
	n.write(nodes)
	n.process = harness.StartServer(tb, exec.Command("nginx", "-p", n.dir, "-c", "nginx.conf", "-e", "stderr"))
	testutil.Eventually(tb, "nginx responds", func() bool {
		var ready harness.Ready
		return get("http://"+n.addr+"/ready", &ready)
	})
	return n
}

// setNodes changes the list of nodes without closing connections.
func (n *nginx) setNodes(nodes []harness.Config) {
	n.tb.Helper()
	n.write(nodes)
	n.process.Signal(syscall.SIGHUP)
}

// write adapts the configuration in deploy/nginx: the nodes are a list instead of a name in Docker's
// DNS. nginx never takes a node out of this list.
func (n *nginx) write(nodes []harness.Config) {
	n.tb.Helper()
	file, err := os.ReadFile("../../../deploy/nginx/default.conf")
	if err != nil {
		n.tb.Fatal(err)
	}
	dir, err := filepath.Abs("../../../deploy/nginx")
	if err != nil {
		n.tb.Fatal(err)
	}
	text := strings.ReplaceAll(string(file), "/etc/nginx/conf.d", dir)
	for _, change := range [][2]string{
		{"resolver 127.0.0.11 valid=1s ipv6=off;", ""},
		{"limit_conn clients 1024;", ""}, // all load comes from one address
		{"listen 80 default_server", "listen " + n.addr},
		{"listen 9901;", "listen " + testutil.Loopback(testutil.Ports(n.tb, 1)[0]) + ";"},
		{"listen 81 ", "listen " + testutil.Loopback(testutil.Ports(n.tb, 1)[0]) + " "},
		{"set $gateway gateway:8080;", "set $gateway gateway;"},
		{"set $grpc gateway:8080;", "set $grpc gateway;"},
	} {
		if strings.Count(text, change[0]) != 1 {
			n.tb.Fatalf("deploy/nginx/default.conf does not contain %q once", change[0])
		}
		text = strings.Replace(text, change[0], change[1], 1)
	}
	var servers strings.Builder
	for _, node := range nodes {
		fmt.Fprintf(&servers, "server %s max_fails=0; ", testutil.Loopback(node.Port))
	}
	text = `
worker_processes 1; daemon off; pid nginx.pid; error_log stderr warn; worker_rlimit_nofile 16384;
events { worker_connections 8192; }
http {
  client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
  upstream gateway { ` + servers.String() + "}\n" + text + "}\n"
	if err := os.WriteFile(filepath.Join(n.dir, "nginx.conf"), []byte(text), 0o600); err != nil {
		n.tb.Fatal(err)
	}
}
