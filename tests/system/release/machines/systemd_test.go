package machines

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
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

// Two units with one directory would take it from each other, if they have different users.
func TestEachCopyOfTheUnitHasItsOwnStateDirectory(t *testing.T) {
	t.Parallel()
	const want = "\nStateDirectory=%N\n" // the name of the unit, so gateway.service has /var/lib/gateway

	if !strings.Contains(read(t, unitFile), want) {
		t.Errorf("the unit lacks the line %q", want)
	}
}

// TestRebootOfTheMasterLosesNoUsage tries Debian's Redis. Other distributions and Valkey have other unit names.
func TestUnitStopsBeforeRedisUnderItsUsualNames(t *testing.T) {
	t.Parallel()
	var after []string
	for line := range strings.Lines(read(t, unitFile)) {
		if units, found := strings.CutPrefix(line, "After="); found {
			after = append(after, strings.Fields(units)...)
		}
	}

	names := []string{"redis", "redis-server", "redis-sentinel", "valkey", "valkey-server", "valkey-sentinel"}
	for _, name := range names {
		if !slices.Contains(after, name+".service") {
			t.Errorf("After= has %q, want %s.service too", after, name)
		}
	}
}

// The gateway can do all its work under the restrictions of the unit.
func TestUnitRuns(t *testing.T) {
	harness.RequireRelease(t)
	runIsolated(t, "the systemd unit", testUnitRuns)
}

func testUnitRuns(t *testing.T) {
	m := bootPlainMachine(t, "10.0.0.11")
	newSetup(t, nil).copyTo(m)
	write(t, m.path("/root/config.yaml"), `
server: {host: 0.0.0.0, port: 443}
jwt: {secret: "${JWT_SECRET}"}
cluster: {bind: "0.0.0.0:7946", secret_key: "${CLUSTER_SECRET_KEY}"}  # gossip must work under the restrictions too
routes:
  - path: "/version"
    respond: {status: 200, body: "first"}
`)
	m.run(`
		useradd --system gateway
		install -m 755 gateway /usr/local/bin/gateway
		install -D -m 644 config.yaml /etc/gateway/config.yaml
		install -m 644 deploy/systemd/gateway.service /etc/systemd/system/gateway.service
		echo "JWT_SECRET=$(openssl rand -hex 32)" >/etc/gateway.env
		echo "CLUSTER_SECRET_KEY=$(openssl rand -hex 32)" >>/etc/gateway.env
		chmod 600 /etc/gateway.env`)
	getVersion := func() string { return harness.Request(t, "GET", "http://"+m.addr("443")+"/version", "").Body }
	property := func(name string) string { return m.run("systemctl show gateway --value --property " + name) }

	// It starts with the secrets from its environment file, and listens on a privileged port.
	m.run("systemctl start gateway")
	if got := getVersion(); got != "first" {
		t.Errorf("got %q, want first", got)
	}

	// A reload applies a valid file and fails for an invalid one. Neither restarts the process.
	pid := property("MainPID")
	m.run("sed -i s/first/reloaded/ /etc/gateway/config.yaml; systemctl reload gateway")
	if got := getVersion(); got != "reloaded" {
		t.Errorf("got %q, want reloaded", got)
	}

	m.run("echo unknown: key >>/etc/gateway/config.yaml; ! systemctl reload gateway")
	if now := property("MainPID"); now != pid {
		t.Errorf("the process was %s and is %s, want the same", pid, now)
	}

	// The restrictions are in force. Root has the user ID 0, CAP_NET_BIND_SERVICE is bit 10, or 0x400, and seccomp's
	// mode 2 is a filter.
	status := m.run("cat /proc/" + pid + "/status")
	if !regexp.MustCompile(`(?s)Uid:\s+[1-9].*CapEff:\s+0+400\n.*Seccomp:\s+2`).MatchString(status) {
		t.Errorf("want a user other than root, only CAP_NET_BIND_SERVICE, and a seccomp filter, got\n%s", status)
	}

	// It keeps its state without a setting, although the rest of the file system is read-only.
	m.run("test -s /var/lib/gateway/*/node-1.db")

	// It stops cleanly, so systemd need not kill it.
	m.run("systemctl stop gateway")
	if got := property("Result"); got != "success" {
		t.Errorf("the service ends with %s, want success", got)
	}
}
