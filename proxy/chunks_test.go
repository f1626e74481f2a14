package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// chunkedResponse is a response for which the test acts as both the upstream and the client.
type chunkedResponse struct {
	*Exchange
	upstream *net.TCPConn
	cancel   context.CancelFunc

	received strings.Builder
	onChunk  func(data string) // is called while the gateway writes to the client
}

// startChunkedResponse returns after the header has arrived.
func startChunkedResponse(t *testing.T, change ...func(*UpstreamConfig)) *chunkedResponse {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	accepted := make(chan *net.TCPConn)
	go func() {
		c, _ := l.AcceptTCP() // after an error, forward fails
		if c != nil {
			_, _ = readHead(bufio.NewReader(c))
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n")
			accepted <- c
		}
	}()
	r := &chunkedResponse{Exchange: newExchange(t, get("/")), onChunk: func(string) {}}
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor("http://"+l.Addr().String(), change...))
	r.cancel = forwardCancellable(t, u, r.Exchange)
	r.upstream = <-accepted
	t.Cleanup(func() {
		_ = r.Response.CloseBodyStream()
		_ = r.upstream.Close()
	})
	return r
}

func (r *chunkedResponse) send(text string) { _, _ = io.WriteString(r.upstream, text) } // the test checks what arrives

// Write receives the bytes that are sent to the client.
func (r *chunkedResponse) Write(p []byte) (int, error) {
	r.onChunk(string(p))
	return r.received.Write(p)
}

func (r *chunkedResponse) copyToClient() error {
	_, err := r.Response.BodyStream().(io.WriterTo).WriteTo(r)
	return err
}

func TestChunksCanArriveInAnyParts(t *testing.T) {
	t.Parallel()
	const body = "3\r\none\r\n0A\r\n2\r\ntw\r\no\r\n\r\n5;name=value\r\nthree\r\n4\r\nfour\r\n0\r\nX-Sum: 4\r\n\r\n"
	const want = "<>one2\r\ntw\r\no\r\nthreefour"
	for cut := range len(body) {
		r := startChunkedResponse(t)
		var counted strings.Builder
		r.OnBody = func(part []byte) { counted.Write(part) }
		next := map[byte]string{'<': "1\r\n>\r\n" + body[:cut], '>': body[cut:]}
		r.onChunk = func(data string) { r.send(next[data[0]]) }
		r.send("1\r\n<\r\n")
		err := r.copyToClient()
		trailer := r.Response.Header.Peek("X-Sum")
		if err != nil || r.received.String() != want || string(trailer) != "4" {
			t.Errorf("cut at %d: got %q, trailer %q and %v", cut, r.received.String(), trailer, err)
		}
		if counted.String() != want || r.BytesSent != int64(len(want)) {
			t.Errorf("cut at %d: counted %q and %d bytes", cut, counted.String(), r.BytesSent)
		}
	}
}

func TestChunksThatHaveArrivedAreSentTogether(t *testing.T) {
	t.Parallel()
	for _, incomplete := range []string{"", "1", "1\r\n", "1\r\nd\r", "0\r\n"} {
		t.Run(testutil.CaseName(incomplete), func(t *testing.T) {
			r := startChunkedResponse(t)
			part := make([]byte, 100)
			r.send("1\r\na\r\n1\r\nb\r\n1;x=y\r\nc\r\n" + incomplete)
			if n, err := r.Response.BodyStream().Read(part); string(part[:n]) != "abc" || err != nil {
				t.Errorf("got %q and %v", part[:n], err)
			}
		})
	}
}

func TestMalformedChunksAreErrors(t *testing.T) {
	t.Parallel()
	for _, chunk := range []string{
		"2\r\nabc\r\n",
		"+1\r\na\r\n",
		"0x1\r\na\r\n",
		"1\na\r\n",
		"\r\n\r\n",
		"10000000000000001\r\na\r\n",
	} {
		t.Run(testutil.CaseName(chunk), func(t *testing.T) {
			r := startChunkedResponse(t)
			r.send(chunk + "0\r\n\r\n")
			if err := r.copyToClient(); err == nil || r.BodyErr == nil {
				t.Errorf("%q: got %q without an error", chunk, r.received.String())
			}
		})
	}
}

// Middleware can read the beginning of a body. The rest of that chunk must not be taken for a new one.
func TestRestOfAChunkIsNoChunk(t *testing.T) {
	t.Parallel()
	r := startChunkedResponse(t)
	r.send("7\r\nx1\r\na\r\n\r\n0\r\n\r\n")
	if _, err := io.ReadFull(r.Response.BodyStream(), make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if err := r.copyToClient(); err != nil || r.received.String() != "1\r\na\r\n" {
		t.Errorf("got %q and %v", r.received.String(), err)
	}
}

func TestIncompleteMessageRightAfterAChunk(t *testing.T) {
	t.Parallel()
	for name, linger := range map[string]int{"close": -1, "reset": 0} {
		t.Run(name, func(t *testing.T) {
			r := startChunkedResponse(t, func(c *UpstreamConfig) { c.IdleTimeoutMS = int(testTimeout.Milliseconds()) })
			r.onChunk = func(data string) {
				switch data {
				case "a":
					r.send("1\r\nb\r\n")
				case "b":
					r.send("1\r\nc\r\n")
					_ = r.upstream.SetLinger(linger)
					_ = r.upstream.Close()
				}
			}
			r.send("1\r\na\r\n")
			if err := r.copyToClient(); err == nil || isTimeout(err) || r.BodyErr == nil {
				t.Errorf("linger %d: got %q and %v, want an error that is no timeout", linger, r.received.String(), err)
			}
		})
	}
}

func TestPauseAfterAChunkIsLimited(t *testing.T) {
	t.Parallel()
	r := startChunkedResponse(t, func(c *UpstreamConfig) { c.IdleTimeoutMS = 50 })
	r.send("1\r\na\r\n")
	if err := r.copyToClient(); !isTimeout(err) || r.BodyErr == nil {
		t.Errorf("got %v and %v for the log, want a timeout", err, r.BodyErr)
	}
}

// The server cancels requests while it holds the lock of its port. If that waited for a client that does not read,
// nobody could connect.
func TestAbortDoesNotWaitForASlowClient(t *testing.T) {
	t.Parallel()
	r := startChunkedResponse(t)
	r.onChunk = func(string) { r.cancel() } // the write to the client does not end before cancel has returned
	r.send("1\r\na\r\n")
	if err := r.copyToClient(); !errors.Is(err, context.Canceled) || r.BodyErr != nil {
		t.Errorf("got %v and %v for the log, want a cancellation", err, r.BodyErr)
	}
}
