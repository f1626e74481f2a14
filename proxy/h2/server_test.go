package h2

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var testLimits = Limits{
	MaxHeaderBytes: 16 << 10,
	ReadTimeout:    time.Minute,
	WriteTimeout:   time.Minute,
	IdleTimeout:    time.Minute,
}

// testServer is a server on a port of its own.
type testServer struct {
	*Server
	url string
}

// start runs a server until the test ends.
func start(t *testing.T, handler func(*fasthttp.RequestCtx), limits ...Limits) *testServer {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &testServer{
		url: "http://" + listener.Addr().String(),
		Server: &Server{
			Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) { handler(ctx) },
			Limits:  fixed(append(limits, testLimits)[0]),
		},
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { _ = s.ServeConn(conn, netip.Addr{}) }) // tests check what the client sees
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		s.Drain()
		s.mu.Lock()
		for c := range s.conns {
			_ = c.net.Close()
		}
		s.mu.Unlock()
		serving.Wait()
	})
	return s
}

// client returns a client that speaks HTTP/2 in clear text.
func client(t *testing.T) *http.Client {
	t.Helper()
	transport := &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: time.Minute}
}

// echo returns the request.
func echo(ctx *fasthttp.RequestCtx) {
	h := &ctx.Request.Header
	ctx.Response.Header.Set("X-Request", fmt.Sprintf("%s %s %s", h.Method(), h.Host(), h.RequestURI()))
	ctx.Response.Header.SetBytesV("X-Cookie", h.Peek("Cookie"))
	if ctx.Request.IsBodyStream() {
		ctx.Response.SetBodyStream(ctx.Request.BodyStream(), -1)
	} else {
		ctx.Response.SetBody(ctx.Request.Body())
	}
}

// Bodies of all sizes arrive unchanged, in both directions and at the same time.
func TestBodies(t *testing.T) {
	t.Parallel()
	s := start(t, echo)
	c := client(t)
	var all sync.WaitGroup
	for i := range 40 {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 1))
			body := make([]byte, rng.IntN([]int{2, 100, 20_000, 600_000}[i%4]))
			for j := range body {
				body[j] = byte(rng.Uint32())
			}
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, s.url+"/a?b=c", bytes.NewReader(body))
			req.Header.Set("Cookie", "a=b; c=d")
			if i%3 == 0 {
				req.ContentLength = -1
			}
			resp, err := c.Do(req)
			if err != nil {
				t.Error(err)
				return
			}
			defer resp.Body.Close()
			got, err := io.ReadAll(resp.Body)
			if err != nil || sha256.Sum256(got) != sha256.Sum256(body) {
				t.Errorf("got %d bytes and %v, want the %d bytes that were sent", len(got), err, len(body))
			}
			want := "POST " + strings.TrimPrefix(s.url, "http://") + " /a?b=c"
			if resp.Header.Get("X-Request") != want ||
				resp.Header.Get("X-Cookie") != "a=b; c=d" ||
				resp.Header.Get("Date") == "" {
				t.Errorf("got headers %v, want %s", resp.Header, want)
			}
		})
	}
	all.Wait()
}

// If grpc-status were in the header too, a gRPC client could take the call for finished.
func TestTrailersAreNotSentAsHeaders(t *testing.T) {
	t.Parallel()
	s := start(t, func(ctx *fasthttp.RequestCtx) {
		_ = ctx.Response.Header.SetTrailer("X-Sum")
		ctx.Response.Header.Set("X-Sum", "4") // known before the header is sent
		ctx.Response.SetBodyStream(strings.NewReader("body"), -1)
	})
	resp, err := client(t).Get(s.url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Fatal(err)
	}

	if resp.Header.Get("X-Sum") != "" || resp.Trailer.Get("X-Sum") != "4" {
		t.Errorf("got the header %v and the trailers %v, want X-Sum only in the trailers", resp.Header, resp.Trailer)
	}
}

