package cluster

import (
	"bytes"
	"encoding/base64"
	"io"
	"net"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An attacker who records a node's traffic finds neither the state nor the names of the nodes in it.
func TestRecordedGossipCannotBeRead(t *testing.T) {
	t.Parallel()
	receiver := startPeer(t, peerOptions("the-receiver"))
	received := newRecords("the-receiver")
	receiver.AddState("records", received)
	recorder := startRecorder(t, receiver.Addr())

	// The sender joins through the recorder, and joining transfers its record.
	sender := startPeer(t, peerOptions("the-sender", recorder.addr))
	sent := newRecords("the-sender")
	sender.AddState("records", sent)
	sent.Set([]byte("private"))
	join(t, sender)
	testutil.Eventually(t, "the record is received", func() bool { return payloads(received) == "the-sender=private" })

	traffic := bytes.Join(recorder.streams(), nil)
	if len(traffic) == 0 {
		t.Fatal("nothing was recorded")
	}
	payload := base64.StdEncoding.EncodeToString([]byte("private")) // as in the record's JSON
	for _, text := range []string{payload, "the-sender", testKey} {
		if bytes.Contains(traffic, []byte(text)) {
			t.Errorf("the traffic contains %q", text)
		}
	}
}

// An attacker can record a node's traffic. Replaying it after all nodes have restarted must have no effect.
func TestRecordedGossipCannotBeReplayed(t *testing.T) {
	t.Parallel()
	receiver := startPeer(t, peerOptions("receiver"))
	received := newRecords("receiver")
	receiver.AddState("records", received)
	recorder := startRecorder(t, receiver.Addr())

	// The sender joins through the recorder, and joining transfers its record.
	sender := startPeer(t, peerOptions("sender", recorder.addr))
	sent := newRecords("sender")
	sender.AddState("records", sent)
	sent.Set([]byte("deleted"))
	join(t, sender)
	testutil.Eventually(t, "the record is received", func() bool { return payloads(received) == "sender=deleted" })

	// The whole cluster stops, and a new node with the same key gets the recorded traffic.
	for _, p := range []*Peer{sender, receiver} {
		if err := p.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	restarted := startPeer(t, peerOptions("restarted"))
	records := newRecords("restarted")
	restarted.AddState("records", records)

	for _, stream := range recorder.streams() {
		conn := dialWithoutKey(t, restarted)
		_, _ = conn.Write(stream)
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, conn) // until the node has handled it
	}

	if got := payloads(records); got != "" {
		t.Errorf("replayed gossip has brought back %q", got)
	}
	if restarted.Size() != 1 {
		t.Errorf("replayed gossip has added members: %s", memberNames(restarted))
	}
}

// At most 256 handshakes may be unfinished (maxHandshakes in package transport). A further connection closes the oldest
// one, so idle connections without a key cannot use up that limit for good.
func TestIdleConnectionsDoNotKeepMembersOut(t *testing.T) {
	t.Parallel()
	peer := startPeer(t, peerOptions("a"))

	// Open connections until the limit is reached.
	busy := peer.metrics.rejected.WithLabelValues("busy")
	testutil.Eventually(t, "a connection is rejected", func() bool {
		dialWithoutKey(t, peer)
		return counterValue(t, busy) > 0
	})

	member := startPeer(t, peerOptions("b", peer.Addr()))
	join(t, member)
	testutil.Eventually(t, "a member can join while they are open", func() bool {
		return peer.Size() == 2 && member.Size() == 2
	})
}

// dialWithoutKey opens a plain TCP connection to a peer, and keeps it open until the test ends.
func dialWithoutKey(t *testing.T, p *Peer) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}
