package clientip

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func newTestAddresses(tb testing.TB, trusted ...string) *Resolver {
	tb.Helper()
	a, err := NewResolver(trusted, DefaultIPv6Prefix)
	if err != nil {
		tb.Fatal(err)
	}
	return a
}

func TestClientIP(t *testing.T) {
	t.Parallel()
	a := newTestAddresses(t, "10.0.0.0/8", "192.0.2.1", "fd00::/8", "fe80::/10", "::ffff:172.16.0.0/108")

	type testCase struct {
		peer         string
		forwardedFor []string // the lines of X-Forwarded-For
		want         string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.peer, tc.forwardedFor, tc.want), func(t *testing.T) {
			t.Helper()
			var header [][]byte
			for _, line := range tc.forwardedFor {
				header = append(header, []byte(line))
			}
			if got, _ := a.ClientIP(netip.MustParseAddr(tc.peer), header); got.String() != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}

	f(testCase{peer: "8.8.8.8", want: "8.8.8.8"})
	f(testCase{ // not a trusted proxy: its header is ignored
		peer:         "8.8.8.8",
		forwardedFor: []string{"1.1.1.1"},
		want:         "8.8.8.8",
	})
	f(testCase{peer: "10.0.0.1", want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{""}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{ // a forged entry to the left of the real one
		peer:         "10.0.0.1",
		forwardedFor: []string{"9.9.9.9, 1.1.1.1"},
		want:         "1.1.1.1",
	})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"9.9.9.9,1.1.1.1, 10.0.0.2 ,192.0.2.1"}, want: "1.1.1.1"})
	f(testCase{ // all trusted: the leftmost address
		peer:         "10.0.0.1",
		forwardedFor: []string{"10.0.0.3, 10.0.0.2"},
		want:         "10.0.0.3",
	})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, junk, 10.0.0.2"}, want: "10.0.0.2"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, unknown"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, 1.2.3"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, , 10.0.0.2,"}, want: "1.1.1.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"9.9.9.9", "1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1", "10.0.0.2"}, want: "1.1.1.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"9.9.9.9, 1.1.1.1, 10.0.0.3", "", "10.0.0.2"}, want: "1.1.1.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, junk", "10.0.0.2"}, want: "10.0.0.2"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1", "junk"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1, junk, 10.0.0.4", "10.0.0.2"}, want: "10.0.0.4"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1:4711"}, want: "1.1.1.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1:"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"1.1.1.1:http"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"2001:db8::1"}, want: "2001:db8::1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"[2001:db8::1]"}, want: "2001:db8::1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"[2001:db8::1]:443"}, want: "2001:db8::1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"[2001:db8::1"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"[2001:db8::1]443"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"[]"}, want: "10.0.0.1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"2001:db8::1%eth0"}, want: "2001:db8::1"})
	f(testCase{peer: "10.0.0.1", forwardedFor: []string{"::ffff:1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{ // a trusted address in its IPv6 form
		peer:         "10.0.0.1",
		forwardedFor: []string{"1.1.1.1, ::ffff:10.0.0.2"},
		want:         "1.1.1.1",
	})
	f(testCase{peer: "::ffff:10.0.0.1", forwardedFor: []string{"1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{peer: "::ffff:8.8.8.8", forwardedFor: []string{"1.1.1.1"}, want: "8.8.8.8"})
	f(testCase{peer: "fe80::1%eth0", forwardedFor: []string{"1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{peer: "172.31.0.1", forwardedFor: []string{"1.1.1.1"}, want: "1.1.1.1"})
	f(testCase{peer: "172.32.0.1", forwardedFor: []string{"1.1.1.1"}, want: "172.32.0.1"})
	f(testCase{peer: "192.0.2.2", forwardedFor: []string{"1.1.1.1"}, want: "192.0.2.2"})
}

func TestNewResolverErrors(t *testing.T) {
	t.Parallel()
	f := func(want string, trusted ...string) {
		t.Helper()
		t.Run(testutil.CaseName(trusted), func(t *testing.T) {
			t.Helper()
			if _, err := NewResolver(trusted, DefaultIPv6Prefix); err == nil || err.Error() != want {
				t.Errorf("got  %v\nwant %s", err, want)
			}
		})
	}
	const must = "must be an address or a CIDR such as 10.0.0.0/8, got "
	f("trusted_proxies[0]: "+must+`""`, "")
	f("trusted_proxies[1]: "+must+`"10.0.0.0/33"`, "10.0.0.0/8", "10.0.0.0/33")
	f("trusted_proxies[0]: "+must+`"proxy"`+"\ntrusted_proxies[2]: "+must+`"10/8"`, "proxy", "10.0.0.1", "10/8")
	f("trusted_proxies[0]: "+must+`"fe80::1%eth0"`, "fe80::1%eth0")
	f("trusted_proxies[0]: "+must+`"::ffff:0.0.0.0/95"`, "::ffff:0.0.0.0/95")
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
	a := newTestAddresses(t, "10.1.2.3/8", "2001:db8::/32")
	f := func(addr string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := a.IsTrustedProxy(netip.MustParseAddr(addr)); got != want {
				t.Errorf("%s: got %v", addr, got)
			}
		})
	}
	f("10.200.0.1", true)
	f("11.0.0.1", false)
	f("::ffff:10.0.0.1", true)
	f("2001:db8::1%eth0", true)
	f("2001:db9::1", false)
	if a.IsTrustedProxy(netip.Addr{}) {
		t.Error("no address at all is trusted")
	}
}

func TestLimitKey(t *testing.T) {
	t.Parallel()
	a := newTestAddresses(t)
	f := func(addr netip.Addr, want string) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := a.LimitKey(addr); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
	f(netip.MustParseAddr("1.2.3.4"), "1.2.3.4")
	f(netip.MustParseAddr("::ffff:1.2.3.4"), "1.2.3.4")
	f(netip.MustParseAddr("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64")
	f(netip.MustParseAddr("2001:db8:1:2:ffff::1"), "2001:db8:1:2::/64")
	f(netip.MustParseAddr("2001:db8:1:3::1"), "2001:db8:1:3::/64")
	f(netip.MustParseAddr("fe80::1%eth0"), "fe80::/64")
	f(netip.Addr{}, "unknown")
	a.prefix = 56
	f(netip.MustParseAddr("2001:db8:1:2ff::1"), "2001:db8:1:200::/56")
	f(netip.MustParseAddr("1.2.3.4"), "1.2.3.4")
	a.prefix = 128
	f(netip.MustParseAddr("2001:db8::1"), "2001:db8::1/128")
}

// Clients of one IPv6 network count as one. Trusted proxies are not counted.
func TestLimitAddr(t *testing.T) {
	t.Parallel()
	a := newTestAddresses(t, "10.0.0.0/8")
	f := func(addr, want string) {
		t.Helper()
		t.Run(testutil.CaseName(addr), func(t *testing.T) {
			t.Helper()
			if got := a.LimitAddr(netip.MustParseAddr(addr)); got.String() != want {
				t.Errorf("%s: got %s, want %s", addr, got, want)
			}
		})
	}
	f("1.2.3.4", "1.2.3.4")
	f("::ffff:1.2.3.4", "1.2.3.4")
	f("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::")
	f("fe80::1%eth0", "fe80::")
	f("10.1.2.3", "invalid IP")
}

func FuzzClientIP(f *testing.F) {
	a := newTestAddresses(f, "10.0.0.0/8", "fd00::/8")
	peer := netip.MustParseAddr("10.0.0.1")
	f.Add("1.1.1.1, 10.0.0.2", "[fd00::1]:80")
	f.Add("a,b,,", "%")
	f.Add("[", "]:")
	f.Fuzz(func(t *testing.T, first, second string) {
		got, _ := a.ClientIP(peer, [][]byte{[]byte(first), []byte(second)})
		if !got.IsValid() || got.Zone() != "" || got.Is4In6() {
			t.Fatalf("got %v", got)
		}
		// The entry that a trusted proxy appends decides, whatever the client sends.
		for _, appended := range []string{"1.2.3.4", "[1.2.3.4]:5, 10.9.9.9"} {
			got, chain := a.ClientIP(peer, [][]byte{[]byte(first), []byte(second + "," + appended)})
			if got.String() != "1.2.3.4" || chain != appended {
				t.Fatalf("%q, %q: got %v and the chain %q", first, second, got, chain)
			}
		}
	})
}

func BenchmarkClientIP(b *testing.B) {
	a := newTestAddresses(b, "10.0.0.0/8", "192.168.0.0/16", "fd00::/8")
	peer := netip.MustParseAddr("10.0.0.1")
	lines := [][]byte{[]byte("9.9.9.9, 203.0.113.7, 10.0.0.2")}
	b.ReportAllocs()
	for b.Loop() {
		a.ClientIP(peer, lines)
	}
}
