package testutil

import (
	"fmt"
	"os"
	"runtime"
	"testing"
)

// RequireLinux skips a test on other systems, also in CI. feature names what they lack.
func RequireLinux(tb testing.TB, feature string) {
	tb.Helper()
	if runtime.GOOS != "linux" {
		tb.Skip("NOT RUN: only Linux has " + feature)
	}
}

// RequireDisconnectDetection skips a test in which the gateway must notice that a waiting HTTP/1.1 client has left.
func RequireDisconnectDetection(tb testing.TB) {
	tb.Helper()
	RequireLinux(tb, "the detection of clients that disconnect while they wait")
}

// NotRun skips a test that this machine cannot run, or fails it with CI=true. It is harness.NotRun for the packages
// that cannot import the harness.
func NotRun(tb testing.TB, part, reason string) {
	tb.Helper()
	line := fmt.Sprintf("NOT RUN: %s (%s)", part, reason)
	if os.Getenv("CI") == "true" {
		tb.Fatal(line)
	}
	tb.Skip(line)
}
