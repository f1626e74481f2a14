package h2

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
)

const maxWindows = 64 << 20

const delay = 25 * time.Millisecond // in each direction

// distantPipe returns the ends of a connection on which everything arrives after a delay.
func distantPipe() (client, server net.Conn) {
	client, nearClient := net.Pipe()
	server, nearServer := net.Pipe()
	forward := func(from, to net.Conn) {
		type part struct {
			data []byte
			at   time.Time
		}
		onTheWay := make(chan part, 10_000)
		go func() {
			defer close(onTheWay)
			for {
				buffer := make([]byte, 64<<10)
				n, err := from.Read(buffer)
				if err != nil {
					return
				}
				onTheWay <- part{buffer[:n], time.Now().Add(delay)}
			}
		}()
		for p := range onTheWay {
			time.Sleep(time.Until(p.at))
			_, _ = to.Write(p.data)
		}
		_ = to.Close()
	}
	go forward(nearClient, nearServer)
	go forward(nearServer, nearClient)
	return client, server
}

// upload sends a body and returns the stream when the response begins.
func upload(t *testing.T, c *Client, body []byte) *ClientStream {
	t.Helper()
	req := newRequest("POST", "/", "")
	req.SetBodyStream(bytes.NewReader(body), len(body))
	stream := c.Open(req, "http", time.Minute)
	if err := stream.SendBody(req.BodyStream(), time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := stream.ReadHeader(new(fasthttp.ResponseHeader)); err != nil {
		t.Fatal(err)
	}
	return stream
}

// Large bodies need few round trips in either direction, compared to 128 with the smallest window. The exact number
// depends on goroutine scheduling.
func TestLargeBodiesOverLongDistances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.Windows = NewWindows(maxWindows)
		body := make([]byte, 8<<20)
		s := &Server{
			Limits: fixed(limits),
			Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) {
				n, err := io.Copy(io.Discard, ctx.RequestBodyStream())
				if err != nil || n != int64(len(body)) {
					t.Errorf("got %d bytes and %v, want %d", n, err, len(body))
				}
				ctx.SetBody(body)
			},
		}
		local, remote := distantPipe()
		go func() { _ = s.ServeConn(remote, netip.Addr{}) }()
		c := NewClient(local, limits)
		start := time.Now()
		stream := upload(t, c, body)
		uploaded := time.Since(start)
		if n, err := io.Copy(io.Discard, stream); err != nil || n != int64(len(body)) {
			t.Errorf("got %d bytes and %v, want %d", n, err, len(body))
		}
		downloaded := time.Since(start) - uploaded
		if limit := 20 * delay; uploaded > limit || downloaded > limit {
			t.Errorf("the upload took %v and the download %v, want at most %v", uploaded, downloaded, limit)
		}
		stream.Close()
		c.Close()
		time.Sleep(time.Second) // until both sides have closed the connection
		if n := limits.Windows.Used(); n != 0 {
			t.Errorf("%d bytes are still reserved", n)
		}
	})
}

// The window of an unread body does not grow, and one client cannot take all the memory.
func TestWindowsAreBounded(t *testing.T) {
	t.Parallel()
	c := &conn{limits: Limits{Windows: NewWindows(maxWindows)}}
	grow := func(client byte, unread int) *stream {
		s := c.newStream(1)
		s.Client = netip.AddrFrom4([4]byte{192, 0, 2, client})
		s.wasEmptied = unread == 0
		for range 5 {
			s.growWindow()
		}
		return &s
	}
	if s := grow(1, streamWindow/2); s.window != streamWindow {
		t.Errorf("the window of a body that is not read is %d, want %d", s.window, streamWindow)
	}
	var streams []*stream
	for range 1000 {
		streams = append(streams, grow(1, 0))
	}
	if c.limits.Windows.Used() > maxWindows/4 {
		t.Errorf("one client uses %d bytes, want at most %d", c.limits.Windows.Used(), maxWindows/4)
	}
	other := grow(2, 0)
	if other.window != maxStreamWindow {
		t.Errorf("the window of another client is %d, want %d", other.window, maxStreamWindow)
	}
	for _, s := range append(streams, other) {
		s.releaseWindow()
	}
	if n := c.limits.Windows.Used(); n != 0 {
		t.Errorf("%d bytes are still reserved", n)
	}
}

// slowWriter writes 32 MB/s, so that several frames arrive meanwhile.
type slowWriter struct{}

func (slowWriter) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(len(p)) * time.Second / (32 << 20))
	return len(p), nil
}

// The window grows whatever size the reads have.
func TestWindowGrowsWithReadsOfAnySize(t *testing.T) {
	t.Parallel()
	for size := 1 << 10; size <= 40<<10; size += 1 << 10 {
		synctest.Test(t, func(t *testing.T) {
			limits := testLimits
			limits.Windows = NewWindows(maxWindows)
			s := &Server{
				Limits: fixed(limits),
				Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) {
					_, _ = io.CopyBuffer(slowWriter{}, struct{ io.Reader }{ctx.RequestBodyStream()}, make([]byte, size))
				},
			}
			local, remote := distantPipe()
			go func() { _ = s.ServeConn(remote, netip.Addr{}) }()
			c := NewClient(local, limits)
			body := make([]byte, 2<<20)
			start := time.Now()
			stream := upload(t, c, body)
			if took := time.Since(start); took > 12*delay {
				t.Errorf("reads of %d bytes: the upload took %v, want at most %v", size, took, 12*delay)
			}
			stream.Close()
			c.Close()
			time.Sleep(time.Second) // until both sides have closed the connection
		})
	}
}
