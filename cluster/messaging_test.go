package cluster

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/go-api-gateway-pro/gateway/internal/wire"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Each connection costs a TLS handshake. The peers reach each other only through recorders, which count connections.
func TestMessagesUseOpenConnections(t *testing.T) {
	t.Parallel()
	const size = 6

	var (
		peers      []*Peer
		recorders  []*recorder
		addrs      []string
		broadcasts []func([]byte)
		received   atomic.Int64 // bytes
	)

	for i, port := range testutil.Ports(t, size) {
		opts := peerOptions(fmt.Sprint("node-", i), addrs...)
		opts.Config.Bind = fmt.Sprint("127.0.0.1:", port)
		relay := startRecorder(t, opts.Config.Bind)
		opts.Config.Advertise = relay.addr
		opts.rejoin = time.Hour                     // a further attempt to join would open a connection
		opts.tune = func(conf *memberlist.Config) { // nothing else opens connections
			fastGossip(conf)
			conf.PushPullInterval = 0
			conf.ProbeInterval = 0
		}

		peer := startPeer(t, opts)
		broadcasts = append(broadcasts, peer.Handle("topic", func(msg []byte) error {
			received.Add(int64(len(msg)))
			return nil
		}))
		join(t, peer)

		peers = append(peers, peer)
		recorders = append(recorders, relay)
		addrs = append(addrs, relay.addr)
	}

	for _, peer := range peers {
		testutil.Eventually(t, "the peer sees all members", func() bool { return peer.Size() == size })
	}

	type burst struct {
		senders  int
		messages int // per sender
		length   int // bytes per message
	}

	// sendAndCountConnections broadcasts a burst, and returns how many connections were opened since the test began.
	sendAndCountConnections := func(load burst) (connections int) {
		t.Helper()
		received.Store(0)
		for _, broadcast := range broadcasts[:load.senders] {
			for range load.messages {
				broadcast(make([]byte, load.length))
			}
		}

		want := int64(load.senders * load.messages * load.length * (size - 1)) // each goes to all other peers
		testutil.Eventually(t, "each message has arrived once", func() bool { return received.Load() == want })

		for _, relay := range recorders {
			connections += len(relay.streams())
		}
		return connections
	}

	// The first messages open the connections. Neither many nor large messages may open more.
	open := sendAndCountConnections(burst{senders: size, messages: 1, length: 1})
	for _, load := range []burst{
		{senders: size, messages: 100, length: 1 << 10},
		{senders: size, messages: 2, length: 60 << 10},
		{senders: 1, messages: 1, length: 4 << 20}, // MaxMessageBytes
	} {
		if got := sendAndCountConnections(load); got != open {
			t.Errorf("messages of %d bytes have opened %d connections, want 0", load.length, got-open)
		}
	}
}

// Send checks the size before it looks for the receivers, so "b" need not exist.
func TestOversizedMessageIsCounted(t *testing.T) {
	t.Parallel()
	p := startPeer(t, peerOptions("a"))

	p.Send([]string{"b"}, "topic", make([]byte, MaxMessageBytes+1))

	if got := counterValue(t, p.metrics.dropped); got != 1 {
		t.Errorf("got %v dropped, want 1", got)
	}
}

// The full state that members exchange has what AddState has registered. A topic from Handle has only messages.
func TestTopicsAreNotPartOfTheFullState(t *testing.T) {
	t.Parallel()
	p := startPeer(t, Options{Name: "a"})
	p.Handle("topic", func([]byte) error { return nil })

	// An empty state has only the version byte.
	if got := p.fullState(); !bytes.Equal(got, []byte{wire.Version}) {
		t.Errorf("got the full state %q, want an empty one", got)
	}
}
