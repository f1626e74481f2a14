//go:build !race

package memory

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// An upstream sends what is cheap on the wire, but expensive to keep. Its clients must get a 502, and the peak of the
// node's memory may grow by at most half of its limit. A response may have 1,000 fields, and 256 names in its lists.
func TestHostileUpstreamGetsLittleMemory(t *testing.T) {
	t.Parallel()

	// HPACK repeats a field in one byte, so these take 8 kB on the wire. They just fit into a header of 256 KiB.
	manyFields := slices.Repeat([]string{"a", ""}, 7800)
	manyNames := nameList(40_000)

	// Over HTTP/1.1, each response leaves about 1 MB of garbage before it is refused. On a busy machine, the collector
	// lags by as much as a small node allows, so only the container gets all clients.
	http1Clients := fewClients
	if *inContainer {
		http1Clients = clientsOfAddress()
	}

	// No response is complete, so a node that accepts one keeps what it has read.
	tests := []struct {
		name     string
		upstream script
		clients  int
	}{
		{
			name:     "PINGs whose answers it does not read",
			upstream: flooding(func(f *http2.Framer) error { return f.WritePing(false, [8]byte{}) }),
			clients:  1,
		},
		{
			name:     "SETTINGS whose answers it does not read",
			upstream: flooding(func(f *http2.Framer) error { return f.WriteSettings() }),
			clients:  1,
		},
		{
			name: "60,000 header lines",
			upstream: sendingText(func() string {
				return "HTTP/1.1 200 OK\r\n" + strings.Repeat("a:\r\n", 60_000) + "Content-Length: 2\r\n\r\n"
			}),
			clients: http1Clients,
		},
		{
			name: "a 103 with 60,000 header lines",
			upstream: sendingText(func() string {
				return "HTTP/1.1 103 Early Hints\r\n" + strings.Repeat("a:\r\n", 60_000) + "\r\n"
			}),
			clients: http1Clients,
		},
		{
			name: "40,000 names in Trailer",
			upstream: sendingText(func() string {
				return "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: " + manyNames + "\r\n\r\n"
			}),
			clients: http1Clients,
		},
		{
			name:     "7,800 fields over HTTP/2",
			upstream: sendingHeaders(1, headerBlock(200, append(manyFields, "content-length", "2")...)),
			clients:  clientsOfAddress(),
		},
		{
			name:     "twelve 103s with 7,800 fields over HTTP/2",
			upstream: sendingHeaders(12, headerBlock(103, manyFields...)),
			clients:  clientsOfAddress(),
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.name), func(t *testing.T) {
			t.Parallel()
			node := startLimitedNode(t, h1, test.upstream.startRoute(t))

			checkPeak(node, halfOfMemory(), func() error {
				return node.send(load{
					connections:  test.clients,
					requests:     test.clients,
					requestAt:    always(request{target: "/foreign/"}),
					wantStatuses: []int{502},
				})
			})
		})
	}
}

// Code that compares each name of a list with each other one takes seconds for one response, and no timeout stops it.
// So four responses with a list of 40,000 names may take only a second of the node's CPU time.
func TestLongListsOfAnUpstreamTakeLittleTime(t *testing.T) {
	t.Parallel()
	const (
		names     = 40_000
		responses = 4
		allowed   = responses * 250 * time.Millisecond // several times what it takes to parse and sort such a list
	)

	var varyResponses atomic.Int64
	tests := []struct {
		name     string
		upstream script
	}{
		{
			name: "Trailer",
			upstream: sendingText(func() string {
				// The body is too large to arrive with the header, so the node streams it.
				return "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: " + nameList(names) + "\r\n\r\n" +
					"10000\r\n" + long(0x10000) + "\r\n0\r\n\r\n"
			}),
		},
		{
			name: "Vary",
			upstream: sendingText(func() string {
				// The response is stale at once. The next one has a name more, so a cache that accepted them would
				// compare their lists.
				return "HTTP/1.1 200 OK\r\nCache-Control: max-age=1, stale-if-error=600\r\nAge: 1\r\n" +
					"Vary: " + nameList(names+int(varyResponses.Add(1))) + "\r\nContent-Length: 0\r\n\r\n"
			}),
		},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.name), func(t *testing.T) {
			t.Parallel()
			routeWithCache := test.upstream.startRoute(t) + "    cache: true\n"
			node := startLimitedNode(t, h1, routeWithCache)

			// The node may serve such a response or refuse it, as long as it is quick.
			before := node.cpuTime()
			checkPeak(node, halfOfMemory(), func() error {
				return node.send(load{
					connections:  1,
					requests:     responses,
					requestAt:    always(request{target: "/foreign/"}),
					wantStatuses: []int{200, 502},
				})
			})

			used := node.cpuTime() - before
			t.Logf("%d responses have taken %s of CPU time", responses, used)
			if used > allowed {
				t.Errorf("%d responses have taken %s of CPU time, want at most %s", responses, used, allowed)
			}
		})
	}
}

