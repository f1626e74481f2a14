//go:build unix

package server

import (
	"syscall"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// 1,024 descriptors are kept from clients, but at most half of all. Of the rest, each client needs two: one for itself
// and one for the upstream. The test is not parallel, because it limits the file descriptors of the process.
func TestDescriptorsAreReserved(t *testing.T) {
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before) }()

	tests := []struct {
		descriptors uint64
		wantConns   int
	}{
		{descriptors: 1000, wantConns: (1000 - 500) / 2},
		{descriptors: 3000, wantConns: (3000 - 1024) / 2},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.descriptors), func(t *testing.T) {
			lower := before
			lower.Cur = test.descriptors
			if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &lower); err != nil {
				t.Fatal(err)
			}

			if got := MaxClientConns(); got != test.wantConns {
				t.Errorf("%d client connections with %d descriptors, want %d", got, test.descriptors, test.wantConns)
			}
		})
	}
}
