//go:build linux

package main

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	// quotaPeriod is the period of a CPU quota in Docker and Kubernetes.
	quotaPeriod = 100 * time.Millisecond
	// minCheckPause is the shortest time between two readings of a proxy's CPU time.
	minCheckPause = 500 * time.Microsecond
)

// throttle limits the CPU of a proxy until release is called. That takes a process of its own on the proxy's core,
// because the timers of the load generator are late.
func throttle(tb testing.TB, proxy *benchenv.Proxy) (release func()) {
	self := testutil.Must(os.Executable())
	process := harness.Spawn(tb, exec.Command("taskset", "-c", "0", self,
		"-throttle", strconv.Itoa(proxy.PID()), "-share", strconv.FormatFloat(*share, 'f', -1, 64)))

	return func() {
		process.Kill()
		proxy.Signal(syscall.SIGCONT)
	}
}

// runThrottle imitates a CPU quota, which would need root: a process that has used up its share of a period is stopped
// until the next one. What it has used too much is taken from the next period. runThrottle returns when the process
// has ended.
func runThrottle(pid int, share float64) error {
	quota := time.Duration(share * float64(quotaPeriod))

	var allowed time.Duration // the reading of the CPU clock at which the process is stopped
	for periodEnd := time.Now(); ; {
		used, err := cpuTime(pid)
		if err != nil {
			return err
		}

		if !time.Now().Before(periodEnd) {
			if allowed == 0 || allowed > used {
				allowed = used // unused time expires
			}
			allowed += quota
			periodEnd = periodEnd.Add(quotaPeriod)
		}

		signal := syscall.SIGSTOP
		pause := time.Until(periodEnd)
		if used < allowed {
			signal = syscall.SIGCONT
			pause = min(pause, max(allowed-used, minCheckPause))
		}
		if err := syscall.Kill(pid, signal); err != nil {
			return err
		}
		time.Sleep(pause)
	}
}

// cpuTime reads the CPU clock of a process.
func cpuTime(pid int) (time.Duration, error) {
	var used unix.Timespec
	clock := int32(^pid<<3 | 2) // as clock_getcpuclockid(3) computes it
	err := unix.ClockGettime(clock, &used)
	return time.Duration(used.Nano()), err
}
