package h2

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// connect connects a client to a server of Go's standard library.
func connect(t *testing.T, handler http.HandlerFunc) *Client {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return NewClient(conn, testLimits)
}

// newRequest returns a request with pairs of names and values in its header.
func newRequest(method, path, body string, header ...string) *fasthttp.Request {
	req := new(fasthttp.Request)
	req.Header.SetMethod(method)
	req.SetRequestURI(path)
	req.Header.SetHost("api.example")
	req.SetBodyString(body)
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Add(header[i], header[i+1])
	}
	return req
}

// roundTrip sends a request and reads the whole response.
func roundTrip(t *testing.T, c *Client, req *fasthttp.Request) (*fasthttp.ResponseHeader, string) {
	t.Helper()
	s := c.Open(req, "http", time.Minute)
	if s == nil {
		t.Fatal("the connection accepts no request")
	}
	defer s.Close()
	header := new(fasthttp.ResponseHeader)
	if err := s.ReadHeader(header); err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(s)
	if err != nil {
		t.Fatal(err)
	}
	s.CopyTrailers(header)
	return header, string(body)
}

func TestClient(t *testing.T) {
	t.Parallel()
	c := connect(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "Sum")
		got := fmt.Sprint(r.Method, " ", r.URL, " ", r.Host, " ",
			r.Header["X-A"], r.Header["Connection"], r.ContentLength)
		w.Header().Add("X-Got", got)
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusCreated)
		_, _ = io.Copy(w, r.Body)
		w.Header().Set("Sum", "42")
	})
	for range 3 {
		req := newRequest("POST", "/a?b=c", "hello", "X-A", "1", "X-A", "2", "Connection", "x")
		header, body := roundTrip(t, c, req)
		if got := string(header.Peek("X-Got")); got != "POST /a?b=c api.example [1 2] [] 5" {
			t.Errorf("the server got %q", got)
		}
		if header.StatusCode() != 201 || body != "hello" || string(header.Peek("Sum")) != "42" {
			t.Errorf("got %q and the body %q", header, body)
		}
	}
	if header, body := roundTrip(t, c, newRequest("HEAD", "/", "")); header.StatusCode() != 201 || body != "" {
		t.Errorf("HEAD: got %q and the body %q", header, body)
	}
}

