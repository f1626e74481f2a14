package testutil

import (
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
