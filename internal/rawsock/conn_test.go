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

// large exceeds the socket buffers, so a write of this size blocks.
const large = 8 << 20

// connect returns a wrapped connection and its other end.
func connect(t *testing.T) (net.Conn, *net.TCPConn) {
	t.Helper()
	port, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	near, err := net.DialTCP("tcp", nil, port.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	far, err := port.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	near.SetWriteBuffer(128 << 10)
	far.SetReadBuffer(128 << 10)
	t.Cleanup(func() { near.Close(); far.Close() })
	return Wrap(near), far
}

func expectError(t *testing.T, err error, op string, want error) {
	t.Helper()
	if got, ok := errors.AsType[*net.OpError](err); !ok || got.Op != op || !errors.Is(err, want) {
		t.Errorf("got %v, want %q of a %s", err, want, op)
	}
}

func TestPartialWritesAndReadsLoseNothing(t *testing.T) {
	t.Parallel()
	c, far := connect(t)
	sent := make([]byte, large)
	got := make([]byte, large)
	rand.Read(sent)
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { io.CopyN(far, far, large) })
	all.Go(func() {
		if n, err := c.Write(sent); n != large || err != nil {
			t.Errorf("wrote %d bytes: %v", n, err)
		}
	})
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("other bytes came back: %v", err)
	}
}

func TestConcurrentWritesAreNotMixed(t *testing.T) {
	t.Parallel()
	c, far := connect(t)
	go c.Write(bytes.Repeat([]byte("a"), large))
	go c.Write(bytes.Repeat([]byte("b"), large))
	got := make([]byte, large)
	for range 2 {
		if _, err := io.ReadFull(far, got); err != nil || bytes.Count(got, got[:1]) != large {
			t.Fatalf("the writes are mixed: %v", err)
		}
	}
}

func TestEndOfInput(t *testing.T) {
	t.Parallel()
	c, far := connect(t)
	far.Write([]byte("last"))
	far.CloseWrite()
	if n, err := c.Read(nil); n != 0 || err != nil {
		t.Errorf("an empty read returns %d and %v", n, err)
	}
	if got, err := io.ReadAll(c); string(got) != "last" || err != nil {
		t.Errorf("got %q and %v", got, err)
	}
}

func TestReset(t *testing.T) {
	t.Parallel()
	c, far := connect(t)
	far.SetLinger(0)
	far.Close()
	_, err := c.Read(make([]byte, 1))
	expectError(t, err, "read", syscall.ECONNRESET)
	_, err = c.Write([]byte("x"))
	expectError(t, err, "write", syscall.EPIPE)
}

// A deadline or Close interrupts a blocked read and write. The write reports how much it has sent.
func TestWaitingEnds(t *testing.T) {
	t.Parallel()
	f := func(end func(net.Conn) error, want error) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			c, far := connect(t)
			var all sync.WaitGroup
			var written int
			all.Go(func() {
				_, err := c.Read(make([]byte, 1))
				expectError(t, err, "read", want)
			})
			all.Go(func() {
				var err error
				written, err = c.Write(make([]byte, large))
				expectError(t, err, "write", want)
			})
			first, _ := far.Read(make([]byte, 1)) // the write has begun
			end(c)
			all.Wait()
			c.Close()
			if rest, _ := io.Copy(io.Discard, far); first+int(rest) != written {
				t.Errorf("%d bytes have arrived, but Write returned %d", first+int(rest), written)
			}
		})
	}
	f(net.Conn.Close, net.ErrClosed)
	f(func(c net.Conn) error { return c.SetDeadline(time.Now().Add(time.Millisecond)) }, os.ErrDeadlineExceeded)
}

func TestConnectionWorksAfterTimeout(t *testing.T) {
	t.Parallel()
	c, far := connect(t)
	b := make([]byte, 2)
	c.SetDeadline(time.Unix(1, 0))
	if _, err := c.Read(b); !os.IsTimeout(err) {
		t.Errorf("got %v, want a timeout", err)
	}
	c.SetDeadline(time.Time{})
	far.Write([]byte("x"))
	if n, err := c.Read(b); string(b[:n]) != "x" || err != nil {
		t.Errorf("got %q and %v", b[:n], err)
	}
}

func TestNoAllocations(t *testing.T) {
	c, far := connect(t)
	other := Wrap(far)
	b := make([]byte, 1)
	if n := testing.AllocsPerRun(100, func() { c.Write(b); other.Read(b) }); n > 0 {
		t.Errorf("%.0f allocations, want none", n)
	}
}
