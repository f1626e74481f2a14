package cli

import (
	"errors"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/go-api-gateway-pro/gateway/node"
)

func TestMemoryLimitComesFromTheCgroupOrTheMachine(t *testing.T) {
	t.Parallel()
	const MiB = 1 << 20
	errUnreadable := errors.New("permission denied")
	failWith := func(err error) memlimit.Provider { return func() (uint64, error) { return 0, err } }

	tests := []struct {
		name   string
		cgroup memlimit.Provider

		wantLimit  int
		wantSource string
		wantErr    error
	}{
		{name: "a container", cgroup: memlimit.Limit(1000 * MiB), wantLimit: 900 * MiB, wantSource: "cgroup"},
		{name: "too high a limit", cgroup: memlimit.Limit(2000 * MiB), wantLimit: 512 * MiB, wantSource: "machine"},
		{name: "no limit", cgroup: failWith(memlimit.ErrNoLimit), wantLimit: 512 * MiB, wantSource: "machine"},
		{name: "macOS", cgroup: failWith(memlimit.ErrCgroupsNotSupported), wantLimit: 512 * MiB, wantSource: "machine"},
		{
			name:       "a cgroup that cannot be read",
			cgroup:     failWith(errUnreadable),
			wantLimit:  512 * MiB,
			wantSource: "machine",
			wantErr:    errUnreadable,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var got node.Options
			deriveMemoryLimit(&got, test.cgroup, memlimit.Limit(1024*MiB))

			if got.MemoryLimit != test.wantLimit || got.MemoryLimitSource != test.wantSource {
				t.Errorf("got %d bytes from the %s, want %d from the %s",
					got.MemoryLimit, got.MemoryLimitSource, test.wantLimit, test.wantSource)
			}
			if !errors.Is(got.MemoryLimitErr, test.wantErr) {
				t.Errorf("got the error %v, want %v", got.MemoryLimitErr, test.wantErr)
			}
		})
	}
}
