//go:build unix

package rawsock

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// large exceeds the socket buffers, which connect sets to 128 KiB. So a write of this size is partial, and blocks.
const large = 8 << 20

// connect returns a wrapped connection and its other end.
func connect(t *testing.T) (net.Conn, *net.TCPConn) {
	t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	near, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	far, err := listener.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}

	near.SetWriteBuffer(128 << 10)
	far.SetReadBuffer(128 << 10)
	t.Cleanup(func() {
		near.Close()
		far.Close()
	})
	return Wrap(near), far
}

// expectError checks that err is a net.OpError of this operation that wraps want, as those of package net are.
func expectError(t *testing.T, err error, op string, want error) {
	t.Helper()
	if got, ok := errors.AsType[*net.OpError](err); !ok || got.Op != op || !errors.Is(err, want) {
		t.Errorf("got %v, want %q of a %s", err, want, op)
	}
}

func TestPartialWritesAndReadsLoseNothing(t *testing.T) {
	t.Parallel()
	conn, far := connect(t)
	sent := make([]byte, large)
	got := make([]byte, large)
	rand.Read(sent)

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { io.CopyN(far, far, large) }) // the far end echoes everything
	wg.Go(func() {
		if n, err := conn.Write(sent); n != large || err != nil {
			t.Errorf("wrote %d bytes: %v", n, err)
		}
	})

	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("other bytes came back: %v", err)
	}
}

func TestConcurrentWritesAreNotMixed(t *testing.T) {
	t.Parallel()
	conn, far := connect(t)

	go conn.Write(bytes.Repeat([]byte("a"), large))
	go conn.Write(bytes.Repeat([]byte("b"), large))

	// Each half of what arrives consists of a single letter.
	got := make([]byte, large)
	for range 2 {
		if _, err := io.ReadFull(far, got); err != nil || bytes.Count(got, got[:1]) != large {
			t.Fatalf("the writes are mixed: %v", err)
		}
	}
}

func TestDataBeforeEOFIsRead(t *testing.T) {
	t.Parallel()
	conn, far := connect(t)
	far.Write([]byte("last"))
	far.CloseWrite()

	// A read into an empty buffer must not be taken for the end, although it returns 0 bytes too.
	if n, err := conn.Read(nil); n != 0 || err != nil {
		t.Errorf("an empty read returns %d and %v", n, err)
	}
	if got, err := io.ReadAll(conn); string(got) != "last" || err != nil {
		t.Errorf("got %q and %v, want last and no error", got, err)
	}
}

func TestResetIsReportedAsByPackageNet(t *testing.T) {
	t.Parallel()
	conn, far := connect(t)
	far.SetLinger(0) // so Close sends a reset
	far.Close()

	_, err := conn.Read(make([]byte, 1))
	expectError(t, err, "read", syscall.ECONNRESET)

	_, err = conn.Write([]byte("x"))
	expectError(t, err, "write", syscall.EPIPE)
}

// A deadline or Close interrupts a blocked read and write. The write reports how much it has sent.
func TestDeadlineAndCloseInterruptBlockedCalls(t *testing.T) {
	t.Parallel()
	f := func(interrupt func(net.Conn) error, want error) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			conn, far := connect(t)

			// The far end sends nothing and reads almost nothing, so both calls block.
			var wg sync.WaitGroup
			var written int
			wg.Go(func() {
				_, err := conn.Read(make([]byte, 1))
				expectError(t, err, "read", want)
			})
			wg.Go(func() {
				var err error
				written, err = conn.Write(make([]byte, large))
				expectError(t, err, "write", want)
			})

			first, _ := far.Read(make([]byte, 1)) // the write has begun
			interrupt(conn)
			wg.Wait()

			// After Close, the far end can read all that was sent.
			conn.Close()
			if rest, _ := io.Copy(io.Discard, far); first+int(rest) != written {
				t.Errorf("%d bytes have arrived, but Write returned %d", first+int(rest), written)
			}
		})
	}

	f(net.Conn.Close, net.ErrClosed)
	f(func(conn net.Conn) error { return conn.SetDeadline(time.Now().Add(time.Millisecond)) }, os.ErrDeadlineExceeded)
}

func TestConnectionWorksAfterTimeout(t *testing.T) {
	t.Parallel()
	conn, far := connect(t)
	buffer := make([]byte, 2)

	conn.SetDeadline(time.Unix(1, 0)) // long past
	if _, err := conn.Read(buffer); !os.IsTimeout(err) {
		t.Errorf("got %v, want a timeout", err)
	}

	conn.SetDeadline(time.Time{})
	far.Write([]byte("x"))
	if n, err := conn.Read(buffer); string(buffer[:n]) != "x" || err != nil {
		t.Errorf("got %q and %v, want x and no error", buffer[:n], err)
	}
}

func TestReadAndWriteDoNotAllocate(t *testing.T) {
	conn, far := connect(t)
	other := Wrap(far)
	buffer := make([]byte, 1)

	allocations := testing.AllocsPerRun(100, func() {
		conn.Write(buffer)
		other.Read(buffer)
	})

	if allocations > 0 {
		t.Errorf("%.0f allocations, want none", allocations)
	}
}
