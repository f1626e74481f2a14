//go:build unix

package server

import (
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// It is not parallel, because it limits the file descriptors of the process.
func TestDescriptorsAreReserved(t *testing.T) {
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before) }()
	f := func(limit, want int) {
		t.Helper()
		t.Run(testutil.CaseName(limit), func(t *testing.T) {
			t.Helper()
			lower := before
			lower.Cur = uint64(limit)
			if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &lower); err != nil {
				t.Fatal(err)
			}
			if got := MaxClientConns(); got != want {
				t.Errorf("%d client connections with %d descriptors, want %d", got, limit, want)
			}
		})
	}
	f(1000, 250)
	f(3000, 988)
}
