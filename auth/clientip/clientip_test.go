package clientip

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// newTrusting returns a resolver that trusts the proxies in these networks. It counts an IPv6 network of 64 bits, the
// default, as one client.
func newTrusting(tb testing.TB, trusted ...string) *Resolver {
	tb.Helper()
	resolver, err := NewResolver(trusted, DefaultIPv6Prefix)
	if err != nil {
		tb.Fatal(err)
	}
	return resolver
}

// The client is the rightmost address that is not a trusted proxy, because a client can forge everything before it.
func TestClientIsTheLastUntrustedAddress(t *testing.T) {
	t.Parallel()
	resolver := newTrusting(t, "10.0.0.0/8", "192.0.2.1", "fd00::/8", "fe80::/10", "::ffff:172.16.0.0/108")

	// forwardedFor has the lines of X-Forwarded-For.
	f := func(peer string, forwardedFor []string, want string) {
		t.Helper()
		t.Run(testutil.CaseName(peer, forwardedFor, want), func(t *testing.T) {
			t.Helper()
			var header [][]byte
			for _, line := range forwardedFor {
				header = append(header, []byte(line))
			}
			if got, _ := resolver.ClientIP(netip.MustParseAddr(peer), header); got.String() != want {
				t.Errorf("%q from %s: got %s, want %s", forwardedFor, peer, got, want)
			}
		})
	}
	const proxy = "10.0.0.1"

	// Only the header of a trusted peer counts.
	f("8.8.8.8", nil, "8.8.8.8")
	f("8.8.8.8", []string{"1.1.1.1"}, "8.8.8.8")
	f("::ffff:10.0.0.1", []string{"1.1.1.1"}, "1.1.1.1")
	f("::ffff:8.8.8.8", []string{"1.1.1.1"}, "8.8.8.8")
	f("fe80::1%eth0", []string{"1.1.1.1"}, "1.1.1.1")
	f("172.31.0.1", []string{"1.1.1.1"}, "1.1.1.1") // ::ffff:172.16.0.0/108 is 172.16.0.0/12
	f("172.32.0.1", []string{"1.1.1.1"}, "172.32.0.1")
	f("192.0.2.2", []string{"1.1.1.1"}, "192.0.2.2") // only 192.0.2.1 is trusted

	// Trusted proxies and empty entries are skipped. 9.9.9.9 is forged by the client.
	f(proxy, nil, proxy)
	f(proxy, []string{""}, proxy)
	f(proxy, []string{"1.1.1.1"}, "1.1.1.1")
	f(proxy, []string{"9.9.9.9, 1.1.1.1"}, "1.1.1.1")
	f(proxy, []string{"9.9.9.9,1.1.1.1, 10.0.0.2 ,192.0.2.1"}, "1.1.1.1")
	f(proxy, []string{"10.0.0.3, 10.0.0.2"}, "10.0.0.3") // all trusted: the leftmost address
	f(proxy, []string{"1.1.1.1, , 10.0.0.2,"}, "1.1.1.1")
	f(proxy, []string{"1.1.1.1, ::ffff:10.0.0.2"}, "1.1.1.1")

	// Several lines are one list.
	f(proxy, []string{"9.9.9.9", "1.1.1.1"}, "1.1.1.1")
	f(proxy, []string{"1.1.1.1", "10.0.0.2"}, "1.1.1.1")
	f(proxy, []string{"9.9.9.9, 1.1.1.1, 10.0.0.3", "", "10.0.0.2"}, "1.1.1.1")

	// The search stops at an entry that is no address, and the proxy to its right counts as the client.
	f(proxy, []string{"1.1.1.1, junk, 10.0.0.2"}, "10.0.0.2")
	f(proxy, []string{"1.1.1.1, unknown"}, proxy)
	f(proxy, []string{"1.1.1.1, 1.2.3"}, proxy)
	f(proxy, []string{"1.1.1.1, junk", "10.0.0.2"}, "10.0.0.2")
	f(proxy, []string{"1.1.1.1", "junk"}, proxy)
	f(proxy, []string{"1.1.1.1, junk, 10.0.0.4", "10.0.0.2"}, "10.0.0.4")

	// Ports, brackets and zones are removed if they are well-formed.
	f(proxy, []string{"1.1.1.1:4711"}, "1.1.1.1")
	f(proxy, []string{"1.1.1.1:"}, proxy)
	f(proxy, []string{"1.1.1.1:http"}, proxy)
	f(proxy, []string{"2001:db8::1"}, "2001:db8::1")
	f(proxy, []string{"[2001:db8::1]"}, "2001:db8::1")
	f(proxy, []string{"[2001:db8::1]:443"}, "2001:db8::1")
	f(proxy, []string{"[2001:db8::1"}, proxy)
	f(proxy, []string{"[2001:db8::1]443"}, proxy)
	f(proxy, []string{"[]"}, proxy)
	f(proxy, []string{"2001:db8::1%eth0"}, "2001:db8::1")
	f(proxy, []string{"::ffff:1.1.1.1"}, "1.1.1.1")
}

