package proxy

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"
)

// pipelessDownload is a download of minSpliced bytes that gets no pipe. The test acts as both the upstream and the client.
type pipelessDownload struct {
	*Exchange
	cancel           context.CancelFunc
	file             []byte // its first earlyBytes were sent with the header
	upstream, client *net.TCPConn
	toClient         *net.TCPConn
}

const earlyBytes = 1000

// startPipelessDownload returns after the header has arrived.
func startPipelessDownload(t *testing.T, change ...func(*UpstreamConfig)) *pipelessDownload {
	t.Helper()
	d := &pipelessDownload{Exchange: newExchange(t, get("/")), file: make([]byte, minSpliced)}
	rand.Read(d.file)
	var toUpstream *net.TCPConn
	toUpstream, d.upstream = connectTCP(t)
	d.toClient, d.client = connectTCP(t)
	_ = d.toClient.SetWriteBuffer(socketCopySize / 4) // so that it accepts only a part of a write
	backends := newTestBackends(t, Options{Dial: func(context.Context, string, string) (net.Conn, error) { return toUpstream, nil }})
	backends.pipes.Store(maxPipes)
	go func() {
		_, _ = readHead(bufio.NewReader(d.upstream)) // after an error, forward fails
		_, _ = fmt.Fprintf(d.upstream, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(d.file), d.file[:earlyBytes])
	}()
	d.cancel = forwardCancellable(t, backends.Upstream(configFor("http://192.0.2.1", change...)), d.Exchange)
	t.Cleanup(func() { _ = d.Response.CloseBodyStream() })
	return d
}

// connectTCP returns both ends of a connection.
func connectTCP(t *testing.T) (near, far *net.TCPConn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	if far, err = l.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

func (d *pipelessDownload) body() *responseBody { return d.Response.BodyStream().(*responseBody) }

// copyToClient sends the body, and ends the connection to the client.
func (d *pipelessDownload) copyToClient() (int64, error) {
	defer d.toClient.Close()
	raw, _ := d.toClient.SyscallConn()
	return d.body().spliceable().(*splicedBody).SpliceTo(raw.Write, minSpliced)
}

// run copies the body while send runs. It checks that the client receives the beginning of the file, and that these bytes are counted.
func (d *pipelessDownload) run(t *testing.T, send func()) (sent int64, err error) {
	t.Helper()
	var wg sync.WaitGroup
	var received []byte
	wg.Go(send)
	wg.Go(func() { received, _ = io.ReadAll(d.client) })
	sent, err = d.copyToClient()
	wg.Wait()
	if !bytes.Equal(received, d.file[:sent]) || d.BytesSent != sent {
		t.Errorf("%d bytes were sent and %d counted, but the client has %d or other ones", sent, d.BytesSent, len(received))
	}
	return sent, err
}

func TestSocketCopySendsTheWholeBody(t *testing.T) {
	t.Parallel()
	f := func(name string, inTheMiddle func(upstream syscall.RawConn), surplus string) {
		t.Helper()
		d := startPipelessDownload(t)
		sent, err := d.run(t, func() {
			_, _ = d.upstream.Write(d.file[earlyBytes : minSpliced/2]) // run checks what arrives
			raw, _ := d.upstream.SyscallConn()
			inTheMiddle(raw)
			_, _ = fmt.Fprintf(d.upstream, "%s%s", d.file[minSpliced/2:], surplus)
		})
		if sent != minSpliced || err != nil || !d.body().ended {
			t.Errorf("%s: got %d bytes and %v, want the end of the body", name, sent, err)
		}
		if size := d.body().source.(*http1Body).reader.Size(); size >= bufferSize {
			t.Errorf("%s: the download keeps a buffer of %d bytes", name, size)
		}
	}
	f("ordinary", func(syscall.RawConn) {}, "")
	f("more than announced", func(syscall.RawConn) {}, "surplus")
	f("TCP urgent data", func(upstream syscall.RawConn) {
		_ = upstream.Write(func(socket uintptr) bool {
			return !errors.Is(syscall.Sendto(int(socket), []byte("!"), syscall.MSG_OOB, nil), syscall.EAGAIN)
		})
	}, "")
}

func TestSocketCopyBreaksOff(t *testing.T) {
	t.Parallel()
	f := func(want error, idleTimeoutMS int, end func(*pipelessDownload)) {
		t.Helper()
		d := startPipelessDownload(t, func(c *UpstreamConfig) { c.IdleTimeoutMS = idleTimeoutMS })
		_, err := d.run(t, func() {
			_, _ = d.upstream.Write(d.file[earlyBytes : 2*earlyBytes]) // run checks what arrives
			end(d)
		})
		if !errors.Is(err, want) || d.body().ended || errors.Is(d.BodyErr, ErrBrokeOff) == errors.Is(want, context.Canceled) {
			t.Errorf("got %v and %v in the log, want %v", err, d.BodyErr, want)
		}
	}
	f(io.ErrUnexpectedEOF, 60_000, func(d *pipelessDownload) { _ = d.upstream.Close() })
	f(os.ErrDeadlineExceeded, 10, func(*pipelessDownload) {})
	f(context.Canceled, 60_000, func(d *pipelessDownload) { d.cancel() })
}

// The upstream is not to blame for that.
func TestSocketCopyEndsIfClientFails(t *testing.T) {
	t.Parallel()
	f := func(name string, fail func(*pipelessDownload)) {
		t.Helper()
		d := startPipelessDownload(t)
		_ = d.client.SetReadBuffer(socketCopySize)
		go func() {
			_, _ = d.client.Read(make([]byte, 1)) // the copy has begun
			fail(d)
			_, _ = d.upstream.Write(d.file[earlyBytes:]) // ends with the test
		}()
		if sent, err := d.copyToClient(); err == nil || d.BodyErr != nil || d.BytesSent != sent || d.body().ended {
			t.Errorf("%s: got %v after %d bytes, and %v in the log", name, err, sent, d.BodyErr)
		}
	}
	f("it disconnects", func(d *pipelessDownload) { _ = d.client.Close() })
	f("it does not read", func(d *pipelessDownload) { _ = d.toClient.SetWriteDeadline(time.Now().Add(10 * time.Millisecond)) })
}
