package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

// probeTimeout limits the connection attempt in route.probe.
const probeTimeout = time.Second

// setAddrs sets the bind and advertise addresses in conf. If the bind address is unspecified (0.0.0.0) and no advertise
// address is configured, it detects one. Left to itself, memberlist would advertise the first private address, which
// may belong to the wrong network.
func setAddrs(conf *memberlist.Config, c Config) error {
	if c.Bind == "" { // Options.Transport is used
		conf.BindAddr = ""
		conf.BindPort = 0
		return nil
	}

	bind, err := parseAddr(c.Bind)
	if err != nil {
		return fmt.Errorf("cannot parse bind address %q: %w", c.Bind, err)
	}
	conf.BindAddr = bind.Addr().String()
	conf.BindPort = int(bind.Port())
	conf.AdvertiseAddr = conf.BindAddr
	conf.AdvertisePort = conf.BindPort

	if c.Advertise != "" {
		advertise, err := parseAdvertise(c.Advertise)
		if err != nil {
			return fmt.Errorf("cannot parse advertise address %q: %w", c.Advertise, err)
		}
		conf.AdvertiseAddr = advertise.Addr().String()
		if advertise.Port() != 0 {
			conf.AdvertisePort = int(advertise.Port())
		}
		return nil
	}

	if bind.Addr().IsUnspecified() {
		conf.AdvertiseAddr = detectAddr(c.Join).String()
	}
	return nil
}

// detectAddr returns the address at which other nodes can probably reach this machine. It prefers the local address on
// the route to a join peer, then a private address, and then any address except loopback. It takes at most three
// seconds. If no name can be resolved in that time, checkAdvertisedAddr corrects the address later.
func detectAddr(join []string) netip.Addr {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()

	for _, peer := range join {
		found, err := lookup(ctx, peer, dns.System)
		if err != nil {
			continue
		}
		if routes := routesTo(found); len(routes) > 0 {
			return routes[0].local
		}
	}

	best := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	for _, ip := range interfaceAddrs() {
		if ip.IsPrivate() && ip.Is4() {
			return ip
		}
		if ip.IsGlobalUnicast() && best.IsLoopback() {
			best = ip
		}
	}
	return best
}

// route is the network route to a peer.
type route struct {
	peer  netip.AddrPort
	local netip.Addr // the address from which this machine reaches the peer
}

// routesTo returns the local address from which this machine would reach each peer. It omits loopback routes, and puts
// routes to this machine itself last. It asks the kernel by connecting a UDP socket, which sends no packets, so a route
// does not prove that the peer exists.
func routesTo(peers []netip.AddrPort) []route {
	var others, own []route
	for _, peer := range peers {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(peer))
		if err != nil {
			continue
		}
		r := route{peer: peer, local: conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()}
		_ = conn.Close()

		if r.local.IsLoopback() {
			continue
		}
		if r.local == peer.Addr() {
			own = append(own, r)
		} else {
			others = append(others, r)
		}
	}
	return append(others, own...)
}

// probe reports whether the peer accepts TCP connections. It also returns the connection's local address, which differs
// from r.local if the network has changed since routesTo.
func (r route) probe(ctx context.Context) (local netip.Addr, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", r.peer.String())
	if err != nil {
		return netip.Addr{}, false
	}
	defer conn.Close()

	local = conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
	return local, true
}

// interfaceAddrs returns the addresses of this machine, or nil after an error.
func interfaceAddrs() []netip.Addr {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}

	var out []netip.Addr
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			out = append(out, p.Addr().Unmap())
		}
	}
	return out
}

// localAddrs recognizes this node's own gossip addresses, so that the node does not try to join itself when a name in
// [Config.Join] resolves to one of them.
type localAddrs struct {
	bind       netip.AddrPort
	advertised string
	interfaces map[netip.Addr]bool
}

func newLocalAddrs(ip string, port int, advertised string) localAddrs {
	addr, err := netip.ParseAddr(ip)
	if err != nil { // Options.Transport is used
		return localAddrs{advertised: advertised}
	}
	return localAddrs{bind: netip.AddrPortFrom(addr, uint16(port)), advertised: advertised}
}

// withInterfaces returns a copy with the current interface addresses, if the node listens on all of them.
func (l localAddrs) withInterfaces() localAddrs {
	l.interfaces = make(map[netip.Addr]bool)
	if l.bind.Addr().IsUnspecified() {
		for _, ip := range interfaceAddrs() {
			l.interfaces[ip] = true
		}
	}
	return l
}

// has reports whether addr is this node.
func (l localAddrs) has(addr netip.AddrPort) bool {
	if addr == l.bind || addr.String() == l.advertised {
		return true
	}
	if addr.Port() != l.bind.Port() || !l.bind.Addr().IsUnspecified() {
		return false
	}
	return addr.Addr().IsLoopback() || addr.Addr().IsUnspecified() || l.interfaces[addr.Addr()]
}