func TestResponses(t *testing.T) {
	t.Parallel()
	s, c := start(t, func(ctx *fasthttp.RequestCtx) {
		switch string(ctx.Path()) {
		case "/trailers":
			_ = ctx.Response.Header.SetTrailer("X-Sum")
			setTrailer := onRead(func() { ctx.Response.Header.Set("X-Sum", "4") })
			ctx.Response.SetBodyStream(io.MultiReader(strings.NewReader("body"), setTrailer), -1)
		case "/204":
			ctx.SetStatusCode(204)
		case "/304":
			ctx.Response.Header.SetContentLength(4) // of the body that the client has
			ctx.SetStatusCode(304)
		case "/length":
			ctx.SetBodyString("body")
		case "/large-header":
			ctx.Response.Header.Set("X-Large", strings.Repeat("x", 40_000))
		}
	}), client(t)
	f := func(method, path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path), func(t *testing.T) {
			t.Helper()
			req, _ := http.NewRequestWithContext(t.Context(), method, s.url+path, nil)
			resp, err := c.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			got := fmt.Sprintf("%d %s length %d, trailer %q, large header %d, %v",
				resp.StatusCode, body, resp.ContentLength,
				resp.Trailer.Get("X-Sum"), len(resp.Header.Get("X-Large")), err)
			if got != want {
				t.Errorf("%s %s: got %s, want %s", method, path, got, want)
			}
		})
	}
	f("GET", "/trailers", `200 body length -1, trailer "4", large header 0, <nil>`)
	f("GET", "/204", `204  length 0, trailer "", large header 0, <nil>`)
	f("GET", "/304", `304  length 0, trailer "", large header 0, <nil>`)
	f("GET", "/length", `200 body length 4, trailer "", large header 0, <nil>`)
	f("HEAD", "/length", `200  length 4, trailer "", large header 0, <nil>`)
	f("GET", "/large-header", `200  length 0, trailer "", large header 40000, <nil>`)
}

// onRead calls a function at the end of a body.
type onRead func()

func (f onRead) Read([]byte) (int, error) { f(); return 0, io.EOF }

// A request ends when its client cancels it, and the connection stays usable.
func TestClientGivesUp(t *testing.T) {
	t.Parallel()
	started := make(chan struct{})
	aborted := make(chan struct{})
	s := start(t, nil)
	s.Handler = func(stream *Stream, ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == "/wait" {
			stream.OnAbort(func() { close(aborted) })
			close(started)
			<-aborted
		}
	}
	c := client(t)
	ctx, cancel := context.WithCancel(t.Context())
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, s.url+"/wait", nil)
	go func() { <-started; cancel() }()
	if _, err := c.Do(req); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want that the request was cancelled", err)
	}
	<-aborted
	if resp, err := c.Get(s.url); err != nil || resp.Body.Close() != nil {
		t.Errorf("the next request: %v", err)
	}
}

// A request in progress finishes, and then the connection ends. That includes a connection that begins during the
// drain.
func TestDrainLosesNoRequest(t *testing.T) {
	t.Parallel()
	for _, isLate := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := &Server{Limits: fixed(testLimits), Handler: func(*Stream, *fasthttp.RequestCtx) { time.Sleep(time.Second) }}
			if isLate {
				s.Drain()
			}
			client, server := net.Pipe()
			var serving sync.WaitGroup
			serving.Go(func() { _ = s.ServeConn(server, netip.Addr{}) }) // the test checks what the client sees
			c := newRawConn(t, client)
			start := time.Now()
			c.must(c.request(1, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"))
			if !isLate {
				s.Drain()
			}
			for _, want := range []string{"GOAWAY NO_ERROR", "GOAWAY NO_ERROR", "200", "closed"} {
				if got := c.result(1); got != want {
					t.Errorf("late: %t: got %s, want %s", isLate, got, want)
				}
			}
			if took := time.Since(start); took >= testLimits.IdleTimeout {
				t.Errorf("late: %t: the connection ended after %s, want with its request", isLate, took)
			}
			serving.Wait()
			time.Sleep(2 * workerIdleTime)
		})
	}
}

