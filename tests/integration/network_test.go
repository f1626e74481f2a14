package integration

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/cluster"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// network runs memberlist on the simulated network. Between peers that cannot reach each other, packets are lost and
// connections time out.
type network struct {
	testutil.Network

	bytes atomic.Int64 // sent

	mu           sync.Mutex // guards the fields below
	ports        map[string]*port
	stalled      string // address of a peer whose traffic waits
	stalledUntil time.Time
}

// port is the connection of one peer to the network.
type port struct {
	net     *network
	addr    netip.AddrPort
	packets chan *memberlist.Packet
	streams chan net.Conn
}

var _ memberlist.Transport = (*port)(nil)

// newNetwork returns a network without peers. It must be called inside [synctest.Test].
func newNetwork(t *testing.T) *network {
	// Runs after the peers have left. By then the last attempts of memberlist to connect have ended.
	t.Cleanup(func() { time.Sleep(time.Minute) })
	n := &network{ports: map[string]*port{}}
	n.Delay = n.delay
	return n
}

// attach returns a new port at an address.
func (n *network) attach(addr string) *port {
	p := &port{
		net:     n,
		addr:    netip.MustParseAddrPort(addr),
		packets: make(chan *memberlist.Packet, 1024),
		streams: make(chan net.Conn, 64),
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = p
	return p
}

// stall holds back the packets from and to a peer for a time, as if its process were paused. Streams fail meanwhile.
func (n *network) stall(peer int, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stalled = address(peer)
	n.stalledUntil = time.Now().Add(d)
}

// delay returns how long a stall still holds back the traffic between two addresses.
func (n *network) delay(from, to string) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stalled != from && n.stalled != to {
		return 0
	}
	return max(0, time.Until(n.stalledUntil))
}

// reach returns the port of an address, or nil if it cannot be reached.
func (n *network) reach(from, to string) *port {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.CanReach(from, to) {
		return nil
	}
	return n.ports[to]
}

func (p *port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.addr.Addr().AsSlice(), int(p.addr.Port()), nil
}

// WriteTo sends a packet, which is lost if the receiver cannot be reached.
func (p *port) WriteTo(b []byte, to string) (time.Time, error) {
	p.net.bytes.Add(int64(len(b)))
	if dst := p.net.reach(p.addr.String(), to); dst != nil {
		buf := bytes.Clone(b)
		p.net.Send(p.addr.String(), to, func() {
			packet := &memberlist.Packet{Buf: buf, From: net.UDPAddrFromAddrPort(p.addr), Timestamp: time.Now()}
			select {
			case dst.packets <- packet:
			default: // lost, as when a socket buffer is full
			}
		})
	}
	return time.Now(), nil
}

// DialTimeout opens a stream, or waits for the timeout if the receiver cannot be reached or is stalled.
func (p *port) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	dst := p.net.reach(p.addr.String(), to)
	if dst == nil || p.net.delay(p.addr.String(), to) > 0 {
		time.Sleep(timeout)
		return nil, fmt.Errorf("cannot connect to %s within %s", to, timeout)
	}

	here, there := net.Pipe()
	dst.accept(&countedConn{Conn: there, net: p.net})
	return &countedConn{Conn: here, net: p.net}, nil
}

// accept closes a connection if the peer has stopped.
func (p *port) accept(conn net.Conn) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if p.net.ports[p.addr.String()] != p {
		_ = conn.Close()
		return
	}
	p.streams <- conn
}

func (p *port) PacketCh() <-chan *memberlist.Packet { return p.packets }
func (p *port) StreamCh() <-chan net.Conn           { return p.streams }

// Shutdown detaches the port from the network.
func (p *port) Shutdown() error {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	delete(p.net.ports, p.addr.String())
	for len(p.streams) > 0 { // the peer no longer reads them
		_ = (<-p.streams).Close()
	}
	return nil
}

// countedConn counts the bytes that are written to a connection.
type countedConn struct {
	net.Conn
	net *network
}

// Write adds to the bytes of the network.
func (c *countedConn) Write(b []byte) (int, error) {
	c.net.bytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}

// seed is the number of a peer in a join list.
type seed int

// startPeer starts the peer with a number and a join list, and with the timeouts of production. It leaves when the test
// ends.
func (n *network) startPeer(t *testing.T, number int, join ...seed) *cluster.Peer {
	t.Helper()
	return n.startPeerWith(t, number, func(o *cluster.Options) {
		for _, other := range join {
			o.Config.Join = append(o.Config.Join, address(int(other)))
		}
	})
}

// startPeerWith is like startPeer, but change sets the join list and any other options.
func (n *network) startPeerWith(t *testing.T, number int, change func(*cluster.Options)) *cluster.Peer {
	t.Helper()
	options := cluster.Options{
		Config: cluster.Config{
			Bind:      address(number),
			Label:     "test",
			SecretKey: cluster.Keys{"a passphrase for the tests alone"},
		},
		Name:      fmt.Sprintf("node-%d", number),
		Version:   "v1",
		Log:       zerolog.New(os.Stderr).Level(zerolog.Disabled),
		Transport: n.attach(address(number)),
	}
	change(&options)

	peer, err := cluster.New(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Leave(context.Background()) })
	peer.Join(t.Context())
	return peer
}

// address returns the gossip address of the peer with a number, from 1.
func address(number int) string { return fmt.Sprintf("10.0.0.%d:7946", number) }
