//go:build unix

package transport

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// gathered is a connection that collects what is written to it and sends it at once before the next read.
type gathered struct {
	net.Conn
	out bytes.Buffer
}

func (g *gathered) Write(b []byte) (int, error) { return g.out.Write(b) }

func (g *gathered) Read(b []byte) (int, error) {
	if _, err := g.out.WriteTo(g.Conn); err != nil {
		return 0, err
	}
	return g.Conn.Read(b)
}

// A TLS record that arrives together with the response is only in the buffer of the TLS connection, not in the socket.
func TestExtraTLSRecordIsNotTheNextResponse(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	pair := testutil.Must(tls.LoadX509KeyPair(certFile, keyFile))
	near, far := net.Pipe()
	upstream := tls.Server(&gathered{Conn: far}, &tls.Config{Certificates: []tls.Certificate{pair}})
	client := tls.Client(near, &tls.Config{RootCAs: testutil.Must(certfile.ReadRoots(certFile)), ServerName: "server"})

	// The upstream sends the response and a surplus record in one packet.
	var serving sync.WaitGroup
	defer serving.Wait()
	defer near.Close()
	serving.Go(func() {
		defer upstream.Close()
		for _, record := range []string{"ok", "more"} {
			if _, err := io.WriteString(upstream, record); err != nil {
				t.Error(err)
			}
		}
		_, _ = upstream.Read(make([]byte, 1)) // sends both
	})

	// The gateway reads only the response, and then wants to use the connection again.
	pooled := newConn(client, near, newLifetime(near, 0))
	pooled.usedBefore = true // prepare checks only a reused connection
	testutil.Must(io.ReadFull(pooled, make([]byte, len("ok"))))

	const mayBlock = false // the next request has no large body; with TLS, prepare checks either way
	if pooled.prepare(time.Now().Add(time.Second), mayBlock) {
		t.Error("the connection counts as ready, but has an unexpected response")
	}
}

// A streamed response can keep its read buffer for hours. It must get an ordinary one (bufferSize, 16 KiB), and not the
// one of 256 KiB that an earlier response has needed for a large header.
func TestStreamsDoNotGetLargeBuffers(t *testing.T) {
	t.Parallel()
	// /N has a header that does not fit into an ordinary buffer, and a body of N bytes. /stream stays open.
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, err := strconv.Atoi(r.URL.Path[1:])
		if err != nil {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
			return
		}
		w.Header().Set("X-Large", strings.Repeat("x", 2*bufferSize))
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(make([]byte, size))
	}))
	t.Cleanup(server.Close)
	transport := NewHTTP1(optionsFor(server.Listener.Addr()))
	defer transport.Close()

	for _, bodySize := range []int{1, 2 * MaxBufferedBody} { // buffered and streamed
		for range 10 { // a pool does not always return the buffer that it got last
			var resp fasthttp.Response
			large := transport.RoundTrip(t.Context(), get("/"+strconv.Itoa(bodySize)), &resp)
			body := resp.Body()
			if large.Body != nil {
				body, _ = io.ReadAll(large.Body)
				large.Body.Close()
			}
			if len(body) != bodySize {
				t.Fatalf("got %d bytes and %v, want %d", len(body), large.Err, bodySize)
			}

			stream := transport.RoundTrip(t.Context(), get("/stream"), &resp).Body
			t.Cleanup(stream.Close)
			if size := stream.(*unsizedBody).conn.reader.Size(); size != bufferSize {
				t.Fatalf("the buffer of the stream has %d bytes, want %d", size, bufferSize)
			}
		}
	}
}

// After the header, an event stream changes its buffer from bufferSize (16 KiB) to streamBufferSize (2 KiB). The events
// that have arrived with the header must survive that.
func TestEventStreamsGetSmallBuffers(t *testing.T) {
	t.Parallel()

	type testCase struct {
		header     string
		firstBytes int // of the body, which arrive together with the header
		wantBuffer int
	}
	f := func(test testCase) {
		t.Run(testutil.CaseName(test.header, test.firstBytes), func(t *testing.T) {
			t.Parallel()
			first := strings.Repeat("a", test.firstBytes)
			rest := strings.Repeat("b", 3*bufferSize) // more than either buffer holds
			near, far := net.Pipe()
			go func() {
				defer far.Close()
				head := "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + test.header + "\r\n"
				_, _ = io.WriteString(far, head+first)
				_, _ = io.WriteString(far, rest)
			}()
			defer near.Close()

			upstream := &conn{Conn: near}
			upstream.acquireReader()
			var resp fasthttp.Response
			body := new(http1).receive(upstream, &Request{Request: new(fasthttp.Request)}, &resp).Body

			if got, err := io.ReadAll(body); string(got) != first+rest || err != nil {
				t.Errorf("got %d bytes and %v, want the %d that were sent", len(got), err, len(first+rest))
			}
			if got := upstream.reader.Size(); got != test.wantBuffer {
				t.Errorf("the buffer has %d bytes, want %d", got, test.wantBuffer)
			}
		})
	}

	f(testCase{wantBuffer: streamBufferSize})
	f(testCase{firstBytes: streamBufferSize, wantBuffer: streamBufferSize})
	f(testCase{firstBytes: streamBufferSize + 1, wantBuffer: bufferSize}) // they do not fit into the small one
	f(testCase{header: "Trailer: X-Usage\r\n", wantBuffer: bufferSize})   // trailers need the large one
}
