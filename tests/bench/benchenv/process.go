//go:build linux

package benchenv

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// Proxy is a process that is measured.
type Proxy struct {
	Addr string // host:port
	tb   testing.TB
	cmd  *exec.Cmd
}

// StartProxy starts a command on a core of its own. It returns when the command listens on addr.
func (e *Env) StartProxy(addr string, command ...string) *Proxy {
	e.tb.Helper()
	return e.start(proxyCore, addr, command)
}

func (e *Env) start(core int, addr string, command []string) *Proxy {
	e.tb.Helper()
	cmd := exec.Command("taskset", append([]string{"-c", strconv.Itoa(core)}, command...)...)
	cmd.Dir = e.dir
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "HOME="+e.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log, err := os.Create(e.File("log-"+addr, ""))
	if err != nil {
		e.tb.Fatal(err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		e.tb.Fatal(err)
	}
	p := &Proxy{Addr: addr, tb: e.tb, cmd: cmd}
	e.tb.Cleanup(p.Stop)
	testutil.Eventually(e.tb, fmt.Sprintf("%s listens on %s", command[0], addr), func() bool {
		if _, err := os.Stat(p.path("exe")); err != nil {
			text, _ := os.ReadFile(log.Name())
			e.tb.Fatalf("%s ended: %.500s", command[0], text)
		}
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	})
	return p
}

// KeepCoreBusy starts a process that computes all the time on the core of the proxies, as another container could.
func (e *Env) KeepCoreBusy() (stop func()) {
	e.tb.Helper()
	cmd := exec.Command("taskset", "-c", strconv.Itoa(proxyCore), "sh", "-c", "while :; do :; done")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		e.tb.Fatal(err)
	}
	return (&Proxy{cmd: cmd}).Stop
}

// Stop ends the process. It may be called again.
func (p *Proxy) Stop() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait() // killed: always an error
}

// path returns the path of a file in /proc. taskset has become the command itself.
func (p *Proxy) path(file string) string {
	return fmt.Sprintf("/proc/%d/%s", p.cmd.Process.Pid, file)
}

// tick is the unit of processor time in /proc.
const tick = 10 * time.Millisecond

// CPU returns the processor time that the process has used: in all, and in the kernel.
func (p *Proxy) CPU() (all, kernel time.Duration) {
	p.tb.Helper()
	text, err := os.ReadFile(p.path("stat"))
	if err != nil {
		p.tb.Fatalf("cannot read the processor time of a proxy: %v", err)
	}
	_, rest, _ := strings.Cut(string(text), ") ") // the name before may contain spaces
	var exact unix.Timespec                       // ticks are too coarse for a second of little load
	clock := int32(^p.cmd.Process.Pid<<3 | 2)     // as clock_getcpuclockid(3) computes it
	if err := unix.ClockGettime(clock, &exact); err != nil {
		p.tb.Fatalf("cannot read the processor time of a proxy: %v", err)
	}
	return time.Duration(exact.Nano()), ticks(p.tb, strings.Fields(rest)[12:13])[0]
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

// PeakMiB returns the most resident memory that the process has had.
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

// ProxyCoreTime returns how long the core of the proxies has been busy since the machine started.
// Time that the hypervisor gave to other machines counts too.
func ProxyCoreTime(tb testing.TB) time.Duration {
	tb.Helper()
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		tb.Fatal(err)
	}
	return busyTime(tb, string(text), proxyCore)
}

// busyTime reads the busy time of a core from /proc/stat.
func busyTime(tb testing.TB, stat string, core int) time.Duration {
	tb.Helper()
	_, rest, found := strings.Cut(stat, fmt.Sprintf("\ncpu%d ", core))
	if !found {
		tb.Fatalf("core %d is not in /proc/stat", core)
	}
	columns := strings.Fields(rest)[:8]
	var sum time.Duration
	for i, busy := range ticks(tb, columns) {
		if i != 3 && i != 4 { // idle, and waiting for disks
			sum += busy
		}
	}
	return sum
}

func ticks(tb testing.TB, columns []string) []time.Duration {
	tb.Helper()
	var times []time.Duration
	for _, column := range columns {
		n, err := strconv.Atoi(column)
		if err != nil {
			tb.Fatal(err)
		}
		times = append(times, time.Duration(n)*tick)
	}
	return times
}