// A client cannot keep a connection without requests, whatever else it sends.
func TestIdleTimeoutBeginsWithTheLastRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &Server{
			Limits:  fixed(testLimits),
			Handler: func(*Stream, *fasthttp.RequestCtx) { time.Sleep(2 * testLimits.IdleTimeout) },
		}
		client, server := net.Pipe()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = s.ServeConn(server, netip.Addr{}) // the test checks when it ends
		}()
		c := newRawConn(t, client)
		c.must(c.request(1, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"))
		if got := c.result(1); got != "200" {
			t.Errorf("got %s, want 200", got)
		}
		start := time.Now()
		go func() { _, _ = io.Copy(io.Discard, client) }()
		for range 7 {
			_ = c.WritePing(false, [8]byte{}) // the last ones fail
			time.Sleep(testLimits.IdleTimeout / 4)
		}
		<-ended
		if got := time.Since(start); got > 2*testLimits.IdleTimeout {
			t.Errorf("the connection has ended after %v, want %v", got, testLimits.IdleTimeout)
		}
	})
}

// CloseIdle closes the connection that has been idle longest.
func TestCloseIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &Server{Limits: fixed(testLimits)}
		var open [4]bool
		var serving sync.WaitGroup
		for i := range open {
			client, server := net.Pipe()
			open[i] = true
			serving.Go(func() {
				_ = s.ServeConn(server, netip.Addr{}) // the test checks which one ends
				open[i] = false
			})
			newRawConn(t, client)
			go func() { _, _ = io.Copy(io.Discard, client) }()
			time.Sleep(time.Second)
		}

		type step struct {
			deadline  time.Time
			want      bool
			stillOpen [4]bool
		}
		closeIdle := func(test step) {
			t.Helper()
			got := s.CloseIdle(test.deadline)
			synctest.Wait()
			if got != test.want || open != test.stillOpen {
				t.Errorf("got %v, and the connections are open: %v; want %v, %v", got, open, test.want, test.stillOpen)
			}
		}

		now := time.Now()
		closeIdle(step{deadline: time.Time{}, want: true, stillOpen: [4]bool{false, true, true, true}})
		closeIdle(step{
			deadline:  now.Add(testLimits.IdleTimeout),
			want:      true,
			stillOpen: [4]bool{false, false, true, true},
		})
		closeIdle(step{deadline: now, want: false, stillOpen: [4]bool{false, false, true, true}})
		closeIdle(step{deadline: time.Time{}, want: true, stillOpen: [4]bool{false, false, false, true}})
		closeIdle(step{deadline: time.Time{}, want: true, stillOpen: [4]bool{}})
		closeIdle(step{deadline: time.Time{}, want: false, stillOpen: [4]bool{}})
		serving.Wait()
	})
}

// A client that reads nothing does not block the drain.
func TestDrainDoesNotWaitForSlowClient(t *testing.T) {
	t.Parallel()
	s := &Server{Limits: fixed(testLimits)}
	client, server := net.Pipe()
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = s.ServeConn(writeTimeoutConn{server, time.Hour}, netip.Addr{})
	}()

	const emptySettings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00" // which the server acknowledges
	_, _ = io.WriteString(client, Preface+emptySettings)
	s.Drain()
	_ = client.Close()
	<-served
}

// rawConn speaks HTTP/2 frame by frame.
type rawConn struct {
	t *testing.T
	net.Conn
	*http2.Framer
	encoder *hpack.Encoder
	block   bytes.Buffer
}

func dial(t *testing.T, s *testServer) *rawConn {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testutil.Timeout))
	return newRawConn(t, conn)
}

// newRawConn begins an HTTP/2 connection.
func newRawConn(t *testing.T, conn net.Conn) *rawConn {
	t.Helper()
	c := &rawConn{t: t, Conn: conn, Framer: http2.NewFramer(conn, conn)}
	c.encoder = hpack.NewEncoder(&c.block)
	c.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	if _, err := io.WriteString(conn, Preface); err != nil {
		t.Fatal(err)
	}
	c.must(c.WriteSettings())
	return c
}

func (c *rawConn) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// fields returns a header block with these names and values.
func (c *rawConn) fields(pairs ...string) []byte {
	c.block.Reset()
	for i := 0; i < len(pairs); i += 2 {
		_ = c.encoder.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1]})
	}
	return bytes.Clone(c.block.Bytes())
}