// Many requests with large bodies use one connection at the same time.
func TestClientStreamsBodies(t *testing.T) {
	t.Parallel()
	c := connect(t, func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
	var all sync.WaitGroup
	start := make(chan struct{}) // while bodies are sent, the connection may have no room for another one
	for range 20 {
		sent := make([]byte, rand.IntN(500_000))
		for i := range sent {
			sent[i] = byte(rand.Uint32())
		}
		req := newRequest("PUT", "/", "")
		req.SetBodyStream(bytes.NewReader(sent), -1)
		s := c.Open(req, "http", time.Minute)
		if s == nil {
			t.Fatal("the connection accepts no request")
		}
		defer s.Close()
		all.Go(func() {
			uploaded := make(chan error, 1)
			<-start
			go func() { uploaded <- s.SendBody(req.BodyStream(), time.Minute) }()
			header := new(fasthttp.ResponseHeader)
			if err := s.ReadHeader(header); err != nil {
				t.Error(err)
				return
			}
			got, err := io.ReadAll(s)
			if err != nil || !bytes.Equal(got, sent) {
				t.Errorf("got %d bytes and %v, want the %d that were sent", len(got), err, len(sent))
			}
			if err := <-uploaded; err != nil {
				t.Error(err)
			}
		})
	}
	close(start)
	all.Wait()
}

// A stream ends on both sides when the server resets it, or when the client aborts or times out.
func TestClientIsInterrupted(t *testing.T) {
	t.Parallel()
	aborted := make(chan struct{}, 2)
	c := connect(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/panic" {
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
		<-r.Context().Done()
		aborted <- struct{}{}
	})
	s := c.Open(newRequest("GET", "/panic", ""), "http", time.Minute)
	if err := s.ReadHeader(new(fasthttp.ResponseHeader)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(s); !errors.Is(err, resetError{internalError}) {
		t.Errorf("got %v, want that the stream was reset", err)
	}
	s.Close()

	s = c.Open(newRequest("GET", "/", ""), "http", time.Minute)
	go s.Abort()
	if err := s.ReadHeader(new(fasthttp.ResponseHeader)); err == nil {
		t.Error("got a response to a request that was aborted")
	}
	s.Close()
	<-aborted

	s = c.Open(newRequest("GET", "/", ""), "http", time.Minute)
	s.SetHeaderDeadline(time.Now().Add(20 * time.Millisecond))
	if err := s.ReadHeader(new(fasthttp.ResponseHeader)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
	s.Close()
	<-aborted
}

// readRequest reads until the header of a request, and returns its stream.
func readRequest(t *testing.T, f *http2.Framer, conn io.Reader) uint32 {
	t.Helper()
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if h, ok := frame.(*http2.MetaHeadersFrame); ok {
			return h.StreamID
		}
	}
}

// Requests that the server has not processed can be retried.
func TestClientLearnsWhatWasNotProcessed(t *testing.T) {
	t.Parallel()
	f := func(what string, respond func(f *http2.Framer, id uint32) error) {
		t.Helper()
		t.Run(what, func(t *testing.T) {
			t.Helper()
			here, there := net.Pipe()
			defer there.Close()
			c := NewClient(here, testLimits)
			go func() {
				_, _ = io.ReadFull(there, make([]byte, len(Preface)))
				f := http2.NewFramer(there, there)
				f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
				id := readRequest(t, f, there)
				go func() { _, _ = io.Copy(io.Discard, there) }()
				_ = f.WriteSettings()
				_ = respond(f, id) // the client checks the result
			}()
			s := c.Open(newRequest("POST", "/", ""), "http", time.Minute)
			defer s.Close()
			if err := s.ReadHeader(new(fasthttp.ResponseHeader)); !errors.Is(err, ErrNotProcessed) {
				t.Errorf("got %v, want %v", err, ErrNotProcessed)
			}
		})
	}
	f("REFUSED_STREAM", func(f *http2.Framer, id uint32) error {
		return f.WriteRSTStream(id, http2.ErrCodeRefusedStream)
	})
	f("GOAWAY", func(f *http2.Framer, _ uint32) error { return f.WriteGoAway(0, http2.ErrCodeNo, nil) })
}

// Without the error, a response that lacks its declared body would be a complete one with an empty body.
func TestClientRejectsInvalidResponses(t *testing.T) {
	t.Parallel()

	type testCase struct {
		method  string
		status  string
		length  string // Content-Length; the response has no body
		isValid bool
	}
	f := func(test testCase) {
		t.Helper()
		t.Run(testutil.CaseName(test.method, test.length, test.status), func(t *testing.T) {
			t.Helper()
			here, there := net.Pipe()
			defer there.Close()
			c := NewClient(here, testLimits)
			go func() {
				_, _ = io.ReadFull(there, make([]byte, len(Preface)))
				f := http2.NewFramer(there, there)
				f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
				id := readRequest(t, f, there)
				go func() { _, _ = io.Copy(io.Discard, there) }()
				var block bytes.Buffer
				encoder := hpack.NewEncoder(&block)
				_ = encoder.WriteField(hpack.HeaderField{Name: ":status", Value: test.status})
				_ = encoder.WriteField(hpack.HeaderField{Name: "content-length", Value: test.length})
				_ = f.WriteSettings()
				_ = f.WriteHeaders(http2.HeadersFrameParam{
					StreamID:      id,
					BlockFragment: block.Bytes(),
					EndStream:     true,
					EndHeaders:    true,
				})
			}()
			s := c.Open(newRequest(test.method, "/", ""), "http", time.Minute)
			defer s.Close()
			if err := s.ReadNextHeader(new(fasthttp.ResponseHeader)); (err == nil) != test.isValid {
				t.Errorf("%s, status %s, content-length %s: got %v, want a response: %t",
					test.method, test.status, test.length, err, test.isValid)
			}
		})
	}

	f(testCase{method: "GET", status: "200", length: "1000", isValid: false})
	f(testCase{method: "GET", status: "200", length: "0", isValid: true})
	f(testCase{method: "HEAD", status: "200", length: "1000", isValid: true})
	f(testCase{method: "GET", status: "204", length: "1000", isValid: true})
	f(testCase{method: "GET", status: "304", length: "1000", isValid: true})
	f(testCase{ // the transport would read it again and again, waiting for a final response
		method:  "GET",
		status:  "099",
		length:  "0",
		isValid: false,
	})
}

// A connection that was idle for too long is not used again.
func TestIdleClientConnectionEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &Server{Limits: fixed(testLimits), Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) { ctx.SetBodyString("ok") }}
		here, there := net.Pipe()
		go func() { _ = s.ServeConn(there, netip.Addr{}) }() // the test checks what the client sees
		limits := testLimits
		limits.IdleTimeout = time.Second
		c := NewClient(here, limits)
		if _, body := roundTrip(t, c, newRequest("GET", "/", "")); body != "ok" {
			t.Errorf("got %q", body)
		}
		time.Sleep(2 * limits.IdleTimeout)
		if !c.HasEnded() || c.Open(newRequest("GET", "/", ""), "http", time.Minute) != nil {
			t.Error("the connection accepts requests after the idle timeout")
		}
		time.Sleep(time.Minute) // until the server has ended
	})
}

