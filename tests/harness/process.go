package harness

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/node/cli"
)

// runAsGateway is the variable that makes a test binary behave as the gateway's.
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

func command(program string, env []string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"), "GOCOVERDIR=" + os.Getenv("GOCOVERDIR"), runAsGateway + "=1"}, env...)
	return cmd
}

// Output is what a command has printed.
type Output struct {
	Code           int // exit code
	Stdout, Stderr string
}

// Run runs the gateway's command line until it ends.
func Run(tb testing.TB, env []string, args ...string) Output {
	tb.Helper()
	var stdout, stderr bytes.Buffer
	cmd := Command(env, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	var exit *exec.ExitError
	if err := cmd.Run(); err != nil && !errors.As(err, &exit) {
		tb.Fatalf("cannot run gateway %v: %v", args, err)
	}
	return Output{Code: cmd.ProcessState.ExitCode(), Stdout: stdout.String(), Stderr: stderr.String()}
}

// StartProcess is like [Start], but the node runs in a process of its own. The package needs [Main]
// as its TestMain.
func StartProcess(tb testing.TB, config string, env ...string) *Node {
	tb.Helper()
	return newNode(tb, config).startAndWait(os.Args[0], env)
}

// StartProgram is like [StartProcess] with a configuration file that exists already. program is the path of a gateway, such as an
// older release. os.Args[0] is the current one.
func StartProgram(tb testing.TB, program, path string, env ...string) *Node {
	tb.Helper()
	return newNodeWithFile(tb, path).startAndWait(program, env)
}

// startAndWait returns when the process has logged its addresses.
func (n *Node) startAndWait(program string, env []string) *Node {
	tb := n.tb
	tb.Helper()
	n.startProcess(program, &n.Log, env)
	testutil.Eventually(tb, "the node logs its addresses", func() bool {
		var line struct{ Addr, Admin string }
		_ = json.Unmarshal([]byte(n.Log.Line(`"message":"serving"`)), &line) // "" until it serves
		n.Addr, n.Admin = line.Addr, line.Admin
		return n.Addr != "" || n.hasStopped()
	})
	if n.Addr == "" {
		tb.Fatalf("the node ended with exit code %d:\n%s", n.ExitCode(), n.Log.String())
	}
	return n
}

// StartProcessWithLog is like [StartProcess], but the log goes to a file, such as /dev/full. The
// addresses cannot be read from the log, so both ports of c must be set.
func StartProcessWithLog(tb testing.TB, c Config, log *os.File) *Node {
	tb.Helper()
	n := newNode(tb, c.YAML())
	n.Addr, n.Admin, n.Token = testutil.Loopback(c.Port), testutil.Loopback(c.AdminPort), c.Token
	n.startProcess(os.Args[0], log, nil)
	testutil.Eventually(tb, "the node listens on "+n.Addr, func() bool { return isListening(n.Addr) || n.hasStopped() })
	return n
}

func (n *Node) startProcess(program string, log io.Writer, env []string) {
	n.tb.Helper()
	n.process = command(program, env, "-config", n.File)
	n.process.Stdout, n.process.Stderr = log, log
	if err := n.process.Start(); err != nil {
		n.tb.Fatalf("cannot start a node: %v", err)
	}
	n.terminate = func() {
		n.Signal(syscall.SIGCONT) // a paused process would never handle SIGTERM
		n.Signal(syscall.SIGTERM)
		time.AfterFunc(stopTimeout, func() { n.Signal(syscall.SIGKILL) })
	}
	go func() {
		defer close(n.stopped)
		_ = n.process.Wait() // the exit code has the same information
	}()
}

// stopTimeout is longer than any drain timeout in the tests.
const stopTimeout = 2 * time.Minute

func (n *Node) hasStopped() bool {
	select {
	case <-n.stopped:
		return true
	default:
		return false
	}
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
