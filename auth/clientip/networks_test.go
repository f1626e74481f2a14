package clientip

import (
	"net/netip"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestNetworksContainTheirAddresses(t *testing.T) {
	t.Parallel()
	entries := []string{"10.0.0.0/8", "192.0.2.7", "::ffff:198.51.100.0/120", "2001:db8::/32"}
	networks, err := ParseNetworks("allow", entries)
	if err != nil {
		t.Fatal(err)
	}

	f := func(addr string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := networks.Contains(netip.MustParseAddr(addr)); got != want {
				t.Errorf("%s: got %v, want %v", addr, got, want)
			}
		})
	}

	f("10.255.0.1", true)
	f("11.0.0.1", false)
	f("192.0.2.7", true)
	f("192.0.2.8", false)
	f("198.51.100.200", true) // ::ffff:198.51.100.0/120 is 198.51.100.0/24
	f("2001:db8::1", true)
	f("2001:db9::1", false)

	if Networks(nil).Contains(netip.MustParseAddr("10.0.0.1")) {
		t.Error("an empty set contains an address")
	}
}

func TestParseNetworksReportsEachInvalidEntry(t *testing.T) {
	t.Parallel()
	_, err := ParseNetworks("deny", []string{"10.0.0.0/33", "10.0.0.1", "here"})

	const want = `deny[0]: must be an address or a CIDR such as 10.0.0.0/8, got "10.0.0.0/33"
deny[2]: must be an address or a CIDR such as 10.0.0.0/8, got "here"`
	if err == nil || err.Error() != want {
		t.Errorf("got:\n%v\nwant:\n%s", err, want)
	}
}
