package transport

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// listen returns a transport without keys.
func listen(t *testing.T) *Transport {
	t.Helper()
	conf := &memberlist.Config{BindAddr: "127.0.0.1", TCPTimeout: time.Minute}
	onReject := func(reason, cause string) { t.Errorf("rejected: %s %s", reason, cause) }
	transport, err := Listen(conf, &Keyring{}, onReject, func() {})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { transport.Shutdown() })
	return transport
}

// A connection from an address that the machine has lost does not report errors, so the next packet must use a new one.
func TestReconnect(t *testing.T) {
	t.Parallel()
	transport := listen(t)
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	for range 2 {
		if _, err := transport.WriteTo([]byte("packet"), port.Addr().String()); err != nil {
			t.Fatal(err)
		}
		conn, err := port.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		got := make([]byte, len("p\x00\x00\x00\x06packet"))
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != "p\x00\x00\x00\x06packet" {
			t.Errorf("got %q, %v, want the packet", got, err)
		}
		transport.Reconnect()
	}
}

// An old sender whose idle timeout fires just after Reconnect must not remove the new one, or shutdown would hang.
func TestIdleSenderRemovesOnlyItself(t *testing.T) {
	t.Parallel()
	transport := listen(t)
	addSender := func() *packetSender {
		t.Helper()
		if _, err := transport.WriteTo([]byte("packet"), "127.0.0.1:1"); err != nil {
			t.Fatal(err)
		}
		transport.mu.Lock()
		defer transport.mu.Unlock()
		return transport.senders["127.0.0.1:1"]
	}
	old := addSender()
	transport.Reconnect()
	for range old.queue { // until it is empty, as after a minute without packets
	}
	current := addSender()
	transport.removeIdle(old)
	if got := addSender(); got != current {
		t.Error("the old sender has removed the new one, which would never end")
	}
}

// A member that accepts a connection and reads nothing costs bounded memory, and delays no other member.
func TestHangingReceiver(t *testing.T) {
	t.Parallel()
	hanging, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	sender := listen(t)
	healthy := listen(t)
	defer hanging.Close()
	var dropped atomic.Int64
	sender.onDrop = func() { dropped.Add(1) }
	const sent, kept = 64, 32 // MiB; the kernel buffers some
	packet := make([]byte, 1<<20)
	for range sent {
		if _, err := sender.WriteTo(packet, hanging.Addr().String()); err != nil {
			t.Fatal(err)
		}
	}
	if got := dropped.Load(); got < sent-kept {
		t.Errorf("%d of %d packets were dropped, want at least %d", got, sent, sent-kept)
	}
	if _, err := sender.WriteTo([]byte("packet"), healthy.port.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if got := <-healthy.PacketCh(); string(got.Buf) != "packet" {
		t.Errorf("the healthy member got %q", got.Buf)
	}
}

// The length of a packet is checked before its memory is allocated.
func TestOversizedPacketIsRejected(t *testing.T) {
	t.Parallel()
	reasons := make(chan string, 1)
	conf := &memberlist.Config{BindAddr: "127.0.0.1", TCPTimeout: time.Minute}
	transport, err := Listen(conf, &Keyring{}, func(reason, _ string) { reasons <- reason }, func() {})
	if err != nil {
		t.Fatal(err)
	}
	defer transport.Shutdown()
	conn, err := net.Dial("tcp", transport.port.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("p\x00\x50\x00\x01")); err != nil { // 5 MiB and one byte
		t.Fatal(err)
	}
	if got := <-reasons; got != "size" {
		t.Errorf("got the reason %q, want size", got)
	}
}

// An open connection delivers packets for as long as its key is accepted, and no longer.
func TestConnectionLastsAsLongAsItsKey(t *testing.T) {
	t.Parallel()
	const old, next = "the key that is replaced", "the key that comes after"
	receiver := listen(t)
	sender := listen(t)
	useKeys := func(transport *Transport, keys ...secret.String) {
		t.Helper()
		if _, err := transport.keys.Replace(keys); err != nil {
			t.Fatal(err)
		}
	}
	useKeys(receiver, old)
	useKeys(sender, old)
	conn, err := sender.dial(receiver.port.Addr().String(), packetConn, sender.keys.tls.Load(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		close(closed)
	}()
	for _, step := range []struct {
		keys Keys
		want bool
	}{
		{keys: Keys{old}, want: true},
		{keys: Keys{old, next}, want: true},
		{keys: Keys{next, old}, want: true},
		{keys: Keys{next}, want: false},
	} {
		useKeys(receiver, step.keys...)
		_, _ = conn.Write([]byte("\x00\x00\x00\x06packet"))
		delivered := false
		select {
		case <-receiver.PacketCh():
			delivered = true
		case <-closed:
		}
		if delivered != step.want {
			t.Fatalf("with %d keys: delivered %t, want %t", len(step.keys), delivered, step.want)
		}
	}
}