// request sends a request without a body.
func (c *rawConn) request(id uint32, fields ...string) error {
	block := c.fields(fields...)
	part := block[:min(len(block), maxFrame)]
	rest := block[min(len(block), maxFrame):]
	err := c.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      id,
		BlockFragment: part,
		EndStream:     true,
		EndHeaders:    len(rest) == 0,
	})
	for len(rest) > 0 && err == nil {
		part, rest = rest[:min(len(rest), maxFrame)], rest[min(len(rest), maxFrame):]
		err = c.WriteContinuation(id, len(rest) == 0, part)
	}
	return err
}

// result returns what the server does with a stream, or with any if id is 0: the status, or the code of its error.
func (c *rawConn) result(id uint32) string {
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
			if id == 0 || f.StreamID == id {
				return f.PseudoValue("status")
			}
		case *http2.RSTStreamFrame:
			if f.StreamID == id {
				return f.ErrCode.String()
			}
		case *http2.GoAwayFrame:
			return "GOAWAY " + f.ErrCode.String()
		}
	}
}

// A request that HTTP/1.1 cannot represent never reaches a handler, which might forward it to an HTTP/1.1 upstream.
func TestMalformedRequests(t *testing.T) {
	t.Parallel()
	var uris sync.Map
	s := start(t, func(ctx *fasthttp.RequestCtx) { uris.Store(ctx.Request.Header.String(), true) })
	line := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"}
	f := func(want string, fields ...string) {
		t.Helper()
		t.Run(testutil.CaseName(fields), func(t *testing.T) {
			t.Helper()
			c := dial(t, s)
			c.must(c.request(1, fields...))
			if got := c.result(1); got != want {
				t.Errorf("%q: got %s, want %s", fields, got, want)
			}
			c.must(c.request(3, line...))
			if got := c.result(3); got != "200" {
				t.Errorf("the next request: got %s, want 200", got)
			}
		})
	}
	with := func(more ...string) []string { return append(line[:len(line):len(line)], more...) }
	f("200", line...)
	f("200", with("x-a", "b", "te", "trailers")...)
	f("200", with("host", "A")...)
	const malformed = "PROTOCOL_ERROR"
	f(malformed, with("host", "b")...)
	f(malformed, with("x-a", "b\r\nx-c: d")...)
	f(malformed, with("x-a", "b\x00")...)
	f(malformed, with("x-a", " b")...)
	f(malformed, with("x a", "b")...)
	f(malformed, with("x-a:", "b")...)
	f(malformed, with("X-A", "b")...)
	f(malformed, with("", "b")...)
	f(malformed, with("connection", "x-a")...)
	f(malformed, with("transfer-encoding", "chunked")...)
	f(malformed, with("upgrade", "websocket")...)
	f(malformed, with("te", "gzip")...)
	f(malformed, with("content-length", "5")...)
	f(malformed, with("content-length", "-1")...)
	f(malformed, with("content-length", "+0")...)
	f(malformed, with(":path", "/b")...)
	f(malformed, with(":protocol", "x")...)
	f(malformed, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/ HTTP/1.1")
	f(malformed, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/\r\nx: y")
	f(malformed, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "")
	f(malformed, ":method", "GET /x HTTP/1.1", ":scheme", "http", ":authority", "a", ":path", "/")
	f(malformed, ":method", "GET", ":scheme", "http", ":authority", "a b", ":path", "/")
	f(malformed, ":method", "GET", ":scheme", "ftp", ":authority", "a", ":path", "/")
	uris.Range(func(header, _ any) bool {
		lines := strings.Count(header.(string), "\r\n")
		if lines > 5 || !strings.HasPrefix(header.(string), "GET / HTTP/1.1\r\n") {
			t.Errorf("a handler received %q", header)
		}
		return true
	})
}

// A client that sends too many fields gets the response of the handler, which must reject the request.
func TestLargeHeader(t *testing.T) {
	t.Parallel()
	s := start(t, nil)
	s.Handler = func(stream *Stream, ctx *fasthttp.RequestCtx) {
		if stream.IsTooLarge() {
			ctx.SetStatusCode(431)
		}
	}
	c := dial(t, s)
	line := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"}
	c.must(c.request(1, append(line, "x-large", strings.Repeat("x", 9_000), "x-larger", strings.Repeat("y", 9_000))...))
	if got := c.result(1); got != "431" {
		t.Errorf("got %s, want 431", got)
	}
	c.must(c.request(3, append(line, "x-large", strings.Repeat("x", 60_000))...)) // one value in several frames
	if got := c.result(3); got != "431" {
		t.Errorf("got %s, want 431", got)
	}
	c.must(c.request(5, line...))
	if got := c.result(5); got != "200" {
		t.Errorf("the next request: got %s, want 200", got)
	}
}

// Trailers can be in flight when the server resets the stream. They must not close the connection.
func TestTrailersAfterReset(t *testing.T) {
	t.Parallel()
	c := dial(t, start(t, func(*fasthttp.RequestCtx) {}))
	line := []string{":method", "POST", ":scheme", "http", ":authority", "a", ":path", "/"}
	c.must(c.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(line...), EndHeaders: true}))
	if first, second := c.result(1), c.result(1); first != "200" || second != "NO_ERROR" {
		t.Fatalf("got %s and %s, want the response and then a reset", first, second)
	}
	c.must(c.request(1, "x-sum", "1"))
	c.must(c.request(3, line...))
	if got := c.result(3); got != "200" {
		t.Errorf("the next request: got %s, want 200", got)
	}
}

