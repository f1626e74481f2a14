package harness

import (
	"cmp"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// stopTimeout is longer than the default drain timeout.
const stopTimeout = 45 * time.Second

// Process is a child process, such as a gateway, Redis or nginx. Its methods may also be called after it has exited.
type Process struct {
	cmd    *exec.Cmd
	exited chan struct{}
}

// Spawn starts a command, which the caller must stop. Most tests need [StartServer] or [StartProcess] instead.
func Spawn(tb testing.TB, cmd *exec.Cmd) *Process {
	tb.Helper()
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, dieWithParent())
	if err := cmd.Start(); err != nil {
		tb.Fatalf("cannot start %s: %v", cmd.Args[0], err)
	}

	p := &Process{cmd: cmd, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		_ = cmd.Wait() // the exit code has the same information
	}()
	return p
}

// PID returns the process id.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Signal sends a signal.
func (p *Process) Signal(signal syscall.Signal) { _ = p.cmd.Process.Signal(signal) }

// Terminate sends SIGTERM and waits until the process has exited.
func (p *Process) Terminate() {
	p.Signal(syscall.SIGCONT) // a paused process would never handle SIGTERM
	p.Signal(syscall.SIGTERM)
	defer time.AfterFunc(stopTimeout, p.Kill).Stop()
	<-p.exited
}

// Kill sends SIGKILL and waits until the process has exited.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.exited
}

// ExitCode waits until the process exits. It returns -1 if a signal ended it, or if it had to be killed because it was
// still running after 45 seconds.
func (p *Process) ExitCode() int {
	defer time.AfterFunc(stopTimeout, p.Kill).Stop()
	<-p.exited
	return p.cmd.ProcessState.ExitCode()
}

// HasExited reports whether the process has exited.
func (p *Process) HasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// WaitForPort waits until addr accepts connections. It fails the test if the process exits instead.
func (p *Process) WaitForPort(tb testing.TB, addr string) {
	tb.Helper()
	testutil.Eventually(tb, p.cmd.String()+" listens on "+addr, func() bool {
		return p.HasExited() || isListening(addr)
	})
	if p.HasExited() {
		tb.Fatalf("%s exited with code %d", p.cmd, p.ExitCode())
	}
}
