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

const (
	// windowBudget is by how many bytes all windows together may grow.
	windowBudget = 64 << 20

	// delay is the latency of a [distantPipe] in each direction.
	delay         = 25 * time.Millisecond
	roundTripTime = 2 * delay
)

// limitsWithGrowingWindows returns testLimits with a new budget of windowBudget. That is 64 MiB. A window begins at 64
// KiB, and grows in steps of 16 times, up to 4 MiB.
func limitsWithGrowingWindows() Limits {
	limits := testLimits
	limits.Windows = NewWindows(windowBudget)
	return limits
}

// distantPipe returns the ends of a connection on which everything arrives after 25 ms, half of roundTripTime.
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

// upload sends a body and returns the stream when the response begins. An error fails the test.
func upload(t *testing.T, client *Client, body []byte) *ClientStream {
	t.Helper()
	req := newRequest("POST", "/")
	req.SetBodyStream(bytes.NewReader(body), len(body))

	stream := openStream(client, req)
	if err := stream.SendBody(req.BodyStream(), time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := stream.ReadHeader(new(fasthttp.ResponseHeader)); err != nil {
		t.Fatal(err)
	}
	return stream
}

// With the initial window of 64 KiB, a body of 8 MiB would need 128 round trips. The exact number with a growing window
// depends on goroutine scheduling, so the bound of 10 is slack.
func TestLargeBodiesNeedFewRoundTrips(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const maxTime = 10 * roundTripTime
		body := make([]byte, 8<<20)
		limits := limitsWithGrowingWindows()
		server := &Server{
			Limits: fixed(limits),
			Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) {
				if n, err := io.Copy(io.Discard, ctx.RequestBodyStream()); err != nil || n != int64(len(body)) {
					t.Errorf("the handler got %d bytes and %v, want %d", n, err, len(body))
				}
				ctx.SetBody(body)
			},
		}
		clientEnd, serverEnd := distantPipe()
		serve(server, serverEnd)
		client := NewClient(clientEnd, limits)

		began := time.Now()
		stream := upload(t, client, body)
		if took := time.Since(began); took > maxTime {
			t.Errorf("the upload took %v, want at most %v", took, maxTime)
		}

		began = time.Now()
		if n, err := io.Copy(io.Discard, stream); err != nil || n != int64(len(body)) {
			t.Errorf("the client got %d bytes and %v, want %d", n, err, len(body))
		}
		if took := time.Since(began); took > maxTime {
			t.Errorf("the download took %v, want at most %v", took, maxTime)
		}

		// The grown windows return to the budget.
		stream.Close()
		client.Close()
		time.Sleep(time.Second) // until both sides have closed the connection
		if got := limits.Windows.Used(); got != 0 {
			t.Errorf("%d bytes are still reserved", got)
		}
	})
}

// growFully returns a stream of the client whose window has had enough chances to reach its maximum.
func growFully(c *conn, client string) *stream {
	s := new(c.newStream(1))
	s.Client = netip.MustParseAddr(client)
	s.wasEmptied = true // its reader keeps up
	for range 5 {
		s.growWindow()
	}
	return s
}

func TestWindowOfAnUnreadBodyDoesNotGrow(t *testing.T) {
	t.Parallel()
	conn := &conn{limits: limitsWithGrowingWindows()}
	stream := conn.newStream(1)
	stream.Client = netip.MustParseAddr(attacker)
	stream.wasEmptied = false // its reader has not kept up

	for range 5 { // two steps would take a reader that keeps up to the maximum
		stream.growWindow()
	}

	if stream.window != streamWindow {
		t.Errorf("the window is %d, want the initial %d", stream.window, streamWindow)
	}
}

func TestOneClientGetsAQuarterOfTheMemoryForWindows(t *testing.T) {
	t.Parallel()
	conn := &conn{limits: limitsWithGrowingWindows()}
	budget := conn.limits.Windows

	// These windows would grow to 4 MiB each, and a quarter of the budget is 16 MiB.
	var streams []*stream
	for range 1000 {
		streams = append(streams, growFully(conn, attacker))
	}
	if got := budget.Used(); got > windowBudget/4 {
		t.Errorf("one client uses %d bytes, want at most %d", got, windowBudget/4)
	}

	other := growFully(conn, bystander)
	if other.window != maxStreamWindow {
		t.Errorf("the window of another client is %d, want %d", other.window, maxStreamWindow)
	}

	// Streams that end return all that they have reserved.
	for _, stream := range append(streams, other) {
		stream.releaseWindow()
	}
	if got := budget.Used(); got != 0 {
		t.Errorf("%d bytes are still reserved", got)
	}
}

// slowWriter writes 32 MB/s, so that several frames arrive meanwhile.
type slowWriter struct{}

func (slowWriter) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(len(p)) * time.Second / (32 << 20))
	return len(p), nil
}

// With the initial window of 64 KiB, an upload of 2 MiB would need 32 round trips. A window grows only if its reader
// has emptied the buffer. That must be noticed even if the read that does so is not the one that sends the
// WINDOW_UPDATE.
func TestWindowGrowsWithReadsOfAnySize(t *testing.T) {
	t.Parallel()
	const maxTime = 6 * roundTripTime // not derived: any bound far below 32 shows that the window has grown

	// The sizes reach beyond half a window, 32 KiB, after which a WINDOW_UPDATE is sent.
	for readSize := 1 << 10; readSize <= 40<<10; readSize += 1 << 10 {
		synctest.Test(t, func(t *testing.T) {
			limits := limitsWithGrowingWindows()
			server := &Server{
				Limits: fixed(limits),
				Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) {
					body := struct{ io.Reader }{ctx.RequestBodyStream()} // hides WriteTo, so that the buffer is used
					_, _ = io.CopyBuffer(slowWriter{}, body, make([]byte, readSize))
				},
			}
			clientEnd, serverEnd := distantPipe()
			serve(server, serverEnd)
			client := NewClient(clientEnd, limits)

			began := time.Now()
			stream := upload(t, client, make([]byte, 2<<20))

			if took := time.Since(began); took > maxTime {
				t.Errorf("reads of %d bytes: the upload took %v, want at most %v", readSize, took, maxTime)
			}
			stream.Close()
			client.Close()
			time.Sleep(time.Second) // until both sides have closed the connection
		})
	}
}
