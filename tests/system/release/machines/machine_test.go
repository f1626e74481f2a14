package machines

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The addresses of the test itself in the network of the machines.
const (
	clientIP   = "10.0.0.99" // its requests come from here; not a trusted proxy
	upstreamIP = "10.0.0.30" // its servers listen here
)

// imageVariable has the directory of the machines' image. It is set only in the process that [runIsolated] starts.
const imageVariable = "ISOLATED_MACHINE_IMAGE"

// runIsolated runs body in a new process, which can boot machines and is isolated from this one: see
// testdata/isolate.sh. It must be the last step of a top-level test. part is as for [harness.NotRun].
func runIsolated(t *testing.T, part string, body func(t *testing.T)) {
	t.Helper()
	if os.Getenv(imageVariable) != "" {
		runScript(t, `
			ip link set lo up
			ip link add switch address 02:00:00:00:00:01 up type bridge
			ip address add $1/24 dev switch
			ip address add $2/24 dev switch`, clientIP, upstreamIP)
		body(t)
		return
	}

	require(t, part, "systemd-nspawn", "mmdebstrap", "unshare", "nsenter", "ip")
	if os.Geteuid() != 0 && os.Getenv("CI") != "true" {
		harness.NotRun(t, part, "systemd-nspawn needs root")
	}

	args := []string{
		"env",
		imageVariable + "=" + lastLine(runScript(t, `"$1"`, harness.Path(".ci/machine"))),
		"RELEASE_BINARY=" + os.Getenv("RELEASE_BINARY"),
		"testdata/isolate.sh", os.Args[0], "-test.v", "-test.timeout=10m", "-test.run=^" + t.Name() + "$",
	}
	if os.Geteuid() != 0 {
		args = append([]string{"sudo", "-n"}, args...)
	}

	out, err := exec.Command(args[0], args[1:]...).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("the test has not passed in its namespaces: %v", err)
	}
	t.Logf("%s", out)
}

// runScript runs commands outside the machines, and returns what they print. They must succeed. args are $1 and so on.
func runScript(t *testing.T, script string, args ...string) string {
	t.Helper()
	out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s with %q: %v\n%s", script, args, err, out)
	}
	return string(out)
}

// machine is a Linux system with systemd in a container.
type machine struct {
	t       *testing.T
	name    string   // of the host, its network namespace and its port on the switch
	address string   // IP address
	root    string   // directory with its files
	masked  []string // services of the image that this machine does not have

	nspawn  *harness.Process
	initPID string // of its systemd, as the test sees it
}

// bootMachine creates a machine that runs until the test ends. masked are services that it must not start.
func bootMachine(t *testing.T, address string, masked ...string) *machine {
	t.Helper()
	name := "host" + strings.TrimPrefix(address, "10.0.0.")
	m := &machine{
		t:       t,
		name:    name,
		address: address,
		root:    filepath.Join("/run/disks", name, "root"),
		masked:  masked,
	}

	// The disk is the image and, in memory, this machine's changes.
	runScript(t, `
		mkdir -p "$1"
		cd "$1/.."
		mkdir changes work
		mount -t overlay -o "lowerdir=$2,upperdir=$PWD/changes,workdir=$PWD/work" overlay root`,
		m.root, os.Getenv(imageVariable))
	write(t, m.path("/etc/hostname"), name)

	runScript(t, `
		ip netns add $1
		ip link add $1 master switch up type veth peer name eth0 netns $1
		ip -n $1 address add $2/24 dev eth0
		ip -n $1 link set lo up
		ip -n $1 link set eth0 up`, name, address)

	t.Cleanup(func() {
		if t.Failed() {
			journal := runScript(t, `journalctl --root="$1" --merge | grep -v request_id | tail -n 60`, m.root)
			t.Logf("the journal of %s:\n%s", address, journal)
		}
	})
	m.boot()
	return m
}

