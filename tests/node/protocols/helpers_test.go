package protocols

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
)

// These are the beginnings of requests for the route /open/* of [nodetest.StreamRoutes]. More header lines can follow,
// and the empty line must.
const (
	getStart     = "GET /open/x HTTP/1.1\r\nHost: a\r\n"
	postStart    = "POST /open/x HTTP/1.1\r\nHost: a\r\n"
	chunkedStart = postStart + "Transfer-Encoding: chunked\r\n"
)

// expectResponse reads the header of the next response, which must have this status.
func expectResponse(t *testing.T, r *bufio.Reader, wantStatus int) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatalf("got %v, want a response with status %d", err, wantStatus)
	}
	if resp.StatusCode != wantStatus {
		t.Fatalf("got status %d with %v, want %d", resp.StatusCode, resp.Header, wantStatus)
	}
	return resp
}

// expectAll reads a body or a connection to its end, which must be a clean one, and compares what it has read.
func expectAll(t *testing.T, r io.Reader, want string) {
	t.Helper()
	if got, err := io.ReadAll(r); string(got) != want || err != nil {
		t.Errorf("got %.100q (%d bytes) and %v, want %.100q (%d bytes)", got, len(got), err, want, len(want))
	}
}

// expectNext reads as many bytes as want has, and compares them.
func expectNext(t *testing.T, r io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r, got); err != nil || string(got) != want {
		t.Fatalf("got %.100q and %v, want %.100q", got, err, want)
	}
}

// expectHeaders checks the first values of some headers. An empty value means that the header must be missing.
func expectHeaders(t *testing.T, header http.Header, want map[string]string) {
	t.Helper()
	for name, value := range want {
		if got := header.Get(name); got != value {
			t.Errorf("%s is %q, want %q", name, got, value)
		}
	}
}

// expectInLine checks that a line of the log contains all parts.
func expectInLine(t *testing.T, line string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(line, part) {
			t.Errorf("the log line is %s, want it to contain %s", line, part)
		}
	}
}

// expectUpstreamCount checks how many requests have reached the upstream.
func expectUpstreamCount(t *testing.T, upstream *harness.Upstream, want int) {
	t.Helper()
	if got := upstream.Count(); got != want {
		t.Errorf("the upstream has received %d requests, want %d", got, want)
	}
}

// h2cClient returns a client for HTTP/2 without TLS.
func h2cClient(t *testing.T) *http.Client { return nodetest.HTTP2Client(t, nil) }

// getOverHTTP2 sends a GET request, and returns the response with its body.
func getOverHTTP2(t *testing.T, client *http.Client, url string, headers ...string) harness.Response {
	t.Helper()
	return nodetest.SendHTTP2(t, client, http.MethodGet, url, nil, headers...)
}

// withoutLength returns a body for which net/http sends no Content-Length.
func withoutLength(body string) io.Reader { return io.MultiReader(strings.NewReader(body)) }

// handleUntilAborted lets the upstream wait until the gateway aborts the request.
func handleUntilAborted(upstream *harness.Upstream) (received, aborted chan struct{}) {
	received = make(chan struct{})
	aborted = make(chan struct{})
	upstream.Handle(func(_ http.ResponseWriter, r *http.Request) {
		close(received)
		<-r.Context().Done()
		close(aborted)
	})
	return received, aborted
}

// liveHeapAndStacks returns the bytes in use after a garbage collection.
func liveHeapAndStacks() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc + stats.StackInuse)
}

// zeros is an endless body.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// rawHTTP2Client is an HTTP/2 connection on which the test decides what is read.
type rawHTTP2Client struct {
	*testing.T

	conn       net.Conn
	framer     *http2.Framer
	block      bytes.Buffer
	encoder    *hpack.Encoder
	lastStream uint32
	resets     []uint32 // streams that the gateway has reset
}

// dialWithWindow opens a connection on which the gateway can send only so many bytes of each response's body. With a
// window of 0, the client gets only headers, and all responses with a body stay open.
func dialWithWindow(t *testing.T, node *harness.Node, window uint32) *rawHTTP2Client {
	t.Helper()
	conn, r := nodetest.Dial(t, node, http2.ClientPreface)
	c := &rawHTTP2Client{T: t, conn: conn, framer: http2.NewFramer(conn, r), lastStream: 1}
	c.encoder = hpack.NewEncoder(&c.block)
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)

	// If a write fails, the next read fails too.
	_ = c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window})
	return c
}

// sendGet opens a stream, which becomes lastStream. headers alternate between names and values.
func (c *rawHTTP2Client) sendGet(path string, headers ...string) {
	fields := append([]string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", path}, headers...)
	c.block.Reset()
	for field := range slices.Chunk(fields, 2) {
		_ = c.encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}

	c.lastStream += 2
	_ = c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      c.lastStream,
		BlockFragment: c.block.Bytes(),
		EndStream:     true,
		EndHeaders:    true,
	})
}

// getHeader sends a request, and returns the status and the Content-Length of its response.
func (c *rawHTTP2Client) getHeader(path string, headers ...string) (status, length int) {
	c.Helper()
	c.sendGet(path, headers...)

	for {
		header, isHeader := c.readFrame().(*http2.MetaHeadersFrame)
		if !isHeader || header.StreamID != c.lastStream {
			continue
		}

		for _, field := range header.RegularFields() {
			if field.Name == "content-length" {
				length, _ = strconv.Atoi(field.Value)
			}
		}
		status, _ = strconv.Atoi(header.PseudoValue("status"))
		return status, length
	}
}

// readFrame returns the next frame, and records it if it is a reset.
func (c *rawHTTP2Client) readFrame() http2.Frame {
	c.Helper()
	frame, err := c.framer.ReadFrame()
	if err != nil {
		c.Fatalf("%v; the gateway has reset the streams %v", err, c.resets)
	}
	if reset, ok := frame.(*http2.RSTStreamFrame); ok {
		c.resets = append(c.resets, reset.StreamID)
	}
	return frame
}

// cancel resets a stream.
func (c *rawHTTP2Client) cancel(stream uint32) {
	_ = c.framer.WriteRSTStream(stream, http2.ErrCodeCancel)
}
