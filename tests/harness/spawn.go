package harness

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// stopTimeout is longer than the default drain timeout.
const stopTimeout = 45 * time.Second

var activeState = regexp.MustCompile(`(?m)^State:\s+[RSD]`)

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

// Signal sends a signal. After SIGSTOP, it waits until the process has stopped: the kernel hands the signal to one
// thread, and until a busy machine runs that thread, the others can still answer requests.
func (p *Process) Signal(signal syscall.Signal) {
	if err := p.cmd.Process.Signal(signal); err != nil || signal != syscall.SIGSTOP {
		return
	}

	// The deadline is for a process that something else has continued.
	for deadline := time.Now().Add(stopTimeout); p.hasActiveThread() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
}

// hasActiveThread reports whether a thread is running or sleeping, and so has neither stopped nor exited. Without
// Linux's /proc, it reports false.
func (p *Process) hasActiveThread() bool {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.PID()))
	return slices.ContainsFunc(files, func(file string) bool {
		status, _ := os.ReadFile(file) // fails if the thread has just exited
		return activeState.Match(status)
	})
}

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
