package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A client that requests large responses and does not read them must not use up the memory of the kernel.
func TestUnreadResponseNeedsLittleMemory(t *testing.T) {
	t.Parallel()
	l := newServer(t, func(o *Options) { o.Timeouts = fixed(Timeouts{Write: 100 * time.Millisecond}) }).listener.ports[0]
	client := dial(t, l.Addr().String())
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	written := 0
	for err == nil {
		var n int
		n, err = conn.Write(make([]byte, 32<<10))
		written += n
	}
	if written > 1<<20 {
		t.Errorf("the kernel stores %d bytes", written)
	}
	_ = conn.Close()
	port := netip.MustParseAddrPort(client.RemoteAddr().String()).Port()
	peer := netip.MustParseAddrPort(client.LocalAddr().String()).Port()
	socket := fmt.Sprintf(" 0100007F:%04X 0100007F:%04X ", port, peer)
	testutil.Eventually(t, "the kernel has dropped the connection", func() bool {
		sockets, err := os.ReadFile("/proc/net/tcp")
		return err == nil && !strings.Contains(string(sockets), socket)
	})
}

func TestKernelReportsProgress(t *testing.T) {
	t.Parallel()
	l := newServer(t, nil).listener.ports[0]
	dial(t, l.Addr().String())
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	const size = 16 << 10
	if _, err := accepted.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	s := &unwrap(accepted).timed
	testutil.Eventually(t, "the client has acknowledged the bytes", func() bool { return s.progress(s.tcp) == size })
}

// The numbers come from a link with 40 kbit/s and a queue of 6 seconds. Its downloads broke off at the first lost
// packet.
func TestProgressOnLinkWithLongQueue(t *testing.T) {
	t.Parallel()
	f := func(name string, info unix.TCPInfo, want uint64) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			info.Bytes_acked = 40_000
			info.Snd_mss = 1448
			if got := progressOf(&info); got != want {
				t.Errorf("got %d bytes, want %d", got, want)
			}
		})
	}

	f("packets in the queue", unix.TCPInfo{Bytes_sent: 86_000, Unacked: 32}, 40_000)
	f("packets behind a lost one", unix.TCPInfo{Bytes_sent: 112_000, Bytes_retrans: 20_000, Unacked: 36, Sacked: 17},
		40_000+17*1448)
	f("packets of one byte", unix.TCPInfo{Bytes_sent: 40_040, Bytes_retrans: 4, Unacked: 36, Sacked: 17}, 40_036)
	f("the client only responds to probes", unix.TCPInfo{Bytes_sent: 40_000}, 40_000)
	f("Linux before 4.19 has no Bytes_sent", unix.TCPInfo{Unacked: 36, Sacked: 17}, 40_000)
}

// The kernel drops a closed connection after the timeout of setAckTimeout, even if a client with a small window keeps
// reading.
func TestCloseWaitsForASlowClient(t *testing.T) {
	t.Parallel()
	const size = 100_000
	l := newServer(t, func(o *Options) { o.Timeouts = fixed(Timeouts{Write: time.Minute}) }).listener.ports[0]
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 16<<10) })
	}}
	client, err := dialer.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	unwrap(conn).socket.SetWriteBuffer(2 * size)
	if _, err := conn.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	closed := make(chan error, 1)
	go func() { closed <- conn.Close() }()
	select {
	case <-closed:
		t.Fatal("the socket was closed before the end of the response was sent")
	case <-time.After(100 * time.Millisecond):
	}
	if n, err := io.Copy(io.Discard, client); n != size || err != nil {
		t.Errorf("received %d bytes: %v", n, err)
	}
	testutil.Eventually(t, "Close has returned", func() bool { return len(closed) == 1 })
}

// No periodic check runs in this test. The read timeout does not end the watch, and the body stays readable.
func TestDisconnectOfQueuedRequestIsNoticedAtOnce(t *testing.T) {
	t.Parallel()
	port := newServer(t, nil).listener.ports[0]
	client := dial(t, port.Addr().String())
	accepted, err := port.Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn := unwrap(closeLater(t, accepted))
	ctx, cancel := context.WithCancel(t.Context())
	conn.CancelOnDisconnect(cancel, time.Now())

	stop := conn.WatchWhileQueued()
	fmt.Fprint(client, "body")
	stop()
	if _, err := io.ReadFull(conn, make([]byte, 4)); err != nil || ctx.Err() != nil {
		t.Fatalf("got %v and %v, want the body of a request that continues", err, ctx.Err())
	}

	interruptRead(conn)
	defer conn.WatchWhileQueued()()
	fmt.Fprint(client, "unread")
	_ = client.Close()
	testutil.Eventually(t, "the request is cancelled", func() bool { return ctx.Err() != nil })
}

// The status tells a client that gives up from one that changes its mind by the time at which it has left.
func TestDisconnectIsNoticedSoonInProportion(t *testing.T) {
	t.Parallel()
	f := func(leavesAfter, wantBy time.Duration) {
		t.Helper()
		port := newServer(t, nil).listener.ports[0]
		client := dial(t, port.Addr().String())
		conn := unwrap(closeLater(t, testutil.Must(port.Accept())))
		ctx, cancel := context.WithCancel(t.Context())
		start := time.Now()
		conn.CancelOnDisconnect(cancel, start)

		age := time.Duration(0)
		for ; age <= leavesAfter; age += disconnectCheckMin {
			conn.checkDisconnect(start.Add(age))
		}
		_ = client.Close()
		testutil.Eventually(t, "the connection is closed", conn.HasDisconnected)
		for ; age <= wantBy; age += disconnectCheckMin {
			conn.checkDisconnect(start.Add(age))
		}

		if ctx.Err() == nil {
			t.Errorf("a disconnect after %s is not noticed by %s", leavesAfter, wantBy)
		}
	}
	f(800*time.Millisecond, time.Second)
	f(time.Second, 1250*time.Millisecond)
	f(time.Minute, time.Minute+disconnectCheckMax)
}
