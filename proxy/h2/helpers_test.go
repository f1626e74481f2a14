package h2

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// testLimits allow a header of 16 KiB, and a minute for each timeout. Flow-control windows stay at 64 KiB.
var testLimits = Limits{
	MaxHeaderBytes: 16 << 10,
	ReadTimeout:    time.Minute,
	WriteTimeout:   time.Minute,
	IdleTimeout:    time.Minute,
}

const (
	// unknownLength is the size of a body stream without a Content-Length.
	unknownLength = -1

	// ampleWindow is a flow-control window, in bytes, that no test uses up.
	ampleWindow = 1 << 30

	// These say whether a frame, or a part of a body, is the last one.
	moreFollows = false
	isLastPart  = true

	// These are the addresses of two clients.
	attacker  = "192.0.2.1"
	bystander = "192.0.2.2"
)

// fixed gives all connections of a server the same limits.
func fixed(limits Limits) func() Limits {
	return func() Limits { return limits }
}

// newServer returns a server with testLimits.
func newServer(handler func(*Stream, *fasthttp.RequestCtx)) *Server {
	return &Server{Limits: fixed(testLimits), Handler: handler}
}

// respondOK is a handler that sends an empty 200 at once.
func respondOK(*Stream, *fasthttp.RequestCtx) {}

// onRead is an empty reader that calls a function. At the end of a body, that function can set trailers.
type onRead func()

func (f onRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// listen runs the server on a TCP port until the test ends, and returns its address.
func listen(t *testing.T, server *Server) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { _ = server.ServeConn(conn, netip.Addr{}) }) // tests check what the client sees
		}
	})

	t.Cleanup(func() {
		_ = listener.Close()
		server.Drain()
		server.mu.Lock()
		for c := range server.conns {
			_ = c.net.Close()
		}
		server.mu.Unlock()
		serving.Wait()
	})
	return listener.Addr().String()
}

// serve serves one connection in the background. The result is closed when the server has finished with it.
func serve(server *Server, conn net.Conn) (ended <-chan struct{}) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.ServeConn(conn, netip.Addr{}) // tests check what the client sees
	}()
	return done
}

// expectQueuedAtMost checks how many bytes of output wait to be written on the server's only connection.
func expectQueuedAtMost(t *testing.T, server *Server, want int) {
	t.Helper()
	server.mu.Lock()
	defer server.mu.Unlock()
	if len(server.conns) != 1 {
		t.Fatalf("the server has %d connections, want 1", len(server.conns))
	}

	for c := range server.conns {
		c.mu.Lock()
		got := len(c.output)
		c.mu.Unlock()
		if got > want {
			t.Errorf("%d bytes of output are queued, want at most %d", got, want)
		}
	}
}

// discardInput reads and drops all that arrives on conn, in the background, so that its peer never blocks on a write.
func discardInput(conn io.Reader) {
	go func() { _, _ = io.Copy(io.Discard, conn) }()
}

// newHTTPClient returns a client of Go's standard library that speaks HTTP/2 in clear text.
func newHTTPClient(t *testing.T) *http.Client {
	t.Helper()
	transport := &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: time.Minute}
}

// fieldsOf returns the header of a request as names and values in turn: its pseudo-header fields, and then more.
func fieldsOf(method, path string, more ...string) []string {
	return append([]string{":method", method, ":scheme", "http", ":authority", "a", ":path", path}, more...)
}

// rawConn is a client that speaks HTTP/2 frame by frame. Its streams have the odd IDs 1, 3, 5 and so on.
type rawConn struct {
	t *testing.T
	net.Conn
	*http2.Framer
	encoder *hpack.Encoder
	block   bytes.Buffer

	ended <-chan struct{} // closed when the server has finished with a connection from dialPipe
}

// dial connects to a server's TCP address, and sends the preface.
func dial(t *testing.T, addr string) *rawConn {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
	return newRawConn(t, conn)
}

// dialPipe is like [dial] for tests in a synctest bubble. The connection has no buffer, so a write of the server blocks
// until the test reads.
func dialPipe(t *testing.T, server *Server) *rawConn {
	t.Helper()
	clientEnd, serverEnd := net.Pipe()
	ended := serve(server, serverEnd)
	t.Cleanup(func() {
		_ = clientEnd.Close()
		time.Sleep(time.Minute) // until the handlers and their workers have ended
	})

	c := newRawConn(t, clientEnd)
	c.ended = ended
	return c
}

// newRawConn begins an HTTP/2 connection.
func newRawConn(t *testing.T, conn net.Conn) *rawConn {
	t.Helper()
	c := &rawConn{t: t, Conn: conn, Framer: http2.NewFramer(conn, conn)}
	c.encoder = hpack.NewEncoder(&c.block)
	c.ReadMetaHeaders = hpack.NewDecoder(tableSize, nil)

	if _, err := io.WriteString(conn, Preface); err != nil {
		t.Fatal(err)
	}
	c.must(c.WriteSettings())
	return c
}

// must ends the test if err is not nil.
func (c *rawConn) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// encode returns the connection's next header block. fields has names and values in turn.
func (c *rawConn) encode(fields []string) []byte {
	c.block.Reset()
	for i := 0; i < len(fields); i += 2 {
		_ = c.encoder.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
	}
	return bytes.Clone(c.block.Bytes())
}

// writeLastHeader sends a header block that ends its stream: a request without a body, or trailers.
func (c *rawConn) writeLastHeader(stream uint32, fields []string) error {
	block := bytes.NewBuffer(c.encode(fields))
	first := block.Next(maxFrame)
	err := c.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      stream,
		BlockFragment: first,
		EndStream:     true,
		EndHeaders:    block.Len() == 0,
	})
	for block.Len() > 0 && err == nil {
		next := block.Next(maxFrame)
		err = c.WriteContinuation(stream, block.Len() == 0, next)
	}
	return err
}

