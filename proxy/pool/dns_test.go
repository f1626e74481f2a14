package pool

import (
	"net/netip"
	"slices"
	"testing"
)

func TestLocalhostHasBothFamilies(t *testing.T) {
	t.Parallel()
	ips, err := resolveHost(t.Context(), "localhost")
	used, others := splitFamilies(ips, false)
	if err != nil || len(used) == 0 || !slices.Contains(others, netip.IPv6Loopback()) {
		t.Errorf("got %v, %v, want 127.0.0.1 and ::1", ips, err)
	}
}