// Whatever a server sends, the client neither crashes nor hangs.
func FuzzClient(f *testing.F) {
	frame := func(kind frameType, flags uint8, stream uint32, payload string) string {
		return string(appendFrameHeader(nil, len(payload), kind, flags, stream)) + payload
	}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	_ = encoder.WriteField(hpack.HeaderField{Name: ":status", Value: "200"})
	_ = encoder.WriteField(hpack.HeaderField{Name: "content-length", Value: "4"})
	f.Add([]byte(frame(frameHeaders, flagEndHeaders, 1, block.String()) + frame(frameData, flagEndStream, 1, "body")))
	f.Add([]byte(frame(frameHeaders, flagEndHeaders, 1, block.String()[:1]) +
		frame(frameHeaders, flagEndHeaders|flagEndStream, 1, "\x00\x01a\x01b")))
	f.Add([]byte(frame(frameGoAway, 0, 0, "\x00\x00\x00\x00\x00\x00\x00\x00") +
		frame(frameReset, 0, 1, "\x00\x00\x00\x07")))
	f.Fuzz(func(t *testing.T, frames []byte) {
		here, there := net.Pipe()
		c := NewClient(here, testLimits)
		go func() { _, _ = io.Copy(io.Discard, there) }()
		go func() {
			_, _ = io.WriteString(there, frame(frameSettings, 0, 0, ""))
			_, _ = there.Write(frames)
			_ = there.Close()
		}()
		if s := c.Open(newRequest("GET", "/", ""), "http", time.Minute); s != nil {
			if s.ReadHeader(new(fasthttp.ResponseHeader)) == nil {
				_, _ = io.Copy(io.Discard, s)
			}
			s.Close()
		}
	})
}

// The idle timeout can expire just as a request begins, and the connection can be closed to further requests before its
// reader notices that.
func TestLateIdleTimeoutSparesAStream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer there.Close()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		c := NewClient(here, testLimits)
		s := c.Open(newRequest("GET", "/", ""), "http", time.Minute)
		defer s.Close()
		c.Close()
		synctest.Wait()

		_ = here.SetReadDeadline(time.Now())
		s.SetHeaderDeadline(time.Now().Add(time.Second))
		if err := s.ReadHeader(new(fasthttp.ResponseHeader)); errors.Is(err, ErrConnectionEnded) {
			t.Errorf("got %v, want the stream to wait for its response", err)
		}
	})
}

// Some servers abort their open streams when they receive GOAWAY.
func TestClosedClientSendsGoAwayAfterItsLastStream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		var sawGoAway atomic.Bool
		go func() {
			_, _ = io.CopyN(io.Discard, there, int64(len(Preface)))
			framer := http2.NewFramer(nil, there)
			for f, err := framer.ReadFrame(); err == nil; f, err = framer.ReadFrame() {
				if f.Header().Type == http2.FrameGoAway {
					sawGoAway.Store(true)
				}
			}
		}()
		c := NewClient(here, testLimits)
		s := c.Open(newRequest("GET", "/", ""), "http", time.Minute)

		c.Close()
		synctest.Wait()
		if !c.HasEnded() || sawGoAway.Load() {
			t.Error("with an open stream, want neither new requests nor GOAWAY")
		}

		s.Close()
		synctest.Wait()
		if !sawGoAway.Load() {
			t.Error("the connection has ended without GOAWAY")
		}
	})
}

// Bytes beyond content-length are not part of the body. Forwarding them would violate the protocol.
func TestBodyEndsAtItsDeclaredLength(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer there.Close()
		c := NewClient(here, testLimits)
		go func() { _, _ = io.Copy(io.Discard, there) }()
		s := c.Open(newRequest("GET", "/", ""), "http", time.Minute)
		defer s.Close()
		var block bytes.Buffer
		encoder := hpack.NewEncoder(&block)
		framer := http2.NewFramer(there, nil)
		_ = encoder.WriteField(hpack.HeaderField{Name: ":status", Value: "200"})
		_ = encoder.WriteField(hpack.HeaderField{Name: "content-length", Value: "4"})
		_ = framer.WriteSettings()
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true})
		_ = framer.WriteData(1, false, []byte("bo"))
		_ = framer.WriteData(1, true, []byte("dy and more"))
		synctest.Wait()
		if body, err := io.ReadAll(s); string(body) != "bo" || err == nil {
			t.Errorf("got %q and %v, want the first frame and an error", body, err)
		}
	})
}

// After a failed write, each read times out at once. The client must end the connection instead of reading in a busy
// loop until its requests time out.
func TestFailedWriteEndsTheConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe()
		defer remote.Close()
		c := NewClient(local, testLimits)
		s := c.Open(newRequest("GET", "/", ""), "http", time.Minute) // the server does not read, so the write times out
		defer s.Close()
		if err := http2.NewFramer(remote, nil).WriteSettings(); err != nil {
			t.Fatal(err)
		}
		if err := s.ReadHeader(new(fasthttp.ResponseHeader)); !errors.Is(err, ErrConnectionEnded) {
			t.Errorf("got %v, want %v", err, ErrConnectionEnded)
		}
	})
}

// ReadHeader waits for the header of the final response.
func (s *ClientStream) ReadHeader(h *fasthttp.ResponseHeader) error {
	for {
		if err := s.ReadNextHeader(h); err != nil || h.StatusCode() >= fasthttp.StatusOK {
			return err
		}
	}
}
