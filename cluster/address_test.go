package cluster

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func node(name string) *memberlist.Node {
	return &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: 7946}
}

func TestSetAddrs(t *testing.T) {
	t.Parallel()
	f := func(c Config, wantAddr string, wantPort int) {
		t.Helper()
		t.Run(testutil.CaseName(wantAddr, wantPort), func(t *testing.T) {
			t.Helper()
			conf := memberlist.DefaultLANConfig()
			if err := setAddrs(conf, c); err != nil {
				t.Fatal(err)
			}
			if conf.AdvertiseAddr != wantAddr || conf.AdvertisePort != wantPort {
				t.Errorf("%v: advertises %s port %d, want %s port %d", c, conf.AdvertiseAddr, conf.AdvertisePort, wantAddr, wantPort)
			}
		})
	}
	f(Config{Bind: "127.0.0.1:5"}, "127.0.0.1", 5)
	f(Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3:6"}, "10.1.2.3", 6)
	f(Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3:0"}, "10.1.2.3", 5)
	f(Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3"}, "10.1.2.3", 5)
	f(Config{Bind: "0.0.0.0:5", Advertise: "fd00::7"}, "fd00::7", 5)
	f(Config{Bind: "0.0.0.0:5", Advertise: "[fd00::7]:6"}, "fd00::7", 6)
	f(Config{Bind: "[::1]:5"}, "::1", 5)
}

// Whatever networks the machine has, the advertised address is one of them and not 0.0.0.0.
func TestReachable(t *testing.T) {
	t.Parallel()
	for _, peers := range [][]string{nil, {"", "127.0.0.1:1", unknownHost + ":1"}, {"192.0.2.1:7946"}} {
		t.Run(testutil.CaseName(peers), func(t *testing.T) {
			if ip := detectAddr(peers); !ip.IsValid() || ip.IsUnspecified() {
				t.Errorf("%q: got %v", peers, ip)
			}
		})
	}
}

func TestShouldRebind(t *testing.T) {
	t.Parallel()
	f := func(what, here, routes string, want bool) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			var to []route
			for _, r := range strings.Fields(routes) {
				to = append(to, route{local: netip.MustParseAddr(r)})
			}
			if got := shouldRebind(netip.MustParseAddr(here), to); got != want {
				t.Errorf("got %v, want %v", got, want)
			}
		})
	}
	f("the peers are reached from here", "10.0.0.1", "10.0.0.1", false)
	f("one of them is", "10.0.0.1", "10.9.0.1 10.0.0.1", false)
	f("another network", "10.0.0.1", "10.9.0.1", true)
	f("no network at all", "10.0.0.1", "", false)
}

func TestOwnNameDoesNotConfirmWrongNetwork(t *testing.T) {
	t.Parallel()

	own := netip.MustParseAddrPort("172.18.0.4:7946")
	routes := []route{
		{peer: netip.MustParseAddrPort("10.0.1.2:7946"), local: netip.MustParseAddr("10.0.1.4")},
		{peer: own, local: own.Addr()},
	}
	if !shouldRebind(own.Addr(), routes) {
		t.Error("the node keeps an address from which it reaches only itself")
	}
}

func TestProbe(t *testing.T) {
	t.Parallel()
	p := start(t, options("a"))
	there := route{peer: netip.MustParseAddrPort(p.Addr())}
	testutil.Eventually(t, "the peer responds in time", func() bool {
		local, ok := there.probe(t.Context())
		return ok && local == netip.MustParseAddr("127.0.0.1")
	})
	if got := count(t, p.metrics.rejected.WithLabelValues("key")); got != 0 {
		t.Errorf("the probes were counted as %v rejected peers", got)
	}
	if err := p.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, ok := there.probe(t.Context()); ok {
		t.Errorf("%s responds after it left", there.peer)
	}
}

func TestRoutesTo(t *testing.T) {
	t.Parallel()
	if got := routesTo([]netip.AddrPort{netip.MustParseAddrPort("127.0.0.9:1")}); len(got) != 0 {
		t.Errorf("got routes %v to loopback, want none: other machines cannot use them", got)
	}
	for _, ip := range interfaceAddrs() {
		if ip.IsLoopback() || !ip.Is4() {
			continue
		}
		if got := routesTo([]netip.AddrPort{netip.AddrPortFrom(ip, 1)}); len(got) != 1 || got[0].local != ip {
			t.Errorf("to itself at %s: got %v", ip, got)
		}
	}
}

func TestLocalAddrs(t *testing.T) {
	t.Parallel()
	before := interfaceAddrs()
	everywhere := newLocalAddrs("0.0.0.0", 7946, "10.9.9.9:7000").withInterfaces()
	one := newLocalAddrs("127.0.0.1", 7946, "127.0.0.1:7946").withInterfaces()
	foreign := newLocalAddrs("", 0, "10.9.9.9:7000").withInterfaces()
	f := func(l localAddrs, at string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(at, want), func(t *testing.T) {
			t.Helper()
			if got := l.has(netip.MustParseAddrPort(at)); got != want {
				t.Errorf("%v has %s: got %v, want %v", l.bind, at, got, want)
			}
		})
	}
	f(everywhere, "10.9.9.9:7000", true)
	f(everywhere, "127.0.0.1:7946", true)
	f(everywhere, "127.0.0.1:7947", false)
	f(everywhere, "203.0.113.7:7946", false)
	f(one, "127.0.0.1:7946", true)
	f(one, "127.0.0.2:7946", false)
	f(foreign, "10.9.9.9:7000", true)
	f(foreign, "127.0.0.1:7946", false)
	after := interfaceAddrs()
	for _, ip := range before {
		if slices.Contains(after, ip) { // other programs may add and remove interfaces meanwhile
			f(everywhere, netip.AddrPortFrom(ip, 7946).String(), true)
		}
	}
}

// A member that has contacted this node does not prove that it can reach the advertised address.
func TestNodeWithMembersCorrectsItsAddress(t *testing.T) {
	t.Parallel()
	addrs := interfaceAddrs()
	i := slices.IndexFunc(addrs, func(ip netip.Addr) bool { return ip.Is4() && ip.IsGlobalUnicast() })
	if i < 0 {
		t.Skip("this machine has only the loopback network")
	}
	right := addrs[i]

	o := options("a")
	o.Config.Bind = "0.0.0.0:" + strconv.Itoa(testutil.Ports(t, 1)[0])
	o.Config.SecretKey = Keys{"a key of more than thirty-two bytes"}
	p := start(t, o)

	err := p.rebind(netip.MustParseAddr("127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	p.table.record(p.table.reset(), node("b"))

	peer := netip.AddrPortFrom(right, uint16(p.instance.Load().port))
	err = p.checkAdvertisedAddr(t.Context(), []netip.AddrPort{peer}, false)
	if err != nil || p.Addr() == peer.String() {
		t.Errorf("got %s and %v, want no change while some names do not resolve", p.Addr(), err)
	}

	testutil.Eventually(t, "the node advertises the network of its peers", func() bool {
		err := p.checkAdvertisedAddr(t.Context(), []netip.AddrPort{peer}, true)
		return err == nil && p.Addr() == peer.String()
	})
}
