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

	type testCase struct {
		config   Config
		wantAddr string
		wantPort int
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.wantAddr, test.wantPort), func(t *testing.T) {
			t.Helper()
			conf := memberlist.DefaultLANConfig()
			if err := setAddrs(conf, test.config); err != nil {
				t.Fatal(err)
			}
			if conf.AdvertiseAddr != test.wantAddr || conf.AdvertisePort != test.wantPort {
				t.Errorf("%v: advertises %s port %d, want %s port %d",
					test.config, conf.AdvertiseAddr, conf.AdvertisePort, test.wantAddr, test.wantPort)
			}
		})
	}

	f(testCase{config: Config{Bind: "127.0.0.1:5"}, wantAddr: "127.0.0.1", wantPort: 5})
	f(testCase{config: Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3:6"}, wantAddr: "10.1.2.3", wantPort: 6})
	f(testCase{config: Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3:0"}, wantAddr: "10.1.2.3", wantPort: 5})
	f(testCase{config: Config{Bind: "0.0.0.0:5", Advertise: "10.1.2.3"}, wantAddr: "10.1.2.3", wantPort: 5})
	f(testCase{config: Config{Bind: "0.0.0.0:5", Advertise: "fd00::7"}, wantAddr: "fd00::7", wantPort: 5})
	f(testCase{config: Config{Bind: "0.0.0.0:5", Advertise: "[fd00::7]:6"}, wantAddr: "fd00::7", wantPort: 6})
	f(testCase{config: Config{Bind: "[::1]:5"}, wantAddr: "::1", wantPort: 5})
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

	type testCase struct {
		name       string
		advertised string
		routes     string // the local address of each route to a peer
		want       bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(test.name, func(t *testing.T) {
			t.Helper()
			var to []route
			for _, r := range strings.Fields(test.routes) {
				to = append(to, route{local: netip.MustParseAddr(r)})
			}
			if got := shouldRebind(netip.MustParseAddr(test.advertised), to); got != test.want {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}

	f(testCase{name: "the peers are reached from here", advertised: "10.0.0.1", routes: "10.0.0.1", want: false})
	f(testCase{name: "one of them is", advertised: "10.0.0.1", routes: "10.9.0.1 10.0.0.1", want: false})
	f(testCase{name: "another network", advertised: "10.0.0.1", routes: "10.9.0.1", want: true})
	f(testCase{name: "no network at all", advertised: "10.0.0.1", want: false})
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

	type testCase struct {
		local localAddrs
		addr  string
		want  bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.addr, test.want), func(t *testing.T) {
			t.Helper()
			if got := test.local.has(netip.MustParseAddrPort(test.addr)); got != test.want {
				t.Errorf("%v has %s: got %v, want %v", test.local.bind, test.addr, got, test.want)
			}
		})
	}

	f(testCase{local: everywhere, addr: "10.9.9.9:7000", want: true})
	f(testCase{local: everywhere, addr: "127.0.0.1:7946", want: true})
	f(testCase{local: everywhere, addr: "127.0.0.1:7947", want: false})
	f(testCase{local: everywhere, addr: "203.0.113.7:7946", want: false})
	f(testCase{local: one, addr: "127.0.0.1:7946", want: true})
	f(testCase{local: one, addr: "127.0.0.2:7946", want: false})
	f(testCase{local: foreign, addr: "10.9.9.9:7000", want: true})
	f(testCase{local: foreign, addr: "127.0.0.1:7946", want: false})
	after := interfaceAddrs()
	for _, ip := range before {
		if slices.Contains(after, ip) { // other programs may add and remove interfaces meanwhile
			f(testCase{local: everywhere, addr: netip.AddrPortFrom(ip, 7946).String(), want: true})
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
