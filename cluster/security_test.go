package cluster

import (
	"bytes"
	"encoding/base64"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An attacker who records a node's traffic finds neither the state nor the names of the nodes in it.
func TestRecordedGossipCannotBeRead(t *testing.T) {
	t.Parallel()
	receiver := start(t, options("the-receiver"))
	received := newRecords("the-receiver")
	receiver.AddState("records", received)
	recorder := startRecorder(t, receiver.Addr())

	sender := start(t, options("the-sender", recorder.addr))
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
	before := start(t, options("before"))
	received := newRecords("before")
	before.AddState("records", received)
	recorder := startRecorder(t, before.Addr())
	sender := start(t, options("sender", recorder.addr))
	sent := newRecords("sender")
	sender.AddState("records", sent)
	sent.Set([]byte("deleted"))
	join(t, sender)
	testutil.Eventually(t, "the record is received", func() bool { return payloads(received) == "sender=deleted" })
	for _, p := range []*Peer{sender, before} {
		if err := p.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	after := start(t, options("after"))
	records := newRecords("after")
	after.AddState("records", records)
	for _, stream := range recorder.streams() {
		conn := dialWithoutKey(t, after)
		_, _ = conn.Write(stream)
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, conn) // until the node has handled it
	}
	if got := payloads(records); got != "" {
		t.Errorf("replayed gossip has brought back %q", got)
	}
	if after.Size() != 1 {
		t.Errorf("replayed gossip has added members: %s", names(after))
	}
}

// recorder forwards connections to a peer and records what is sent to it.
type recorder struct {
	addr string

	mu   sync.Mutex
	sent []*bytes.Buffer // one per connection
}

func startRecorder(t *testing.T, target string) *recorder {
	t.Helper()
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &recorder{addr: port.Addr().String()}
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = port.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			from, err := port.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", target)
			if err != nil {
				_ = from.Close()
				continue
			}
			sent := &bytes.Buffer{}
			r.mu.Lock()
			r.sent = append(r.sent, sent)
			r.mu.Unlock()
			running.Go(func() { forward(to, io.TeeReader(from, r.locked(sent)), from) })
			running.Go(func() { forward(from, to, to) })
		}
	})
	return r
}

func forward(to net.Conn, r io.Reader, from net.Conn) {
	defer to.Close()
	defer from.Close()
	_, _ = io.Copy(to, r)
}

// locked returns a writer to a buffer that streams may read at the same time.
func (r *recorder) locked(b *bytes.Buffer) io.Writer {
	return writerFunc(func(p []byte) (int, error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		return b.Write(p)
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// streams returns what was sent over each connection.
func (r *recorder) streams() (all [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, sent := range r.sent {
		all = append(all, bytes.Clone(sent.Bytes()))
	}
	return all
}

// Idle connections without a key do not keep members out, however many there are.
func TestConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	p := start(t, options("a"))
	busy := p.metrics.rejected.WithLabelValues("busy")
	testutil.Eventually(t, "a connection is rejected", func() bool {
		dialWithoutKey(t, p)
		return count(t, busy) > 0
	})
	b := start(t, options("b", p.Addr()))
	join(t, b)
	testutil.Eventually(t, "a member can join while they are open", func() bool {
		return p.Size() == 2 && b.Size() == 2
	})
}

func dialWithoutKey(t *testing.T, p *Peer) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}
