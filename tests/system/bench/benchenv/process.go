//go:build linux

package benchenv

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// Proxy is a process that is measured.
type Proxy struct {
	*harness.Process
	Addr string        // host:port
	Node *harness.Node // nil unless it is a gateway
	tb   testing.TB
}

// StartProxy starts a command on a core of its own. It returns when the command listens on addr.
func (e *Env) StartProxy(addr string, command ...string) *Proxy {
	e.tb.Helper()
	return e.start(proxyCore, addr, command)
}

func (e *Env) start(core int, addr string, command []string) *Proxy {
	e.tb.Helper()
	p := &Proxy{Process: harness.Spawn(e.tb, e.pin(core, command...)), Addr: addr, tb: e.tb}
	e.tb.Cleanup(p.Kill)
	p.WaitForPort(e.tb, addr)
	return p
}

// pin returns a command that runs on one core. It logs to a file, because reading a pipe would slow down the load.
func (e *Env) pin(core int, command ...string) *exec.Cmd {
	e.tb.Helper()
	log, err := os.CreateTemp(e.tb.TempDir(), "log-") // not in e.dir, which the gateways watch
	if err != nil {
		e.tb.Fatal(err)
	}
	cmd := exec.Command("taskset", slices.Concat([]string{"-c", strconv.Itoa(core)}, e.wrapper, command)...)
	cmd.Dir = e.dir
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "HOME="+e.dir, "STATE_DIRECTORY="+e.tb.TempDir())
	cmd.Stdout = log
	cmd.Stderr = log
	e.tb.Cleanup(func() {
		defer log.Close()
		if cmd.ProcessState.ExitCode() >= 0 { // it was not killed
			text, _ := os.ReadFile(log.Name())
			e.tb.Logf("%s exited: %.500s", command[0], text)
		}
	})
	return cmd
}

// KeepCoreBusy runs a busy loop on the core of the proxies, like a noisy neighbor.
func (e *Env) KeepCoreBusy() (stop func()) {
	e.tb.Helper()
	return harness.Spawn(e.tb, e.pin(proxyCore, "sh", "-c", "while :; do :; done")).Kill
}

// path returns the path of a file in /proc. taskset has become the command itself.
func (p *Proxy) path(file string) string {
	return fmt.Sprintf("/proc/%d/%s", p.PID(), file)
}

// CPU returns the CPU time that the process has used.
func (p *Proxy) CPU() time.Duration { return cpuTime(p.tb, p.PID()) }

// RedisCPU returns the CPU time that Redis has used.
func (e *Env) RedisCPU() time.Duration { return cpuTime(e.tb, e.Redis.Process.PID()) }

// cpuTime reads the CPU clock of a process. The ticks in /proc would be too coarse for a light load.
func cpuTime(tb testing.TB, pid int) time.Duration {
	tb.Helper()
	var used unix.Timespec
	clock := int32(^pid<<3 | 2) // as clock_getcpuclockid(3) computes it
	if err := unix.ClockGettime(clock, &used); err != nil {
		tb.Fatalf("cannot read the CPU time of process %d: %v", pid, err)
	}
	return time.Duration(used.Nano())
}

// MiB returns the resident memory of the process.
func (p *Proxy) MiB() float64 {
	p.tb.Helper()
	text, err := os.ReadFile(p.path("statm"))
	if err != nil {
		p.tb.Fatalf("cannot read the memory of a proxy: %v", err)
	}
	pages, err := strconv.Atoi(strings.Fields(string(text))[1])
	if err != nil {
		p.tb.Fatal(err)
	}
	return float64(pages*os.Getpagesize()) / (1 << 20)
}

// PeakMiB returns the peak resident memory of the process.
func (p *Proxy) PeakMiB() float64 {
	p.tb.Helper()
	text, err := os.ReadFile(p.path("status"))
	if err != nil {
		p.tb.Fatalf("cannot read the memory of a proxy: %v", err)
	}
	_, rest, _ := strings.Cut(string(text), "VmHWM:")
	kib, err := strconv.Atoi(strings.Fields(rest)[0])
	if err != nil {
		p.tb.Fatal(err)
	}
	return float64(kib) / (1 << 10)
}
