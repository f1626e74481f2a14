// Package testutil contains test helpers for all packages. It must not import other packages of
// this module, to avoid import cycles. Tests that start gateways also use tests/harness.
package testutil

import (
	"bytes"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that must happen. Only a failing test waits that long.
const Timeout = 30 * time.Second

const (
	// slowWait is the wait that is worth a log line. The generous timeout would otherwise hide a slow fixture.
	slowWait = 10 * time.Second

	pollInterval = 10 * time.Millisecond
)

// Eventually waits until ok returns true, and fails the test after [Timeout]. condition describes the expected
// state. It is for states that stay once they are reached, and not for repeating a scenario until it passes.
func Eventually(tb testing.TB, condition string, ok func() bool) {
	tb.Helper()
	start := time.Now()
	for checked := start; !ok(); checked = time.Now() {
		if time.Since(start) > Timeout {
			tb.Fatalf("not true after %s: %s", Timeout, condition)
		}
		// A check takes CPU time from what it waits for, so a slow one is repeated less often.
		time.Sleep(max(pollInterval, 3*time.Since(checked)))
	}

	if took := time.Since(start); took > slowWait {
		tb.Logf("waited %s until %s", took.Round(time.Second), condition)
	}
}

// Receive returns the next value of a channel, or the zero value if it is closed. It fails the test after [Timeout].
// event describes what the test waits for.
func Receive[T any](tb testing.TB, event string, channel <-chan T) (value T) {
	tb.Helper()
	select {
	case value = <-channel:
	case <-time.After(Timeout):
		tb.Fatalf("not true after %s: %s", Timeout, event)
	}
	return value
}

// Size returns how large an expensive test is, such as its number of seeds or nodes: quick by default, and full if the
// environment has FULL=1, as in CI. The test must check the same property at both sizes.
func Size[T any](quick, full T) T {
	if os.Getenv("FULL") == "1" {
		return full
	}
	return quick
}

// Buffer collects output such as logs. The zero value is ready to use. It is safe for concurrent
// use.
type Buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

// Write implements [io.Writer].
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// String returns everything written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// Tail returns the last 40 lines.
func (b *Buffer) Tail() string {
	lines := strings.Split(strings.TrimSpace(b.String()), "\n")
	return strings.Join(lines[max(0, len(lines)-40):], "\n")
}

// Line returns the first complete line that contains all parts, or "" if there is none.
func (b *Buffer) Line(parts ...string) string {
	for line := range strings.Lines(b.String()) {
		if strings.HasSuffix(line, "\n") && containsAll(line, parts) {
			return line
		}
	}
	return ""
}

// Count returns how many lines contain all parts.
func (b *Buffer) Count(parts ...string) int {
	n := 0
	for line := range strings.Lines(b.String()) {
		if containsAll(line, parts) {
			n++
		}
	}
	return n
}

func containsAll(line string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(line, part) {
			return false
		}
	}
	return true
}

// Must returns the result of a call that is not expected to fail, and panics if it does.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}

	return value
}
