package cluster

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
)

// maxRebindProbes is how many peers checkAdvertisedAddr tries to connect to, in order to confirm a new address.
const maxRebindProbes = 4

// These constants tune SWIM's failure detection. A member that misses a probe is suspected, and counts as failed unless
// it refutes the suspicion in time. memberlist's defaults are too slow when several members go down together: a
// suspicion lasts 24 seconds unless other members confirm it, and those members are gone too.
const (
	probeInterval   = 700 * time.Millisecond
	pingTimeout     = 400 * time.Millisecond // after this time, other members are asked to probe
	suspicionProbes = 6                      // probe intervals per suspicion: 4.2 s, times log10(members) above 10
	// maxProbeSlowdown limits how much slower a node probes after its probes have failed. memberlist takes failed
	// probes for a sign that the node itself is overloaded, but they also fail when several members crash at once.
	maxProbeSlowdown = 2
	// gossipFanout is how many members each member tells about a membership change. It is above memberlist's default,
	// with which a suspected node's refutation fails to reach some member one time in 25, in a cluster of five. That
	// member then drops a healthy node. See TestStalledPeerStaysMember.
	gossipFanout = 6
)

// instance is a memberlist instance, which has a fixed address. A node whose address changes starts a new instance. An
// instance is not modified after it is stored.
type instance struct {
	list      *memberlist.Memberlist
	transport *transport.Transport // nil if Options.Transport is used
	addr      string               // advertised ip:port
	port      int
	local     localAddrs
}

// open starts the first instance and the workers.
func (p *Peer) open() error {
	if _, err := p.keys.Replace(p.options.Config.SecretKey); err != nil {
		return fmt.Errorf("cannot use secret_key: %w", err)
	}

	conf := p.memberlistConfig()
	if err := setAddrs(conf, p.options.Config); err != nil {
		return err
	}
	if err := p.startInstance(conf); err != nil {
		return err
	}

	p.workers.Go(p.receive)
	p.workers.Go(p.logChanges)
	p.workers.Go(p.watchReachability)
	return nil
}

// startInstance opens the gossip port, creates a memberlist and stores it in p.instance. memberlist calls the delegate
// before Create returns, when p.instance is not set yet, so the delegate must not use it.
func (p *Peer) startInstance(conf *memberlist.Config) error {
	if conf.Transport == nil {
		t, err := transport.Listen(conf, &p.keys, p.rejections.add, p.metrics.dropped.Inc)
		if err != nil {
			return fmt.Errorf("cannot gossip on %s: %w", p.options.Config.Bind, err)
		}
		conf.Transport = t
	}

	list, err := memberlist.Create(conf)
	if err != nil {
		_ = conf.Transport.Shutdown() // err has the cause
		return fmt.Errorf("cannot gossip on %s: %w", p.options.Config.Bind, err)
	}

	own, _ := conf.Transport.(*transport.Transport)
	addr := list.LocalNode().FullAddress().Addr
	p.instance.Store(&instance{
		list:      list,
		transport: own,
		addr:      addr,
		port:      conf.BindPort,
		local:     newLocalAddrs(conf.BindAddr, conf.BindPort, addr),
	})

	p.needsRebind.Store(false)
	p.publishMeta() // the metadata may have changed since Create read it
	return nil
}

// memberlistConfig returns the configuration for a new instance, without its addresses. It resets the member table.
func (p *Peer) memberlistConfig() *memberlist.Config {
	o := p.options
	conf := memberlist.DefaultLANConfig()
	d := delegate{p: p, generation: p.table.reset()}

	conf.Name = o.Name
	conf.Label = o.Config.Label
	conf.Transport = o.Transport
	conf.Delegate = d
	conf.Events = d
	conf.Ping = d

	conf.TCPTimeout = tcpTimeout
	conf.PushPullInterval = antiEntropyInterval
	conf.GossipInterval = gossipInterval
	conf.ProbeInterval = probeInterval
	conf.ProbeTimeout = pingTimeout
	conf.AwarenessMaxMultiplier = maxProbeSlowdown
	conf.SuspicionMult = suspicionProbes
	conf.SuspicionMaxTimeoutMult = 1
	conf.GossipNodes = gossipFanout
	conf.RetransmitMult = gossipFanout

	conf.DeadNodeReclaimTime = nameReclaimTime
	conf.EnableCompression = false // messages are small, so it would cost more than it saves
	conf.Logger = log.New(newLogWriter(o.Log, p.rejections), "", 0)

	if o.tune != nil {
		o.tune(conf)
	}
	return conf
}

// autoAdvertise reports whether the advertised address was detected instead of configured.
func (p *Peer) autoAdvertise() bool {
	bind, err := parseAddr(p.options.Config.Bind)
	return err == nil && bind.Addr().IsUnspecified() && p.options.Config.Advertise == ""
}

// advertisedAddrGone reports whether the advertised address was detected automatically, and no network interface has it
// any more.
func (p *Peer) advertisedAddrGone() bool {
	if !p.autoAdvertise() {
		return false
	}

	advertised, err := netip.ParseAddrPort(p.instance.Load().addr)
	current := interfaceAddrs()
	return err == nil && len(current) > 0 && !slices.Contains(current, advertised.Addr())
}

