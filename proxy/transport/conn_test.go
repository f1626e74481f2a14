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

// A TLS record that arrives together with the response is only in the buffer of the TLS connection.
func TestExtraTLSRecordIsNotTheNextResponse(t *testing.T) {
	t.Parallel()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "server")
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	near, far := net.Pipe()
	upstream := tls.Server(&gathered{Conn: far}, &tls.Config{Certificates: []tls.Certificate{pair}})
	roots, err := certfile.ReadRoots(certFile)
	if err != nil {
		t.Fatal(err)
	}
	client := tls.Client(near, &tls.Config{RootCAs: roots, ServerName: "server"})
	var wg sync.WaitGroup
	wg.Go(func() {
		defer upstream.Close()
		for _, part := range []string{"ok", "more"} {
			if _, err := upstream.Write([]byte(part)); err != nil {
				t.Error(err)
			}
		}
		_, _ = upstream.Read(make([]byte, 1))
	})
	c := newConn(client, near, newLifetime(near, 0))
	c.usedBefore = true
	if _, err := io.ReadFull(c, make([]byte, 2)); err != nil {
		t.Fatal(err)
	}
	if c.prepare(time.Now().Add(time.Second), false) {
		t.Error("the connection counts as ready, but has an unexpected response")
	}
	_ = near.Close()
	wg.Wait()
}

// An event stream keeps its buffer for hours. It must not get the large one that another upstream has needed for a
// header.
func TestStreamsDoNotGetLargeBuffers(t *testing.T) {
	t.Parallel()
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
			if size := stream.(*http1Body).conn.reader.Size(); size != bufferSize {
				t.Fatalf("the buffer of the stream has %d bytes, want %d", size, bufferSize)
			}
		}
	}
}

// An event stream changes its buffer after the header. The events that have arrived with the header must survive that.
func TestEventStreamsGetSmallBuffers(t *testing.T) {
	t.Parallel()

	type testCase struct {
		header     string
		firstBytes int
		wantBuffer int
	}
	f := func(tc testCase) {
		t.Run(testutil.CaseName(tc.header, tc.firstBytes), func(t *testing.T) {
			t.Parallel()
			first := strings.Repeat("a", tc.firstBytes)
			rest := strings.Repeat("b", 3*bufferSize)
			near, far := net.Pipe()
			go func() {
				defer far.Close()
				head := "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + tc.header + "\r\n"
				_, _ = io.WriteString(far, head+first)
				_, _ = io.WriteString(far, rest)
			}()
			defer near.Close()
			c := &conn{Conn: near}
			c.acquireReader()
			var resp fasthttp.Response
			body := new(http1).receive(c, &Request{Request: new(fasthttp.Request)}, &resp).Body
			if got, err := io.ReadAll(body); string(got) != first+rest || err != nil {
				t.Errorf("got %d bytes and %v, want the %d that were sent", len(got), err, len(first+rest))
			}
			if got := c.reader.Size(); got != tc.wantBuffer {
				t.Errorf("the buffer has %d bytes, want %d", got, tc.wantBuffer)
			}
		})
	}

	f(testCase{wantBuffer: streamBufferSize})
	f(testCase{firstBytes: streamBufferSize, wantBuffer: streamBufferSize})
	f(testCase{firstBytes: streamBufferSize + 1, wantBuffer: bufferSize})
	f(testCase{header: "Trailer: X-Usage\r\n", wantBuffer: bufferSize})
}
