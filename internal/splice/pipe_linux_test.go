package splice

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// The tests are not parallel, because they share the bound on pipes.

// connect returns both ends of a TCP connection, and the near one also as a raw connection.
func connect(t *testing.T) (near *net.TCPConn, raw syscall.RawConn, far *net.TCPConn) {
	t.Helper()

	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	if near, err = net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close() })
	if far, err = listener.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { far.Close() })

	raw, _ = near.SyscallConn()
	return near, raw, far
}

func TestAllBytesArriveInOrder(t *testing.T) {
	_, in, upstream := connect(t)
	outSocket, out, client := connect(t)
	outSocket.SetWriteBuffer(64 << 10) // less than the pipe holds, so that Drain has to wait

	body := make([]byte, 4<<20)
	rand.Read(body)
	const alreadyRead = 100
	go func() {
		upstream.Write(body[alreadyRead:])
		upstream.Close()
	}()
	received := make(chan []byte)
	go func() {
		all, _ := io.ReadAll(client)
		received <- all
	}()

	pipe := Open()
	defer pipe.Close()
	_, err := pipe.Write(body[:alreadyRead])
	for err == nil {
		if _, err = pipe.Drain(out.Write); err == nil {
			_, err = pipe.Fill(in.Read, len(body))
		}
	}
	outSocket.Close()

	if got := <-received; !errors.Is(err, io.EOF) || !bytes.Equal(got, body) {
		t.Errorf("%d bytes have arrived and the error is %v, want the body of %d and EOF", len(got), err, len(body))
	}
}

// What follows a body belongs to the next response.
func TestFillLeavesTheBytesAfterItsLimit(t *testing.T) {
	inSocket, in, upstream := connect(t)
	upstream.Write([]byte("bodynext"))
	upstream.Close()

	pipe := Open()
	defer pipe.Close()
	n, err := pipe.Fill(in.Read, len("body"))

	if rest, _ := io.ReadAll(inSocket); n != len("body") || err != nil || string(rest) != "next" {
		t.Errorf("Fill returns %d and %v, and leaves %q; want 4, no error and next", n, err, rest)
	}
}

func TestDrainLosesNothingInATimeout(t *testing.T) {
	outSocket, out, client := connect(t)
	pipe := Open()
	defer pipe.Close()
	pipe.Write([]byte("body"))

	outSocket.SetWriteDeadline(time.Unix(1, 0))
	if _, err := pipe.Drain(out.Write); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}

	outSocket.SetWriteDeadline(time.Time{})
	pipe.Drain(out.Write)
	outSocket.Close()
	if got, _ := io.ReadAll(client); string(got) != "body" {
		t.Errorf("got %q, want body", got)
	}
}

func TestPipesAreBounded(t *testing.T) {
	for range maxPipes - 1 {
		defer Open().Close()
	}

	// The second round shows that Close makes room again.
	for range 2 {
		last := Open()
		if last == nil || Open() != nil {
			t.Fatalf("the limit is not %d pipes", maxPipes)
		}
		last.Close()
	}
}
