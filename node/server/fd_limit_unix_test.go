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

	type testCase struct {
		descriptors int
		wantConns   int
	}
	f := func(c testCase) {
		t.Helper()
		t.Run(testutil.CaseName(c.descriptors), func(t *testing.T) {
			t.Helper()
			lower := before
			lower.Cur = uint64(c.descriptors)
			if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &lower); err != nil {
				t.Fatal(err)
			}

			if got := MaxClientConns(); got != c.wantConns {
				t.Errorf("%d client connections with %d descriptors, want %d", got, c.descriptors, c.wantConns)
			}
		})
	}

	f(testCase{descriptors: 1000, wantConns: 250})
	f(testCase{descriptors: 3000, wantConns: 988})
}