// The server sends 100 Continue only if the handler reads the body.
func TestContinue(t *testing.T) {
	t.Parallel()
	s := start(t, func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == "/read" {
			ctx.SetBody(bytes.ToUpper(ctx.PostBody()))
		}
	})
	f := func(path string, want ...string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			const id = 1
			c := dial(t, s)
			fields := c.fields(":method", "POST", ":scheme", "http", ":authority", "a", ":path", path,
				"expect", "100-continue", "content-length", "4")
			c.must(c.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: fields, EndHeaders: true}))
			for _, status := range want {
				if got := c.result(id); got != status {
					t.Errorf("%s: got %s, want %s", path, got, status)
				}
				if status == "100" {
					c.must(c.WriteData(id, true, []byte("body")))
				}
			}
		})
	}
	f("/read", "100", "200")
	f("/", "200")
}

// A client that requests a large response and never opens its window is reset after the write timeout.
func TestClientAcceptsNothing(t *testing.T) {
	t.Parallel()
	limits := testLimits
	limits.WriteTimeout = 50 * time.Millisecond
	s := start(t, func(ctx *fasthttp.RequestCtx) { ctx.SetBody(make([]byte, 1<<20)) }, limits)
	c := dial(t, s)
	c.must(c.request(1, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"))
	if got := c.result(1); got != "200" {
		t.Errorf("got %s, want 200", got)
	}
	if got := c.result(1); got != "CANCEL" {
		t.Errorf("got %s, want that the stream is reset", got)
	}
}

// Redirects often repeat a part of the request. Many large ones at the same time wait until the client has read the
// first. Otherwise, they would end the connection, which a proxy uses for other clients too.
func TestLargeResponseHeadersWaitForClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const requests = maxStreams - 1
		var arrived sync.WaitGroup
		arrived.Add(requests)
		c := servePipe(t, func(_ *Stream, ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) == "/large" {
				arrived.Done()
				arrived.Wait()
				ctx.Response.Header.Set("Location", strings.Repeat("x", 32<<10))
			}
		})
		fields := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/large"}
		for i := range uint32(requests) {
			c.must(c.request(2*i+1, fields...))
		}
		for range 20 { // the server checks its output after each frame
			synctest.Wait()
			c.must(c.WritePing(false, [8]byte{})) // fails if the server has closed the connection
		}
		for range requests {
			if got := c.result(0); got != "200" {
				t.Fatalf("got %s, want 200", got)
			}
		}
		fields[len(fields)-1] = "/"
		_ = c.request(2*requests+1, fields...)
		if got := c.result(0); got != "200" {
			t.Errorf("the next request: got %s, want 200", got)
		}
	})
}