// get sends a GET request. more has further names and values in turn.
func (c *rawConn) get(stream uint32, path string, more ...string) {
	c.t.Helper()
	c.must(c.writeLastHeader(stream, fieldsOf("GET", path, more...)))
}

// beginPost sends the header of a POST request, and leaves the stream open for its body.
func (c *rawConn) beginPost(stream uint32, path string, more ...string) {
	c.t.Helper()
	block := c.encode(fieldsOf("POST", path, more...))
	c.must(c.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block, EndHeaders: true}))
}

// ping sends a PING, which the server must acknowledge.
func (c *rawConn) ping() error { return c.WritePing(false, [8]byte{}) }

// anyStream makes [rawConn.nextEvent] return the status of whichever response comes next.
const anyStream = 0

// nextEvent reads until something happens to the stream or to the connection. It returns a status such as "200", the
// code of a RST_STREAM such as "CANCEL", "GOAWAY" with its code, "closed" or "timed out".
func (c *rawConn) nextEvent(stream uint32) string {
	for {
		f, err := c.ReadFrame()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return "timed out"
		}
		if err != nil {
			return "closed"
		}

		switch f := f.(type) {
		case *http2.MetaHeadersFrame:
			if stream == anyStream || f.StreamID == stream {
				return f.PseudoValue("status")
			}
		case *http2.RSTStreamFrame:
			if f.StreamID == stream {
				return f.ErrCode.String()
			}
		case *http2.GoAwayFrame:
			return "GOAWAY " + f.ErrCode.String()
		}
	}
}

// expect checks the next events of a stream, see [rawConn.nextEvent].
func (c *rawConn) expect(stream uint32, events ...string) {
	c.t.Helper()
	for _, want := range events {
		if got := c.nextEvent(stream); got != want {
			c.t.Fatalf("stream %d: got %s, want %s", stream, got, want)
		}
	}
}

// expectUsable checks that a GET of / in a new stream gets a 200.
func (c *rawConn) expectUsable(stream uint32) {
	c.t.Helper()
	c.get(stream, "/")
	c.expect(stream, "200")
}

// rawFrame is a frame that can violate the protocol.
type rawFrame struct {
	kind    frameType
	flags   uint8
	stream  uint32
	payload string
}

// wire returns the frames as they are sent.
func wire(frames ...rawFrame) string {
	var sent []byte
	for _, f := range frames {
		sent = appendFrameHeader(sent, len(f.payload), f.kind, f.flags, f.stream)
		sent = append(sent, f.payload...)
	}
	return string(sent)
}

// headerBlockOf returns the first header block of a connection. fields has names and values in turn.
func headerBlockOf(fields ...string) string {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for i := 0; i < len(fields); i += 2 {
		_ = encoder.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
	}
	return block.String()
}

// wireResponse returns the frames of a response header of any size for stream 1, which stays open.
func wireResponse(status string, fields ...string) string {
	block := bytes.NewBufferString(headerBlockOf(append([]string{":status", status}, fields...)...))

	frames := []rawFrame{{kind: frameHeaders, stream: 1}}
	for block.Len() > 0 {
		frames = append(frames, rawFrame{kind: frameContinuation, stream: 1, payload: string(block.Next(maxFrame))})
	}
	frames = append(frames, rawFrame{kind: frameContinuation, flags: flagEndHeaders, stream: 1})
	return wire(frames...)
}

// newRequest returns a request to api.example for a [Client].
func newRequest(method, path string) *fasthttp.Request {
	req := new(fasthttp.Request)
	req.Header.SetMethod(method)
	req.SetRequestURI(path)
	req.Header.SetHost("api.example")
	return req
}

// openStream sends a request, or the header of one with a body stream. It returns nil if the client accepts no request.
func openStream(client *Client, req *fasthttp.Request) *ClientStream {
	return client.Open(req, "http", time.Minute)
}

// openOnPipe sends a request in stream 1 of a new connection, whose server the test plays. It returns the server's end,
// which has read the request and sent its SETTINGS, and has no buffer. Call it in a synctest bubble.
func openOnPipe(t *testing.T, limits Limits, req *fasthttp.Request) (*Client, *ClientStream, net.Conn) {
	t.Helper()
	clientEnd, server := net.Pipe()
	t.Cleanup(func() { _ = server.Close() })

	go func() { _, _ = server.Read(make([]byte, maxFrame)) }()
	client := NewClient(clientEnd, limits)
	stream := openStream(client, req)
	_, _ = io.WriteString(server, wire(rawFrame{kind: frameSettings}))
	return client, stream, server
}

// ReadHeader waits for the header of the final response.
func (s *ClientStream) ReadHeader(h *fasthttp.ResponseHeader) error {
	for {
		if err := s.ReadNextHeader(h); err != nil || h.StatusCode() >= fasthttp.StatusOK {
			return err
		}
	}
}

// discardingConn accepts all bytes at once.
type discardingConn struct{ net.Conn }

func (discardingConn) Write(b []byte) (int, error)     { return len(b), nil }
func (discardingConn) SetReadDeadline(time.Time) error { return nil }

// newSendingConn returns a connection without a reader goroutine, for tests of its output. Its window is ample.
func newSendingConn(link net.Conn) *conn {
	c := newConn(link, testLimits, nil)
	c.sendWindow = ampleWindow
	return c
}

// newSendingStream returns a stream that may send window bytes.
func newSendingStream(c *conn, id uint32, window int64) *stream {
	s := new(c.newStream(id))
	s.sendWindow = window
	return s
}
