package machines

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var unitFile = harness.Path("deploy/systemd/gateway.service")

// systemd accepts the unit without a warning, and rates its hardening.
func TestUnitIsValidAndHardened(t *testing.T) {
	t.Parallel()
	require(t, "the systemd unit", "systemd-analyze")

	path := filepath.Join(t.TempDir(), "gateway.service")
	write(t, path, replace(t, read(t, unitFile), "/usr/local/bin/gateway", "/bin/true")) // the program must exist

	// An unknown key is only a warning. Warnings about other units of this machine do not count.
	out, err := exec.Command("systemd-analyze", "verify", path).CombinedOutput()
	if err != nil || strings.Contains(string(out), "gateway.service") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}

	// The exposure goes from 0 (locked down) to 10, and must be at most 2.0. The threshold is in tenths.
	out, err = exec.Command("systemd-analyze", "security", "--offline=true", "--threshold=20", path).CombinedOutput()
	if err != nil {
		t.Errorf("systemd-analyze security: %v\n%s", err, out)
	}
}

// Otherwise systemd would kill a gateway that is still finishing its requests.
func TestUnitWaitsLongerThanTheDrain(t *testing.T) {
	t.Parallel()
	drainMS := config.Default().Server.DrainTimeoutMS

	_, rest, _ := strings.Cut(read(t, unitFile), "\nTimeoutStopSec=")
	value, _, _ := strings.Cut(rest, "\n")
	seconds, err := strconv.Atoi(value)

	if err != nil || seconds*1000 <= drainMS {
		t.Errorf("TimeoutStopSec is %q, want more than the %d ms of server.drain_timeout_ms", value, drainMS)
	}
}

// service is a copy of the unit with another name, user and directory, so that it does not touch an installed gateway.
type service struct {
	t         *testing.T
	name, dir string
}

// The gateway can do all its work under the restrictions of the unit.
func TestUnitRuns(t *testing.T) {
	t.Parallel()
	require(t, "the systemd unit")
	if _, err := os.Stat("/run/systemd/system"); err != nil || (os.Geteuid() != 0 && os.Getenv("CI") != "true") {
		t.Skip("it needs a running systemd and root rights; TestUnitIsValidAndHardened checks the unit without them")
	}

	node := harness.Config{
		Port:      freePrivilegedPort(t),
		AdminPort: testutil.Ports(t, 1)[0],
		Token:     "a-token-for-the-admin-port",
		Secret:    "${JWT_SECRET}",
		Bind:      "0.0.0.0:0", // gossip must work under the restrictions too
		Sections: `
routes:
  - path: "/version"
    respond: {status: 200, body: "first"}
`,
	}
	addr := testutil.Loopback(node.Port)
	getVersion := func() string { return harness.Request(t, "GET", "http://"+addr+"/version", "").Body }
	service := installService(t, node.YAML())

	// It starts with a secret from its environment file, and listens on a privileged port.
	service.runAsRoot("systemctl start $NAME")
	harness.WaitForServer(t, addr)
	if got := getVersion(); got != "first" {
		t.Errorf("got %q, want first", got)
	}

	// A reload applies a valid file and fails for an invalid one. Neither restarts the process.
	pid := service.property("MainPID")
	changed := replace(t, node.YAML(), `body: "first"`, `body: "reloaded"`)
	service.runAsRoot(`printf %s "$1" >$DIR/gateway/config.yaml && systemctl reload $NAME`, changed)
	testutil.Eventually(t, "the gateway has reloaded its file", func() bool { return getVersion() == "reloaded" })

	service.runAsRoot("echo unknown: key >>$DIR/gateway/config.yaml && ! systemctl reload $NAME")
	if now := service.property("MainPID"); now != pid {
		t.Errorf("the process was %s and is %s, want the same", pid, now)
	}

	// The restrictions are in force. Root has the user ID 0, CAP_NET_BIND_SERVICE is bit 10, or 0x400, and seccomp's
	// mode 2 is a filter.
	status := service.runAsRoot("cat /proc/$1/status", pid)
	if !regexp.MustCompile(`(?s)Uid:\s+[1-9].*CapEff:\s+0+400\n.*Seccomp:\s+2`).MatchString(status) {
		t.Errorf("want a user other than root, only CAP_NET_BIND_SERVICE, and a seccomp filter, got\n%s", status)
	}

	// It stops cleanly, so systemd need not kill it.
	service.runAsRoot("systemctl stop $NAME")
	if got := service.property("Result"); got != "success" {
		t.Errorf("the service ends with %s, want success", got)
	}
}

// installService installs a copy of the unit with this configuration file until the test ends. It does not start it.
func installService(t *testing.T, config string) *service {
	t.Helper()
	name := fmt.Sprintf("gatewaytest%d", os.Getpid())
	s := &service{t: t, name: name, dir: "/var/lib/" + name} // the service does not see /tmp
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.runAsRoot("journalctl --no-pager -n 40 -u $NAME || true"))
		}
		s.runAsRoot("systemctl stop $NAME; rm -rf $DIR /run/systemd/system/$NAME.service; systemctl daemon-reload")
	})

	gateway := harness.Command([]string{"JWT_SECRET=" + harness.Secret})
	unit := replace(t, read(t, unitFile),
		"User=gateway", "User=nobody",
		"RemoveIPC=true", "", // it would affect other programs of the user nobody
		"/usr/local/bin/gateway", s.dir+"/program",
		"/etc/gateway", s.dir+"/gateway")

	s.runAsRoot(`install -d -m 755 $DIR && install -d -o nobody -m 750 $DIR/gateway &&
		install -m 755 "$1" $DIR/program &&
		printf %s "$2" | install -o nobody -m 640 /dev/stdin $DIR/gateway/config.yaml &&
		printf %s "$3" | install -m 600 /dev/stdin $DIR/gateway.env &&
		printf %s "$4" >/run/systemd/system/$NAME.service && systemctl daemon-reload`,
		gateway.Path, config, strings.Join(gateway.Env, "\n"), unit)
	return s
}

// runAsRoot runs a script that must succeed, and returns its output. In the script, $NAME is the name of the service,
// $DIR its directory, and args are $1 and so on.
func (s *service) runAsRoot(script string, args ...string) string {
	s.t.Helper()
	command := append([]string{"env", "NAME=" + s.name, "DIR=" + s.dir, "sh", "-c", script, "sh"}, args...)
	if os.Geteuid() != 0 {
		command = append([]string{"sudo", "-n"}, command...)
	}
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// property returns what `systemctl show` prints for a property of the service.
func (s *service) property(name string) string {
	s.t.Helper()
	return s.runAsRoot("systemctl show --value -p $1 $NAME", name)
}

// freePrivilegedPort returns 443, or the next port on which nothing listens.
func freePrivilegedPort(t *testing.T) int {
	t.Helper()
	for port := 443; port < 1024; port++ {
		conn, err := net.Dial("tcp", testutil.Loopback(port))
		if err != nil {
			return port
		}
		_ = conn.Close()
	}
	t.Fatal("all ports from 443 to 1023 are in use")
	return 0
}