// If the upstream cancels a response, the client gets the same error code. Other errors of the upstream are internal
// ones.
func TestResponseBreaksOff(t *testing.T) {
	t.Parallel()
	s := start(t, func(ctx *fasthttp.RequestCtx) {
		errs := map[string]error{
			"/cancelled": resetError{canceled},
			"/reset":     resetError{protocolError},
			"/":          io.ErrUnexpectedEOF,
		}
		ctx.SetBodyStream(iotest.ErrReader(errs[string(ctx.Path())]), -1)
	})
	f := func(path, want string) {
		t.Helper()
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			t.Helper()
			const id = 1
			c := dial(t, s)
			c.must(c.request(id, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", path))
			if got := c.result(id); got != "200" {
				t.Errorf("%s: got %s, want 200", path, got)
			}
			if got := c.result(id); got != want {
				t.Errorf("%s: got %s, want %s", path, got, want)
			}
			c.get(3, "/")
			if got := c.result(3); got != "200" {
				t.Errorf("the next request: got %s, want 200", got)
			}
		})
	}
	f("/cancelled", "CANCEL")
	f("/reset", "INTERNAL_ERROR")
	f("/", "INTERNAL_ERROR")
}

// A flood of useless frames closes the connection early, and starts few handlers. The fake clock does not advance while
// the client sends.
func TestFloods(t *testing.T) {
	t.Parallel()
	f := func(name string, send func(c *rawConn, i uint32) error) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testFlood(t, send) })
		})
	}
	line := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"}
	f("rapid reset", func(c *rawConn, i uint32) error {
		return errors.Join(c.request(2*i+1, line...), c.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
	})
	f("made you reset", func(c *rawConn, i uint32) error {
		return errors.Join(c.request(2*i+1, line...), c.WriteWindowUpdate(2*i+1, 1<<31-1))
	})
	f("settings", func(c *rawConn, _ uint32) error { return c.WriteSettings() })
	f("ping", func(c *rawConn, _ uint32) error { return c.WritePing(false, [8]byte{}) })
	f("window update", func(c *rawConn, _ uint32) error { return c.WriteWindowUpdate(0, 1) })
	f("priority", func(c *rawConn, _ uint32) error {
		return c.WritePriority(1, http2.PriorityParam{StreamDep: 3})
	})
	f("continuation", func(c *rawConn, i uint32) error {
		if i == 0 {
			return c.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(line...)})
		}
		return c.WriteContinuation(1, false, c.fields("x", "y"))
	})
	f("empty data", func(c *rawConn, i uint32) error {
		if i == 0 {
			return c.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      1,
				BlockFragment: c.fields(line...),
				EndHeaders:    true,
			})
		}
		return c.WriteData(1, false, nil)
	})
}

func testFlood(t *testing.T, send func(c *rawConn, i uint32) error) {
	const maxFrames = 500_000
	var handlers atomic.Int64
	s := &Server{Limits: fixed(testLimits)}
	s.Handler = func(*Stream, *fasthttp.RequestCtx) {
		handlers.Add(1)
		time.Sleep(10 * time.Millisecond)
	}
	client, server := net.Pipe()
	defer client.Close()
	go func() { _ = s.ServeConn(server, netip.Addr{}) }() // the test checks what the client sees
	c := newRawConn(t, client)
	result := make(chan string, 1)
	go func() { result <- c.result(1 << 30) }()
	frames := uint32(0)
	for frames < maxFrames && send(c, frames) == nil {
		frames++
	}
	if got := <-result; frames == maxFrames || (got != "GOAWAY ENHANCE_YOUR_CALM" && got != "closed") {
		t.Errorf("the server allows %d frames, and then %s", frames, got)
	}
	if n := handlers.Load(); n > 10_000 {
		t.Errorf("%d handlers were started", n)
	}
	t.Logf("ended after %d frames and %d handlers", frames, handlers.Load())
	time.Sleep(time.Minute) // until the handlers have ended
}

