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
		o := options(fmt.Sprint("node-", i), addrs...)
		o.Config.Bind = fmt.Sprint("127.0.0.1:", port)
		r := startRecorder(t, o.Config.Bind)
		o.Config.Advertise = r.addr
		o.rejoin = time.Hour
		o.tune = func(conf *memberlist.Config) { // nothing else opens connections
			fastGossip(conf)
			conf.PushPullInterval = 0
			conf.ProbeInterval = 0
		}
		p := start(t, o)
		broadcasts = append(broadcasts, p.Handle("topic", func(msg []byte) error {
			received.Add(int64(len(msg)))
			return nil
		}))
		join(t, p)

		peers = append(peers, p)
		recorders = append(recorders, r)
		addrs = append(addrs, r.addr)
	}
	for _, p := range peers {
		testutil.Eventually(t, "the peer sees all members", func() bool { return p.Size() == size })
	}

	type burst struct {
		senders  int
		messages int // per sender
		length   int // bytes per message
	}
	send := func(b burst) (connections int) {
		t.Helper()
		received.Store(0)
		for _, broadcast := range broadcasts[:b.senders] {
			for range b.messages {
				broadcast(make([]byte, b.length))
			}
		}
		want := int64(b.senders * b.messages * b.length * (size - 1))
		testutil.Eventually(t, "each message has arrived once", func() bool { return received.Load() == want })
		for _, r := range recorders {
			connections += len(r.streams())
		}
		return connections
	}

	open := send(burst{senders: size, messages: 1, length: 1})
	for _, b := range []burst{
		{senders: size, messages: 100, length: 1 << 10},
		{senders: size, messages: 2, length: 60 << 10},
		{senders: 1, messages: 1, length: 4 << 20},
	} {
		if got := send(b); got != open {
			t.Errorf("messages of %d bytes have opened %d connections, want 0", b.length, got-open)
		}
	}
}

func TestOversizedMessageIsCounted(t *testing.T) {
	t.Parallel()
	p := start(t, options("a"))
	p.Send([]string{"b"}, "topic", make([]byte, MaxMessageBytes+1))
	if got := count(t, p.metrics.dropped); got != 1 {
		t.Errorf("got %v dropped, want 1", got)
	}
}

func TestTopicsAreNotPartOfTheFullState(t *testing.T) {
	t.Parallel()
	p := start(t, Options{Name: "a"})
	p.Handle("topic", func([]byte) error { return nil })
	if got := p.fullState(); !bytes.Equal(got, []byte{wire.Version}) {
		t.Errorf("got the full state %q, want an empty one", got)
	}
}