// checkAdvertisedAddr switches to another advertised address if the detected one is not on the network that leads to
// the peers. That happens when a container is attached to another network, or when DNS was not ready at startup.
//
// It switches only after a peer has accepted a connection from the new address, because even an isolated machine has
// routes to all peers. allResolved is false if peers is incomplete because a lookup has failed.
func (p *Peer) checkAdvertisedAddr(ctx context.Context, peers []netip.AddrPort, allResolved bool) error {
	if !p.autoAdvertise() {
		return nil
	}

	current := p.instance.Load()
	advertised, err := netip.ParseAddrPort(current.addr)
	if err != nil {
		return fmt.Errorf("cannot parse own address %q: %w", current.addr, err)
	}

	// If some lookups have failed, the peers that did resolve may all be on another network than the current members.
	// So keep an address that still exists and has members.
	hasLostAddr := p.advertisedAddrGone() || p.needsRebind.Load()
	if !allResolved && p.Size() > 1 && !hasLostAddr {
		return nil
	}

	// Use the addresses of lost members only if this node has no other peers or has lost its address. They are less
	// reliable, because those members may have advertised the wrong network themselves.
	hasNobodyElse := len(peers) == 0 && p.Size() == 1
	if hasNobodyElse || hasLostAddr {
		peers = append(p.table.lostAddrs(), peers...)
	}

	routes := routesTo(peers)
	if !p.needsRebind.Load() && !shouldRebind(advertised.Addr(), routes) {
		return nil
	}

	for _, r := range routes[:min(len(routes), maxRebindProbes)] {
		local, ok := r.probe(ctx)
		if !ok {
			continue
		}
		if local == advertised.Addr() && !p.needsRebind.Load() {
			return nil // the network has changed since routesTo
		}
		return p.rebind(local)
	}
	return nil
}

// shouldRebind reports whether all routes to the peers start at an address other than the advertised one. Having
// members does not prove that the advertised address is right, because they may have found this node through DNS.
func shouldRebind(advertised netip.Addr, routes []route) bool {
	// Ignore routes to this machine itself, unless there are no others. /etc/hosts can map the node's own name to any
	// of its networks, so such a route says little about where the peers are.
	toOthers := slices.DeleteFunc(slices.Clone(routes), func(r route) bool { return r.local == r.peer.Addr() })
	if len(toOthers) > 0 {
		routes = toOthers
	}

	startsThere := func(r route) bool { return r.local == advertised }
	return len(routes) > 0 && !slices.ContainsFunc(routes, startsThere)
}

// rebind replaces the instance with one that has a new address and the same name, because memberlist does not allow a
// live member to change its address. The node loses its members until it has joined them again.
func (p *Peer) rebind(to netip.Addr) error {
	p.rebindMu.Lock()
	defer p.rebindMu.Unlock()

	if p.ctx.Err() != nil {
		return nil // Leave has begun
	}

	old := p.instance.Load()
	p.log.Warn().Str("from", old.addr).Stringer("to", to).Msg("own address changed, rejoining the cluster")
	p.closeInstance(old)

	conf := p.memberlistConfig()
	conf.BindAddr = old.local.bind.Addr().String()
	conf.BindPort = old.port
	conf.AdvertiseAddr = to.String()
	conf.AdvertisePort = old.port
	return p.startInstance(conf)
}

// closeInstance leaves the cluster and shuts down an instance, before rebind starts the next one. It does nothing if
// the instance is already closed, because memberlist panics if Leave is called after Shutdown.
func (p *Peer) closeInstance(s *instance) {
	wasClosed := p.needsRebind.Swap(true)
	if wasClosed {
		return
	}

	// Connections from the old address may be dead, so send the leave message over new ones.
	if s.transport != nil {
		s.transport.Reconnect()
	}
	if err := s.list.Leave(leaveBroadcastTimeout); err != nil {
		p.log.Debug().Err(err).Msg("leave message for the old address was not acknowledged by any peer")
	}
	if err := s.list.Shutdown(); err != nil {
		p.log.Debug().Err(err).Msg("cannot close gossip at the old address")
	}
}

// delegate receives memberlist's callbacks. It is a separate type so that Peer does not export them. The callbacks must
// neither block nor call memberlist, because memberlist may hold its lock.
type delegate struct {
	p          *Peer
	generation int // the member table's generation when the instance was created
}

func (d delegate) NodeMeta(int) []byte { return d.p.ownMeta().encode() }

func (d delegate) NotifyMsg(msg []byte) { d.p.enqueue(msg) }

// GetBroadcasts returns nothing, because messages are sent directly (see [Peer.Send]). Gossiping them as well would
// only repeat them over the connections that have already carried them.
func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }

func (d delegate) LocalState(bool) []byte { return d.p.fullState() }

func (d delegate) MergeRemoteState(buf []byte, _ bool) {
	d.p.dispatch(buf)
	d.p.joiner.setSynced()
}

func (d delegate) NotifyJoin(n *memberlist.Node) { d.p.table.record(d.generation, n) }

func (d delegate) NotifyUpdate(n *memberlist.Node) { d.p.table.record(d.generation, n) }

func (d delegate) NotifyLeave(n *memberlist.Node) { d.p.table.remove(d.generation, n.Name) }
