package integration

import (
	"net"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startComposeNginx runs deploy/nginx/default.conf with these server directives for the gateways. It returns the
// addresses for HTTP, gRPC and the admin port. changes are pairs of old and new text.
func startComposeNginx(t *testing.T, servers string, changes ...string) []string {
	t.Helper()
	harness.Require(t, "nginx of Docker Compose", "nginx")
	file, err := os.ReadFile("../../deploy/nginx/default.conf")
	if err != nil {
		t.Fatal(err)
	}

	// The setting says how long a request waits. A clock would also measure how busy the machine is.
	got := strings.Count(string(file), "_connect_timeout 100ms;")
	want := strings.Count(string(file), "_pass ")
	if got != want {
		t.Errorf("%d of %d locations have a connect timeout of 100ms", got, want)
	}

	addrs := testutil.Addresses(testutil.Ports(t, 3))
	config := strings.NewReplacer(
		"listen 80 ", "listen "+addrs[0]+" ",
		"listen 81 http2 ", "listen "+addrs[1]+" ",
		"listen 9901;", "listen "+addrs[2]+";",
		" gateway:8080;", " gateway;",
		" gateway:9901;", " gateway;",
	).Replace(string(file))
	config = strings.NewReplacer(changes...).Replace(config)
	startProxy(t, addrs[2], nginxConfig(config+"upstream gateway { "+servers+" }\n"), "nginx", nginxArgs()...)
	return addrs
}

// A test in internal/header compares the names in the include file with the gateway's table.
func TestNginxRemovesForgedHeaders(t *testing.T) {
	t.Parallel()
	addrs := startComposeNginx(t, "server "+harness.StartUpstream(t).Addr+";")
	file, err := os.ReadFile("../../deploy/nginx/remove-headers.inc")
	if err != nil {
		t.Fatal(err)
	}

	headers := []string{"X-Kept", "harmless", "X-Forwarded-Host", "forged", "X-Forwarded-Proto", "forged"}
	for _, match := range regexp.MustCompile(`(?m)^proxy_set_header (\S+)`).FindAllStringSubmatch(string(file), -1) {
		headers = append(headers, match[1], "forged")
	}

	for i, port := range []string{"HTTP", "gRPC"} {
		t.Run(port, func(t *testing.T) {
			body := harness.Request(t, "GET", "http://"+addrs[i]+"/a", "", headers...).Body
			if !strings.Contains(body, "harmless") || strings.Contains(body, "forged") {
				t.Errorf("the gateway receives %s", body)
			}
		})
	}
}

// The address of a removed container does not respond. The nginx of Docker Compose must soon try another gateway.
func TestNginxSkipsRemovedGatewayQuickly(t *testing.T) {
	t.Parallel()
	testutil.RequireLinux(t, "ports that drop connection attempts")
	removed := silentAddress(t)
	running := harness.StartUpstream(t).Addr
	// Every request tries the removed gateway first.
	addrs := startComposeNginx(t, "server "+removed+" max_fails=0; server "+running+" max_fails=0 backup;")

	for i, port := range []string{"HTTP", "gRPC", "the admin port"} {
		t.Run(port, func(t *testing.T) {
			if got := harness.Request(t, "GET", "http://"+addrs[i]+"/a", "").Status; got != 200 {
				t.Errorf("got status %d, want 200 from the next gateway", got)
			}
		})
	}
}

// silentAddress returns an address at which attempts to connect get no response, because its listen queue is full.
func silentAddress(t *testing.T) string {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })

	raw, err := listener.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	controlErr := raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
	if controlErr != nil || err != nil {
		t.Fatal(controlErr, err)
	}

	conn, err := net.Dial("tcp", listener.Addr().String()) // the queue holds one
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return listener.Addr().String()
}