// bootPlainMachine creates a machine that runs none of the image's servers.
func bootPlainMachine(t *testing.T, address string) *machine {
	t.Helper()
	return bootMachine(t, address, "haproxy", "redis-server", "redis-sentinel", "prometheus", "prometheus-alertmanager")
}

// boot switches the machine on, and waits until systemd has started its services.
func (m *machine) boot() {
	m.t.Helper()
	cgroup, err := os.MkdirTemp(os.Getenv("CGROUP"), m.name+"-")
	if err != nil {
		m.t.Fatal(err)
	}

	// The host's systemd would give systemd-nspawn a cgroup and register the machine, but it is out of reach.
	cmd := exec.Command("sh", "-ec", `echo $$ >"$0/cgroup.procs"; exec systemd-nspawn "$@"`, cgroup,
		"--keep-unit", "--register=no", "--link-journal=no", "--resolv-conf=off", "--console=passive",
		"--machine="+m.name, "--directory="+m.root, "--network-namespace-path=/run/netns/"+m.name, "--boot")
	for _, service := range m.masked {
		cmd.Args = append(cmd.Args, "systemd.mask="+service+".service")
	}
	var output testutil.Buffer
	cmd.Stdout = &output
	cmd.Stderr = &output
	m.nspawn = harness.Spawn(m.t, cmd)

	testutil.Eventually(m.t, "systemd runs on "+m.address, func() bool {
		if m.nspawn.HasExited() {
			m.t.Fatalf("systemd-nspawn has exited:\n%s", output.String())
		}
		processes, _ := os.ReadFile(filepath.Join(cgroup, "payload/init.scope/cgroup.procs"))
		m.initPID, _, _ = strings.Cut(string(processes), "\n")
		return m.initPID != "" && m.exec("test", "-S", "/run/systemd/private").Run() == nil
	})

	// The exit code also reports failed units. The tests check the services that matter to them.
	_ = m.exec("systemctl", "is-system-running", "--wait").Run()
}

// shutDown stops the machine as the first half of a reboot does.
func (m *machine) shutDown() {
	m.t.Helper()
	_ = m.exec("systemctl", "reboot").Run() // the shutdown may kill the command

	const rebootRequested = 133 // see systemd-nspawn(1)
	if code := m.nspawn.ExitCode(); code != rebootRequested {
		m.t.Fatalf("systemd-nspawn of %s exits with %d, want %d", m.address, code, rebootRequested)
	}
}

// cutPower kills all processes of the machine at once. Unlike a real power cut, it keeps what they have not synced.
func (m *machine) cutPower() {
	m.t.Helper()
	runScript(m.t, "kill -KILL $1", m.initPID)
	m.nspawn.ExitCode()
}

// disconnect drops all packets from and to the machine, until [machine.connect].
func (m *machine) disconnect() { runScript(m.t, "ip link set $1 nomaster", m.name) }

func (m *machine) connect() { runScript(m.t, "ip link set $1 master switch", m.name) }

// path returns where the test finds a file of the machine.
func (m *machine) path(name string) string { return filepath.Join(m.root, name) }

// addr returns the address of a port of the machine.
func (m *machine) addr(port string) string { return m.address + ":" + port }

// exec returns a command that runs on the machine, as root.
func (m *machine) exec(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--all", "--target", m.initPID}, args...)...)
	cmd.Env = []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"}
	return cmd
}

// try runs commands in /root, and returns what they print. It stops at the first one that fails. As in the shell of the
// guide, ADDRESS and the variables of secrets.env are set.
func (m *machine) try(script string) (string, error) {
	prelude := "cd; export ADDRESS=" + m.address + "; [ ! -e secrets.env ] || . ./secrets.env\n"
	out, err := m.exec("sh", "-ec", prelude+script).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s\nhas failed on %s: %w\n%s", script, m.address, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

// run is like [machine.try], but ends the test if a command fails.
func (m *machine) run(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}
