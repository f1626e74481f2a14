package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// chunkedResponse is a response for which the test acts as both the upstream and the client.
type chunkedResponse struct {
	*Exchange
	upstream *net.TCPConn       // the upstream's end of the connection
	cancel   context.CancelFunc // cancels the request, as a client disconnect does

	received      strings.Builder   // by the client, without the framing of chunks
	onClientWrite func(data string) // is called while the gateway writes data to the client
}

// startChunkedResponse forwards a request, and returns after the header of its chunked response has arrived. That
// header announces the trailer X-Sum.
func startChunkedResponse(t *testing.T, changes ...configChange) *chunkedResponse {
	t.Helper()
	listener := testutil.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer listener.Close()
	accepted := make(chan *net.TCPConn)
	go func() {
		conn, err := listener.AcceptTCP()
		if err != nil {
			return // Forward fails too
		}
		_, _ = readRequest(bufio.NewReader(conn))
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n")
		accepted <- conn
	}()

	ctx, cancel := context.WithCancel(t.Context())
	response := &chunkedResponse{Exchange: newExchange(t, get("/")), cancel: cancel, onClientWrite: func(string) {}}
	route := newTestRoute(t, "http://"+listener.Addr().String(), changes...)
	if _, err := route.Forward(ctx, response.Exchange); err != nil {
		t.Fatal(err)
	}

	response.upstream = <-accepted
	t.Cleanup(func() {
		_ = response.Response.CloseBodyStream()
		_ = response.upstream.Close()
	})
	return response
}

// upstreamSends sends raw bytes to the gateway. It ignores errors, because the test checks what arrives.
func (r *chunkedResponse) upstreamSends(text string) { _, _ = io.WriteString(r.upstream, text) }

// Write receives the bytes that are sent to the client.
func (r *chunkedResponse) Write(p []byte) (int, error) {
	r.onClientWrite(string(p))
	return r.received.Write(p)
}

// copyToClient passes the body on as the server does, until it ends or fails.
func (r *chunkedResponse) copyToClient() error {
	_, err := r.Response.BodyStream().(io.WriterTo).WriteTo(r)
	return err
}

// The body is split in two at each possible byte.
func TestChunksCanArriveInAnyParts(t *testing.T) {
	t.Parallel()
	const body = "3\r\none\r\n" +
		"0A\r\n2\r\ntw\r\no\r\n\r\n" + // ten bytes that look like framing
		"5;name=value\r\nthree\r\n" +
		"4\r\nfour\r\n" +
		"0\r\nX-Sum: 4\r\n\r\n"
	const want = "<>" + "one" + "2\r\ntw\r\no\r\n" + "three" + "four" // for "<>", see below

	for cut := range len(body) {
		response := startChunkedResponse(t)
		var metered strings.Builder
		response.OnBody = func(part []byte) { metered.Write(part) }

		// The chunks "<" and ">" set the pace. The upstream sends the second part only after the gateway has passed on
		// ">", which came with the first part. So the gateway cannot read both parts at once.
		response.onClientWrite = func(data string) {
			switch data[0] {
			case '<':
				response.upstreamSends("1\r\n>\r\n" + body[:cut])
			case '>':
				response.upstreamSends(body[cut:])
			}
		}
		response.upstreamSends("1\r\n<\r\n")
		err := response.copyToClient()

		if got := response.received.String(); err != nil || got != want {
			t.Errorf("cut at %d: the client got %q and %v, want %q", cut, got, err, want)
		}
		if got := string(response.Response.Header.Peek("X-Sum")); got != "4" {
			t.Errorf("cut at %d: got the trailer %q, want 4", cut, got)
		}
		if metered.String() != want || response.BytesSent != int64(len(want)) {
			t.Errorf("cut at %d: metered %q and %d bytes, want %q", cut, metered.String(), response.BytesSent, want)
		}
	}
}

