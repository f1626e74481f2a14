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

// listen starts a transport without keys on loopback. The test fails if it rejects a connection.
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
func TestPacketAfterReconnectUsesNewConnection(t *testing.T) {
	t.Parallel()
	transport := listen(t)
	receiver, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()

	const want = "p\x00\x00\x00\x06packet" // the kind of connection, the length of the packet, and the packet
	for range 2 {
		if _, err := transport.WriteTo([]byte("packet"), receiver.Addr().String()); err != nil {
			t.Fatal(err)
		}

		// Without a new connection, the second round would hang here.
		conn, err := receiver.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}

		transport.Reconnect()
	}
}

// Each address has one sender, which removes itself when it has been idle for a minute. An old sender whose timeout
// fires just after Reconnect must not remove the new one, or shutdown would hang.
func TestIdleSenderRemovesOnlyItself(t *testing.T) {
	t.Parallel()
	transport := listen(t)

	// sendPacket returns the sender that has queued the packet.
	sendPacket := func() *packetSender {
		t.Helper()
		if _, err := transport.WriteTo([]byte("packet"), "127.0.0.1:1"); err != nil {
			t.Fatal(err)
		}
		transport.mu.Lock()
		defer transport.mu.Unlock()
		return transport.senders["127.0.0.1:1"]
	}

	old := sendPacket()
	transport.Reconnect()
	for range old.queue { // until it is empty, as after a minute without packets
	}
	current := sendPacket()

	transport.removeIdle(old) // what the old sender does when its timeout fires

	if got := sendPacket(); got != current {
		t.Error("the old sender has removed the new one, which would never end")
	}
}

// A member that accepts a connection and reads nothing costs bounded memory, and delays no other member.
func TestHangingReceiverDelaysNoOtherMember(t *testing.T) {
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

	// The queue for one address holds 8 MiB (maxQueuedBytes), and the packets have 1 MiB each. The rest of the 32 that
	// may be kept is an allowance for the kernel's buffers.
	const sent, kept = 64, 32
	packet := make([]byte, 1<<20)
	for range sent {
		if _, err := sender.WriteTo(packet, hanging.Addr().String()); err != nil {
			t.Fatal(err)
		}
	}
	if got := dropped.Load(); got < sent-kept {
		t.Errorf("%d of %d packets were dropped, want at least %d", got, sent, sent-kept)
	}

	// While that queue is full, a packet to another member arrives.
	if _, err := sender.WriteTo([]byte("packet"), healthy.port.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if got := <-healthy.PacketCh(); string(got.Buf) != "packet" {
		t.Errorf("the healthy member got %q", got.Buf)
	}
}

// A rejection would make the operator look for a wrong key, although the other side is only slow, or a port scan.
func TestHandshakeThatTimesOutIsNotReportedAsRejected(t *testing.T) {
	t.Parallel()
	conf := &memberlist.Config{BindAddr: "127.0.0.1", TCPTimeout: time.Millisecond}
	var rejections []string
	onReject := func(reason, cause string) { rejections = append(rejections, reason+": "+cause) }
	transport, err := Listen(conf, &Keyring{}, onReject, func() {})
	if err != nil {
		t.Fatal(err)
	}
	defer transport.Shutdown()

	// The client sends nothing, so serve returns when the handshake has timed out.
	client, server := net.Pipe()
	defer client.Close()
	transport.serve(server, func() {})

	if len(rejections) > 0 {
		t.Errorf("got the rejections %q, want none", rejections)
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

	// "p" opens a connection for packets. The length that follows is one byte more than the maximum of 5 MiB.
	if _, err := conn.Write([]byte("p\x00\x50\x00\x01")); err != nil {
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

	// The receiver sends nothing, so this read ends when it closes the connection.
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		close(closed)
	}()

	// The receiver rotates its keys while the connection, which was opened with the old key, stays in use.
	for _, step := range []struct {
		keys          Keys
		wantDelivered bool
	}{
		{keys: Keys{old}, wantDelivered: true},
		{keys: Keys{old, next}, wantDelivered: true},
		{keys: Keys{next, old}, wantDelivered: true},
		{keys: Keys{next}, wantDelivered: false},
	} {
		useKeys(receiver, step.keys...)
		_, _ = conn.Write([]byte("\x00\x00\x00\x06packet")) // the length, and the packet

		delivered := false
		select {
		case <-receiver.PacketCh():
			delivered = true
		case <-closed:
		}
		if delivered != step.wantDelivered {
			t.Fatalf("with %d keys: delivered %t, want %t", len(step.keys), delivered, step.wantDelivered)
		}
	}
}
