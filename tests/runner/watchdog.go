package main

import (
	"fmt"
	"io"
	"os/exec"
	"syscall"
	"time"
)

// maxSilence is twice the time for which a test waits for a condition, see testutil.Timeout.
const maxSilence = time.Minute

// watch runs a test binary for `go test -exec 'runner -watchdog'`, and returns its exit code. With -json, the binary
// prints a line whenever a test begins or ends. If it is silent for too long, a test hangs, for example on a channel.
// Then watch ends it with SIGQUIT, which prints where each goroutine is.
func watch(cmd *exec.Cmd, out io.Writer, silence time.Duration) int {
	w := &activity{Writer: out, silence: silence}
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = w, w, time.Second // a server that a test has started may keep the pipe open
	w.timer = time.NewTimer(silence)
	if err := cmd.Start(); err != nil {
		fmt.Fprintln(out, err)
		return 1
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case <-ended:
	case <-w.timer.C:
		_ = cmd.Process.Signal(syscall.SIGQUIT) // fails if it has just ended
		<-ended
		fmt.Fprintf(out, "ended because no test has begun or ended for %s\n", silence)
	}
	return cmd.ProcessState.ExitCode()
}

// activity resets a timer with each write.
type activity struct {
	io.Writer

	timer   *time.Timer
	silence time.Duration
}

func (a *activity) Write(p []byte) (int, error) {
	a.timer.Reset(a.silence)
	return a.Writer.Write(p)
}