// One read returns all complete chunks, and does not wait for the rest of an incomplete one.
func TestChunksThatHaveArrivedAreSentTogether(t *testing.T) {
	t.Parallel()
	// After three complete chunks comes nothing, a part of a fourth one, or the last chunk without its final line.
	for _, incomplete := range []string{"", "1", "1\r\n", "1\r\nd\r", "0\r\n"} {
		t.Run(testutil.CaseName(incomplete), func(t *testing.T) {
			response := startChunkedResponse(t)
			response.upstreamSends("1\r\na\r\n" + "1\r\nb\r\n" + "1;x=y\r\nc\r\n" + incomplete)

			buffer := make([]byte, 100)
			n, err := response.Response.BodyStream().Read(buffer)

			if got := string(buffer[:n]); got != "abc" || err != nil {
				t.Errorf("before %q: got %q and %v, want abc", incomplete, got, err)
			}
		})
	}
}

func TestMalformedChunksAreErrors(t *testing.T) {
	t.Parallel()
	for name, chunk := range map[string]string{
		"more data than its size": "2\r\nabc\r\n",
		"a size with a sign":      "+1\r\na\r\n",
		"a size with 0x":          "0x1\r\na\r\n",
		"a bare line feed":        "1\na\r\n",
		"no size":                 "\r\n\r\n",
		"a size that overflows":   "10000000000000001\r\na\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			response := startChunkedResponse(t)
			response.upstreamSends(chunk + "0\r\n\r\n") // with a correct end, so only the chunk is at fault

			err := response.copyToClient()

			if err == nil || response.BodyErr == nil {
				t.Errorf("%q: got %v, and %v for the log, want errors", chunk, err, response.BodyErr)
			}
		})
	}
}

// Middleware can read the beginning of a body. The rest of that chunk must not be taken for a new one.
func TestRestOfAChunkIsNoChunk(t *testing.T) {
	t.Parallel()
	const rest = "1\r\na\r\n" // looks like a chunk
	response := startChunkedResponse(t)
	response.upstreamSends("7\r\n" + "x" + rest + "\r\n" + "0\r\n\r\n") // one chunk of 1 + 6 bytes

	if _, err := io.ReadFull(response.Response.BodyStream(), make([]byte, len("x"))); err != nil {
		t.Fatal(err)
	}
	err := response.copyToClient()

	if got := response.received.String(); err != nil || got != rest {
		t.Errorf("got %q and %v, want %q", got, err, rest)
	}
}

// The connection ends together with a chunk, but before the last one. The gateway must not wait for more.
func TestConnectionThatEndsRightAfterAChunkFailsTheBodyAtOnce(t *testing.T) {
	t.Parallel()
	// With a linger of 0, Close resets the connection. -1 is the default.
	for name, linger := range map[string]int{"close": -1, "reset": 0} {
		t.Run(name, func(t *testing.T) {
			response := startChunkedResponse(t, withBodyIdleTimeout(testTimeout))

			// The upstream sends the chunks a, b and c, each while the gateway is passing on the previous one.
			response.onClientWrite = func(data string) {
				switch data {
				case "a":
					response.upstreamSends("1\r\nb\r\n")
				case "b":
					response.upstreamSends("1\r\nc\r\n")
					_ = response.upstream.SetLinger(linger)
					_ = response.upstream.Close()
				}
			}
			response.upstreamSends("1\r\na\r\n")
			err := response.copyToClient()

			if err == nil || isTimeout(err) {
				t.Errorf("got %q and %v, want an error that is no timeout", response.received.String(), err)
			}
			if response.BodyErr == nil {
				t.Error("got no error for the log")
			}
		})
	}
}

func TestPauseAfterAChunkIsLimited(t *testing.T) {
	t.Parallel()
	response := startChunkedResponse(t, withBodyIdleTimeout(50*time.Millisecond))

	response.upstreamSends("1\r\na\r\n") // and then nothing
	err := response.copyToClient()

	if !isTimeout(err) || response.BodyErr == nil {
		t.Errorf("got %v, and %v for the log, want a timeout", err, response.BodyErr)
	}
}

// The server cancels requests while it holds the lock of its port. If that waited for a client that does not read,
// nobody could connect.
func TestAbortDoesNotWaitForASlowClient(t *testing.T) {
	t.Parallel()
	response := startChunkedResponse(t)

	// The write to the client cannot end before cancel has returned. So the test hangs if cancel waits for the write.
	response.onClientWrite = func(string) { response.cancel() }
	response.upstreamSends("1\r\na\r\n")
	err := response.copyToClient()

	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
	if response.BodyErr != nil {
		t.Errorf("got %v for the log, but the upstream has not failed", response.BodyErr)
	}
}
