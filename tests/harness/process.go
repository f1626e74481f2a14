package harness

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/cli"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// runAsGateway is the variable that makes a test binary run as the gateway.
const runAsGateway = "HARNESS_RUN_AS_GATEWAY"

// Main is the TestMain of packages that start gateways as processes. Such a process is the test
// binary itself, which runs the command line of the gateway instead of tests. So nothing needs to be
// built, and the race detector and the coverage profile see these processes too.
func Main(m interface{ Run() int }) {
	if os.Getenv(runAsGateway) != "" {
		os.Exit(cli.Run(os.Args[1:], os.Stdout, os.Stderr, cli.Program{Version: "test", Commit: "0123456789ab"}))
	}

	if testing.CoverMode() != "" {
		// Otherwise the processes print a warning. Their data is not used.
		if dir, err := os.MkdirTemp("", "gatewaytest"); err == nil {
			_ = os.Setenv("GOCOVERDIR", dir)
		}
	}

	code := m.Run()
	if dir := os.Getenv("GOCOVERDIR"); dir != "" {
		_ = os.RemoveAll(dir)
	}
	os.Exit(code)
}

// Command returns the gateway's command line, ready to start. Its environment is clean except for
// env, so that variables of a developer's shell change nothing.
func Command(env []string, args ...string) *exec.Cmd {
	return command(os.Args[0], env, args...)
}

// command returns a command that does not inherit the variables of the developer's shell.
func command(program string, env []string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"),
		"GOCOVERDIR=" + os.Getenv("GOCOVERDIR"),
		runAsGateway + "=1",
	}
	cmd.Env = append(cmd.Env, env...)
	return cmd
}

// Output is what a command has printed.
type Output struct {
	Code           int // exit code
	Stdout, Stderr string
}

// Run runs the gateway's command line until it ends. It fails the test if that takes more than 45 seconds.
func Run(tb testing.TB, env []string, args ...string) Output {
	tb.Helper()
	var stdout, stderr bytes.Buffer
	cmd := Command(env, args...)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr

	code := Spawn(tb, cmd).ExitCode()
	if code < 0 {
		tb.Fatalf("gateway %v did not exit by itself:\n%s", args, stderr.String())
	}
	return Output{Code: code, Stdout: stdout.String(), Stderr: stderr.String()}
}

// StartProcess is like [Start], but the node runs in a separate process. The package needs [Main]
// as its TestMain.
func StartProcess(tb testing.TB, config string, env ...string) *Node {
	tb.Helper()
	return newNode(tb, config).startAndWait(os.Args[0], env)
}

// StartProgram is like [StartProcess] with a configuration file that exists already. program is the path of a gateway,
// such as an older release. os.Args[0] is the current one.
func StartProgram(tb testing.TB, program, path string, env ...string) *Node {
	tb.Helper()
	return newNodeWithFile(tb, path).startAndWait(program, env)
}

// startAndWait returns when the process has logged its addresses.
func (n *Node) startAndWait(program string, env []string) *Node {
	tb := n.tb
	tb.Helper()
	cmd := command(program, env)
	cmd.Stdout = n.Log
	cmd.Stderr = n.Log
	n.spawn(cmd)

	testutil.Eventually(tb, "the node logs its addresses", func() bool {
		var line struct{ Addr, Admin string }
		_ = json.Unmarshal([]byte(n.Log.Line(`"message":"serving"`)), &line) // "" until it serves
		n.Addr = line.Addr
		n.Admin = line.Admin
		return n.Addr != "" || n.HasExited()
	})
	if n.Addr == "" {
		tb.Fatalf("the node ended with exit code %d:\n%s", n.ExitCode(), n.Log.String())
	}
	return n
}

// StartProcessWithLog is like [StartProcess], but the log goes to a file, such as /dev/full. See [StartCommand].
func StartProcessWithLog(tb testing.TB, c Config, log *os.File) *Node {
	tb.Helper()
	cmd := Command(nil)
	cmd.Stdout = log
	cmd.Stderr = log
	return StartCommand(tb, cmd, filepath.Join(tb.TempDir(), "config.yaml"), c)
}

// StartCommand writes c to path, and starts a gateway whose command, environment and output the caller has chosen. The
// addresses cannot be read from the log, so both ports must be set: see [Config.WithFreePorts].
func StartCommand(tb testing.TB, cmd *exec.Cmd, path string, c Config) *Node {
	tb.Helper()
	n := newNodeWithFile(tb, path)
	n.Addr = testutil.Loopback(c.Port)
	n.Admin = testutil.Loopback(c.AdminPort)
	n.Token = c.Token
	n.Replace(c.YAML())

	n.spawn(cmd)
	n.WaitForPort(tb, n.Addr)
	n.WaitForPort(tb, n.Admin)
	return n
}

// spawn runs the node as a separate process.
func (n *Node) spawn(cmd *exec.Cmd) {
	n.tb.Helper()
	cmd.Args = append(cmd.Args, "-config", n.File)
	cmd.Env = append([]string{"STATE_DIRECTORY=" + StateDirectory(n.File)}, cmd.Environ()...) // the last one wins
	n.Process = Spawn(n.tb, cmd)
	n.stop = n.Terminate
}

// StartServer runs another program, such as nginx, until the test ends, and reports its output if the test fails. The
// program gets SIGTERM, so that it can end its child processes, unless the context of cmd has already killed it.
func StartServer(tb testing.TB, cmd *exec.Cmd) *Process {
	tb.Helper()
	var log testutil.Buffer
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, &syscall.SysProcAttr{}) // SIGKILL would orphan its children

	p := Spawn(tb, cmd)
	tb.Cleanup(func() {
		p.Terminate()
		if tb.Failed() {
			logFailed(tb, cmd.Args[0], &log)
		}
	})
	return p
}

// WaitForServer waits until a TCP port accepts connections.
func WaitForServer(tb testing.TB, addr string) {
	tb.Helper()
	testutil.Eventually(tb, "a server listens on "+addr, func() bool { return isListening(addr) })
}

// isListening reports whether a TCP port accepts connections.
func isListening(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}