func TestNewResolverRejectsInvalidSettings(t *testing.T) {
	t.Parallel()
	f := func(trusted []string, want string) {
		t.Helper()
		t.Run(testutil.CaseName(trusted), func(t *testing.T) {
			t.Helper()
			if _, err := NewResolver(trusted, DefaultIPv6Prefix); err == nil || err.Error() != want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
		})
	}

	const must = "must be an address or a CIDR such as 10.0.0.0/8, got "
	f([]string{""}, "trusted_proxies[0]: "+must+`""`)
	f([]string{"10.0.0.0/8", "10.0.0.0/33"}, "trusted_proxies[1]: "+must+`"10.0.0.0/33"`)
	f([]string{"proxy", "10.0.0.1", "10/8"},
		"trusted_proxies[0]: "+must+`"proxy"`+"\n"+
			"trusted_proxies[2]: "+must+`"10/8"`)
	f([]string{"fe80::1%eth0"}, "trusted_proxies[0]: "+must+`"fe80::1%eth0"`)
	f([]string{"::ffff:0.0.0.0/95"}, "trusted_proxies[0]: "+must+`"::ffff:0.0.0.0/95"`) // wider than all of IPv4

	// The length of the IPv6 prefix must be from 32 to 128.
	for _, prefix := range []int{0, 31, 129} {
		t.Run(fmt.Sprint("IPv6 prefix ", prefix), func(t *testing.T) {
			if _, err := NewResolver(nil, prefix); err == nil {
				t.Errorf("an IPv6 prefix of %d bits is accepted", prefix)
			}
		})
	}
}

func TestIsTrustedProxy(t *testing.T) {
	t.Parallel()
	resolver := newTrusting(t, "10.1.2.3/8", "2001:db8::/32") // the first is all of 10.0.0.0/8
	f := func(addr string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := resolver.IsTrustedProxy(netip.MustParseAddr(addr)); got != want {
				t.Errorf("%s: got %t, want %t", addr, got, want)
			}
		})
	}

	f("10.200.0.1", true)
	f("11.0.0.1", false)
	f("::ffff:10.0.0.1", true)
	f("2001:db8::1%eth0", true)
	f("2001:db9::1", false)

	if resolver.IsTrustedProxy(netip.Addr{}) {
		t.Error("no address at all is trusted")
	}
}

func TestLimitKeyOfIPv6ClientIsItsNetwork(t *testing.T) {
	t.Parallel()
	resolver := newTrusting(t)
	f := func(addr netip.Addr, want string) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := resolver.LimitKey(addr); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}

	// The default prefix has 64 bits.
	f(netip.MustParseAddr("1.2.3.4"), "1.2.3.4")
	f(netip.MustParseAddr("::ffff:1.2.3.4"), "1.2.3.4")
	f(netip.MustParseAddr("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64")
	f(netip.MustParseAddr("2001:db8:1:2:ffff::1"), "2001:db8:1:2::/64")
	f(netip.MustParseAddr("2001:db8:1:3::1"), "2001:db8:1:3::/64")
	f(netip.MustParseAddr("fe80::1%eth0"), "fe80::/64")
	f(netip.Addr{}, "unknown")

	// Another prefix length changes the keys of IPv6 clients only.
	resolver.prefix = 56
	f(netip.MustParseAddr("2001:db8:1:2ff::1"), "2001:db8:1:200::/56")
	f(netip.MustParseAddr("1.2.3.4"), "1.2.3.4")

	resolver.prefix = 128
	f(netip.MustParseAddr("2001:db8::1"), "2001:db8::1/128")
}

// Clients of one IPv6 network count as one. Trusted proxies are not counted.
func TestLimitAddr(t *testing.T) {
	t.Parallel()
	resolver := newTrusting(t, "10.0.0.0/8")
	f := func(addr, want string) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := resolver.LimitAddr(netip.MustParseAddr(addr)); got.String() != want {
				t.Errorf("%s: got %s, want %s", addr, got, want)
			}
		})
	}

	f("1.2.3.4", "1.2.3.4")
	f("::ffff:1.2.3.4", "1.2.3.4")
	f("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::")
	f("fe80::1%eth0", "fe80::")
	f("10.1.2.3", "invalid IP") // the zero Addr
}

// Whatever two lines of X-Forwarded-For contain, the result is a valid address, without a zone and not
// mapped to IPv6.
func FuzzClientIP(f *testing.F) {
	resolver := newTrusting(f, "10.0.0.0/8", "fd00::/8")
	peer := netip.MustParseAddr("10.0.0.1")
	f.Add("1.1.1.1, 10.0.0.2", "[fd00::1]:80")
	f.Add("a,b,,", "%")
	f.Add("[", "]:")

	f.Fuzz(func(t *testing.T, first, second string) {
		got, _ := resolver.ClientIP(peer, [][]byte{[]byte(first), []byte(second)})
		if !got.IsValid() || got.Zone() != "" || got.Is4In6() {
			t.Fatalf("got %v", got)
		}

		// The entry that a trusted proxy appends decides, whatever the client sends.
		// The chain is the part of the header that can be trusted: from the client's address on.
		for _, appended := range []string{"1.2.3.4", "[1.2.3.4]:5, 10.9.9.9"} {
			got, chain := resolver.ClientIP(peer, [][]byte{[]byte(first), []byte(second + "," + appended)})
			if got.String() != "1.2.3.4" || chain != appended {
				t.Fatalf("%q, %q: got %v and the chain %q", first, second, got, chain)
			}
		}
	})
}

func BenchmarkClientIP(b *testing.B) {
	resolver := newTrusting(b, "10.0.0.0/8", "192.168.0.0/16", "fd00::/8")
	peer := netip.MustParseAddr("10.0.0.1")
	lines := [][]byte{[]byte("9.9.9.9, 203.0.113.7, 10.0.0.2")}
	b.ReportAllocs()
	for b.Loop() {
		resolver.ClientIP(peer, lines)
	}
}