// These upstreams come close to what the hostile ones do: many PINGs, a header of 200 kB, and 300 cookies. The limits
// that stop the hostile ones must not stop them: 200,000 PINGs at once, 256 KiB and 1,000 fields.
func TestHonestUpstreamsAreServed(t *testing.T) {
	t.Parallel()

	// At the shortest interval of gRPC's keep-alive, these are the PINGs of eight hours.
	keepingAlive := overHTTP2(func(_ net.Conn, f *http2.Framer, stream uint32) error {
		for range 3000 {
			if err := ping(f); err != nil {
				return err
			}
		}
		return f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      stream,
			BlockFragment: headerBlock(200),
			EndHeaders:    true,
			EndStream:     true,
		})
	})
	node := startNode(t, h1, keepingAlive.startRoute(t))
	client := testutil.Must(node.connect())

	checkStatus(t, client, 200, request{target: "/foreign/"}) // the route to keepingAlive

	// The usual upstream of these tests sends what a request's reply describes.
	for _, route := range []string{"/plain/", "/h2c/", "/cache/"} {
		checkStatus(t, client, 200, request{target: route + "cache-tags", reply: reply{Long: 200_000}})
		checkStatus(t, client, 200, request{target: route + "cookies", reply: reply{Short: 300, In: inCookies}})
	}
}

// nameList returns a list of different header names, which are as short as possible.
func nameList(count int) string {
	names := make([]string, count)
	for i := range names {
		names[i] = "z" + strconv.FormatInt(int64(i), 36)
	}
	return strings.Join(names, ",")
}

// script is an upstream that sends what net/http would not.
type script struct {
	scheme string
	serve  func(net.Conn) error // fails when the node closes the connection
}

// startRoute starts the upstream, and returns the route /foreign/* to it. Neither a breaker nor a limit of the backend
// keeps requests from it.
func (s script) startRoute(t *testing.T) string {
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_ = s.serve(conn) // the tests judge what the node's clients get
			}()
		}
	}()

	return fmt.Sprintf(`
  - path: "/foreign/*"
    upstream: "%s://%s"
    breaker: off
`, s.scheme, listener.Addr())
}

// sendingText answers each HTTP/1.1 request with a text, and keeps the connection open.
func sendingText(response func() string) script {
	return script{scheme: "http", serve: func(conn net.Conn) error {
		reader := bufio.NewReader(conn)
		for {
			if _, err := http.ReadRequest(reader); err != nil {
				return err
			}
			if _, err := io.WriteString(conn, response()); err != nil {
				return err
			}
		}
	}}
}

// responder answers the HTTP/2 request on a stream. The framer uses conn.
type responder func(conn net.Conn, f *http2.Framer, stream uint32) error

// overHTTP2 calls respond for each request. It reads nothing while respond runs.
func overHTTP2(respond responder) script {
	return script{scheme: "h2c", serve: func(conn net.Conn) error {
		if _, err := io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface))); err != nil {
			return err
		}

		framer := http2.NewFramer(conn, conn)
		err := framer.WriteSettings()
		for err == nil {
			var frame http2.Frame
			frame, err = framer.ReadFrame()
			if request, ok := frame.(*http2.HeadersFrame); ok {
				err = respond(conn, framer, request.StreamID)
			}
		}
		return err
	}}
}

// flooding answers a request by repeating a frame. It gives up when it has sent as many bytes as the node has memory.
func flooding(write func(*http2.Framer) error) script {
	var frame bytes.Buffer
	_ = write(http2.NewFramer(&frame, nil)) // writes to memory
	frames := bytes.Repeat(frame.Bytes(), 10_000)

	return overHTTP2(func(conn net.Conn, _ *http2.Framer, _ uint32) error {
		for range memoryLimit() / len(frames) {
			if _, err := conn.Write(frames); err != nil {
				return err
			}
		}
		return conn.Close()
	})
}

// sendingHeaders answers each HTTP/2 request with copies of a header block, and leaves the stream open.
func sendingHeaders(copies int, block []byte) script {
	return overHTTP2(func(_ net.Conn, f *http2.Framer, stream uint32) error {
		for range copies {
			err := f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block, EndHeaders: true})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// headerBlock encodes a response header. Each name in fields is followed by its value. The block refers to no earlier
// one, so it can be sent on any connection, and repeated.
func headerBlock(status int, fields ...string) []byte {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for field := range slices.Chunk(append([]string{":status", strconv.Itoa(status)}, fields...), 2) {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}) // writes to memory
	}
	return block.Bytes()
}
