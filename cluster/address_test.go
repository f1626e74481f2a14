package cluster

import (
	"net/netip"
	"slices"
	"strconv"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An advertised address without a port, or with port 0, gets the port of the bind address.
func TestAdvertisedAddressDefaultsToBindAddress(t *testing.T) {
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
func TestDetectedAddressIsNeverUnspecified(t *testing.T) {
	t.Parallel()
	f := func(name string, peers []string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			if ip := detectAddr(peers); !ip.IsValid() || ip.IsUnspecified() {
				t.Errorf("with the peers %q: got %v, want a specific address", peers, ip)
			}
		})
	}

	f("no peers", nil)
	f("no usable peer", []string{"", "127.0.0.1:1", unknownHost + ":1"})
	f("a peer in another network", []string{"192.0.2.1:7946"})
}

// To rebind is to advertise another address. A node without any route has no better one, and keeps its own.
func TestNodeRebindsIfNoRouteToAPeerStartsAtItsAddress(t *testing.T) {
	t.Parallel()
	advertised := netip.MustParseAddr("10.0.0.1")
	fromAdvertised := route{local: advertised}
	fromElsewhere := route{local: netip.MustParseAddr("10.9.0.1")}

	f := func(name string, routesToPeers []route, want bool) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			if got := shouldRebind(advertised, routesToPeers); got != want {
				t.Errorf("with the routes %v: got %t, want %t", routesToPeers, got, want)
			}
		})
	}

	f("the peers are reached from here", []route{fromAdvertised}, false)
	f("one of them is", []route{fromElsewhere, fromAdvertised}, false)
	f("another network", []route{fromElsewhere}, true)
	f("no network at all", nil, false)
}

// The join list may resolve to the node itself. That route says nothing about the network of the other peers.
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

func TestProbeSucceedsOnlyWhilePeerListens(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, peerOptions("a"))
	toPeer := route{peer: netip.MustParseAddrPort(peer.Addr())}

	// probe returns the local address of its connection. It has a timeout, so a busy machine may need several.
	testutil.Eventually(t, "the peer responds in time", func() bool {
		local, ok := toPeer.probe(t.Context())
		return ok && local == netip.MustParseAddr("127.0.0.1")
	})

	// A probe connects without a key, but must not look like an intruder.
	if got := counterValue(t, peer.metrics.rejected.WithLabelValues("key")); got != 0 {
		t.Errorf("the probes were counted as %v rejected peers", got)
	}

	if err := peer.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, ok := toPeer.probe(t.Context()); ok {
		t.Errorf("%s responds after it left", toPeer.peer)
	}
}

func TestRoutesToPeersOmitLoopback(t *testing.T) {
	t.Parallel()
	if got := routesTo([]netip.AddrPort{netip.MustParseAddrPort("127.0.0.9:1")}); len(got) != 0 {
		t.Errorf("got routes %v to loopback, want none: other machines cannot use them", got)
	}

	// The route to each other IPv4 address of this machine starts at that address.
	for _, ip := range interfaceAddrs() {
		if ip.IsLoopback() || !ip.Is4() {
			continue
		}
		if got := routesTo([]netip.AddrPort{netip.AddrPortFrom(ip, 1)}); len(got) != 1 || got[0].local != ip {
			t.Errorf("to itself at %s: got %v, want one route from there", ip, got)
		}
	}
}

// A node must recognize its own addresses in the join list.
func TestLocalAddrsAreTheBoundAndAdvertisedOnes(t *testing.T) {
	t.Parallel()
	interfacesBefore := interfaceAddrs()

	// The arguments are the IP address and the port that the node listens on, and the address that it advertises.
	allInterfaces := newLocalAddrs("0.0.0.0", 7946, "10.9.9.9:7000").withInterfaces()
	onlyLoopback := newLocalAddrs("127.0.0.1", 7946, "127.0.0.1:7946").withInterfaces()
	notListening := newLocalAddrs("", 0, "10.9.9.9:7000").withInterfaces()

	f := func(local localAddrs, addr string, want bool) {
		t.Helper()
		t.Run(testutil.CaseName(addr, want), func(t *testing.T) {
			t.Helper()
			if got := local.has(netip.MustParseAddrPort(addr)); got != want {
				t.Errorf("%v has %s: got %v, want %v", local.bind, addr, got, want)
			}
		})
	}

	f(allInterfaces, "10.9.9.9:7000", true)
	f(allInterfaces, "127.0.0.1:7946", true)
	f(allInterfaces, "127.0.0.1:7947", false)
	f(allInterfaces, "203.0.113.7:7946", false)
	f(onlyLoopback, "127.0.0.1:7946", true)
	f(onlyLoopback, "127.0.0.2:7946", false)
	f(notListening, "10.9.9.9:7000", true)
	f(notListening, "127.0.0.1:7946", false)

	// A node that listens on 0.0.0.0 also has each address of this machine.
	interfacesAfter := interfaceAddrs()
	for _, ip := range interfacesBefore {
		if slices.Contains(interfacesAfter, ip) { // other programs may add and remove interfaces meanwhile
			f(allInterfaces, netip.AddrPortFrom(ip, 7946).String(), true)
		}
	}
}

// A member that has contacted this node does not prove that it can reach the advertised address. So the node moves to
// the network of its join list, but only once all names in that list resolve.
func TestNodeWithMembersCorrectsItsAddress(t *testing.T) {
	t.Parallel()
	addrs := interfaceAddrs()
	i := slices.IndexFunc(addrs, func(ip netip.Addr) bool { return ip.Is4() && ip.IsGlobalUnicast() })
	if i < 0 {
		t.Skip("this machine has only the loopback network")
	}
	machineIP := addrs[i]

	opts := peerOptions("a")
	// Only a node that listens on all addresses detects its own, and that needs a key.
	opts.Config.Bind = "0.0.0.0:" + strconv.Itoa(testutil.Ports(t, 1)[0])
	opts.Config.SecretKey = Keys{"a key of more than thirty-two bytes"}
	peer := startPeer(t, opts)

	// The node advertises loopback, and has a member all the same.
	if err := peer.rebind(netip.MustParseAddr("127.0.0.1")); err != nil {
		t.Fatal(err)
	}
	peer.table.record(peer.table.reset(), newNode("b")) // reset returns the generation that record needs

	// Its join list resolves to the machine's real network, where its own port answers the probe.
	rightAddr := netip.AddrPortFrom(machineIP, uint16(peer.instance.Load().port))
	joinAddrs := []netip.AddrPort{rightAddr}

	allResolved := false
	err := peer.checkAdvertisedAddr(t.Context(), joinAddrs, allResolved)
	if err != nil || peer.Addr() == rightAddr.String() {
		t.Errorf("got %s and %v, want no change while some names do not resolve", peer.Addr(), err)
	}

	allResolved = true
	// The check probes that address with a timeout, so a busy machine may need several.
	testutil.Eventually(t, "the node advertises the network of its peers", func() bool {
		err := peer.checkAdvertisedAddr(t.Context(), joinAddrs, allResolved)
		return err == nil && peer.Addr() == rightAddr.String()
	})
}