// Whatever a client sends, the server neither crashes nor hangs.
func FuzzServer(f *testing.F) {
	frame := func(kind frameType, flags uint8, stream uint32, payload string) string {
		return string(appendFrameHeader(nil, len(payload), kind, flags, stream)) + payload
	}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", "a"}, {":path", "/"}} {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	f.Add([]byte(frame(frameHeaders, flagEndHeaders, 1, block.String()) + frame(frameData, flagEndStream, 1, "body")))
	f.Add([]byte(frame(frameHeaders, 0, 1, block.String()[:3]) +
		frame(frameContinuation, flagEndHeaders, 1, block.String()[3:])))
	padded := "\x01\x00\x00\x00\x03\x10" + block.String() + "\x00"
	f.Add([]byte(frame(frameHeaders, flagEndHeaders|flagPadded|flagPriority, 1, padded) +
		frame(frameReset, 0, 1, "\x00\x00\x00\x08")))
	f.Add([]byte(frame(frameSettings, 0, 0, "\x00\x04\x00\x00\x00\x01") +
		frame(framePing, 0, 0, "12345678") +
		frame(frameWindowUpdate, 0, 0, "\x00\x00\x10\x00")))
	f.Fuzz(func(t *testing.T, frames []byte) {
		s := &Server{
			Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) { ctx.Response.SetBody(ctx.Request.Body()) },
			Limits:  fixed(testLimits),
		}
		client, server := net.Pipe()
		served := make(chan struct{})
		go func() {
			defer close(served)
			_ = s.ServeConn(server, netip.Addr{}) // most inputs are invalid
		}()
		go func() { _, _ = io.Copy(io.Discard, client) }()
		_, _ = io.WriteString(client, Preface+frame(frameSettings, 0, 0, ""))
		_, _ = client.Write(frames)
		_ = client.Close()
		<-served
	})
}

// endlessBody is a response whose handler is slow to return after the client has left.
type endlessBody struct{ released chan struct{} }

func (endlessBody) Read(p []byte) (int, error) { return len(p), nil }

func (b endlessBody) Close() error {
	<-b.released
	return nil
}

// A load balancer multiplexes many clients over one connection. Clients that have left must not use up its streams.
func TestAbandonedResponsesOccupyNoStreams(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	defer close(released)
	s, c := start(t, func(ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == "/endless" {
			ctx.Response.SetBodyStream(endlessBody{released}, -1)
		}
	}), client(t)
	for i := range maxStreams + 1 {
		resp, err := c.Get(s.url + "/endless")
		if err != nil {
			t.Fatalf("after %d abandoned responses: %v", i, err)
		}
		_ = resp.Body.Close()
	}
}

func TestMaxStreamsCountsAllConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		s := &Server{
			Handler:    func(*Stream, *fasthttp.RequestCtx) { <-released },
			Limits:     fixed(testLimits),
			MaxStreams: func() int { return 1 },
		}
		connect := func() *rawConn {
			near, far := net.Pipe()
			t.Cleanup(func() { _ = near.Close(); time.Sleep(2 * workerIdleTime) })
			go func() { _ = s.ServeConn(far, netip.Addr{}) }()
			return newRawConn(t, near)
		}
		first := connect()
		second := connect()
		get := []string{":method", "GET", ":scheme", "http", ":authority", "a", ":path", "/"}
		first.must(first.request(1, get...))
		synctest.Wait()
		second.must(second.request(1, get...))
		if got := second.result(1); got != "REFUSED_STREAM" {
			t.Errorf("beside another stream: got %s, want REFUSED_STREAM", got)
		}
		close(released)
		if got := first.result(1); got != "200" {
			t.Errorf("the first stream: got %s, want 200", got)
		}
		synctest.Wait()
		second.must(second.request(3, get...))
		if got := second.result(3); got != "200" {
			t.Errorf("after the other stream: got %s, want 200", got)
		}
	})
}

// fixed gives all connections of a server the same limits.
func fixed(limits Limits) func() Limits {
	return func() Limits { return limits }
}
