package h2

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// echo is a handler that returns the request's body, and describes the request in X-Request and X-Cookie.
func echo(_ *Stream, ctx *fasthttp.RequestCtx) {
	h := &ctx.Request.Header
	ctx.Response.Header.Set("X-Request", fmt.Sprintf("%s %s %s", h.Method(), h.Host(), h.RequestURI()))
	ctx.Response.Header.SetBytesV("X-Cookie", h.Peek("Cookie"))
	if ctx.Request.IsBodyStream() {
		ctx.Response.SetBodyStream(ctx.Request.BodyStream(), unknownLength)
	} else {
		ctx.Response.SetBody(ctx.Request.Body())
	}
}

// randomBytes returns fewer than maxSize random bytes.
func randomBytes(random *rand.Rand, maxSize int) []byte {
	data := make([]byte, random.IntN(maxSize))
	for i := range data {
		data[i] = byte(random.Uint32())
	}
	return data
}

func TestConcurrentRequestsOfAllSizesArriveUnchanged(t *testing.T) {
	t.Parallel()
	addr := listen(t, newServer(echo))
	client := newHTTPClient(t)

	expectEcho := func(body []byte, hasLength bool) {
		url := "http://" + addr + "/a?b=c"
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url, bytes.NewReader(body))
		req.Header.Set("Cookie", "a=b; c=d") // the client splits it into two fields
		if !hasLength {
			req.ContentLength = unknownLength
		}

		resp, err := client.Do(req)
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()

		if got, err := io.ReadAll(resp.Body); err != nil || !bytes.Equal(got, body) {
			t.Errorf("got %d bytes and %v, want the %d bytes that were sent", len(got), err, len(body))
		}
		if got, want := resp.Header.Get("X-Request"), "POST "+addr+" /a?b=c"; got != want {
			t.Errorf("the handler got the request %q, want %q", got, want)
		}
		if got, want := resp.Header.Get("X-Cookie"), "a=b; c=d"; got != want {
			t.Errorf("the handler got the cookie %q, want %q", got, want)
		}
		if resp.Header.Get("Date") == "" {
			t.Error("the response has no Date")
		}
	}

	// The sizes range from empty to several windows. Every third request has no Content-Length.
	maxSizes := []int{2, 100, 20_000, 600_000} // a frame has up to 16 KiB, and a window 64 KiB
	var requests sync.WaitGroup
	for i := range 40 {
		requests.Go(func() {
			body := randomBytes(rand.New(rand.NewPCG(uint64(i), 1)), maxSizes[i%len(maxSizes)])
			hasLength := i%3 != 0
			expectEcho(body, hasLength)
		})
	}
	requests.Wait()
}

// If grpc-status were in the header too, a gRPC client could take the call for finished.
func TestTrailersAreNotSentAsHeaders(t *testing.T) {
	t.Parallel()
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		_ = ctx.Response.Header.SetTrailer("X-Sum")
		ctx.Response.Header.Set("X-Sum", "4") // known before the header is sent
		ctx.Response.SetBodyStream(strings.NewReader("body"), unknownLength)
	}))

	resp, err := newHTTPClient(t).Get("http://" + addr)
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

func TestStandardClientUnderstandsEachKindOfResponse(t *testing.T) {
	t.Parallel()
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		switch string(ctx.Path()) {
		case "/trailers":
			_ = ctx.Response.Header.SetTrailer("X-Sum")
			setTrailer := onRead(func() { ctx.Response.Header.Set("X-Sum", "4") })
			ctx.Response.SetBodyStream(io.MultiReader(strings.NewReader("body"), setTrailer), unknownLength)
		case "/204":
			ctx.SetStatusCode(204)
		case "/304":
			ctx.Response.Header.SetContentLength(4) // of the body that the client has
			ctx.SetStatusCode(304)
		case "/length":
			ctx.SetBodyString("body")
		case "/large-header":
			ctx.Response.Header.Set("X-Large", strings.Repeat("x", 40_000)) // needs several frames of 16 KiB
		}
	}))
	client := newHTTPClient(t)

	type response struct {
		status           int
		body             string
		contentLength    int64
		trailer          string
		largeHeaderBytes int
	}
	f := func(method, path string, want response) {
		t.Run(testutil.CaseName(method, path), func(t *testing.T) {
			req, _ := http.NewRequestWithContext(t.Context(), method, "http://"+addr+path, nil)
			resp, err := client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}

			got := response{
				status:           resp.StatusCode,
				body:             string(body),
				contentLength:    resp.ContentLength,
				trailer:          resp.Trailer.Get("X-Sum"),
				largeHeaderBytes: len(resp.Header.Get("X-Large")),
			}
			if got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
		})
	}

	f("GET", "/trailers", response{status: 200, body: "body", contentLength: unknownLength, trailer: "4"})
	f("GET", "/204", response{status: 204})
	// The server removes the length from a 304, because Go's client would expect a body.
	f("GET", "/304", response{status: 304})
	f("GET", "/length", response{status: 200, body: "body", contentLength: 4})
	f("HEAD", "/length", response{status: 200, contentLength: 4})
	f("GET", "/large-header", response{status: 200, largeHeaderBytes: 40_000})
}

func TestCanceledRequestAbortsOnlyItsHandler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isFirstAborted, isSecondAborted atomic.Bool
		mayRespond := make(chan struct{})
		conn := dialPipe(t, newServer(func(stream *Stream, ctx *fasthttp.RequestCtx) {
			switch string(ctx.Path()) {
			case "/first":
				stream.OnAbort(func() { isFirstAborted.Store(true) })
			case "/second":
				stream.OnAbort(func() { isSecondAborted.Store(true) })
			}
			<-mayRespond
		}))
		conn.get(1, "/first")
		conn.get(3, "/second")
		synctest.Wait() // until both handlers are running

		conn.must(conn.WriteRSTStream(1, http2.ErrCodeCancel))
		synctest.Wait()

		if !isFirstAborted.Load() {
			t.Error("the handler of the canceled request was not aborted")
		}
		if isSecondAborted.Load() {
			t.Error("the handler of the other request was aborted")
		}

		// The connection still serves the second request, and a new one.
		close(mayRespond)
		conn.expect(3, "200")
		conn.expectUsable(5)
	})
}

// A request in progress finishes, and then the connection ends.
func TestDrainLosesNoRequest(t *testing.T) {
	t.Parallel()
	f := func(name string, requestAndDrain func(*testing.T, *Server) *rawConn) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// The request outlasts the 100 ms between the two GOAWAY frames (goAwayPause).
				server := newServer(func(*Stream, *fasthttp.RequestCtx) { time.Sleep(time.Second) })
				began := time.Now()

				conn := requestAndDrain(t, server)

				// The first GOAWAY announces the end, and the second one stops new streams.
				conn.expect(1, "GOAWAY NO_ERROR", "GOAWAY NO_ERROR", "200", "closed")
				if took := time.Since(began); took >= testLimits.IdleTimeout {
					t.Errorf("the connection ended after %s, want with its request", took)
				}
				<-conn.ended
			})
		})
	}

	f("the drain begins during the request", func(t *testing.T, server *Server) *rawConn {
		t.Helper()
		conn := dialPipe(t, server)
		conn.get(1, "/")
		server.Drain()
		return conn
	})
	f("the connection begins during the drain", func(t *testing.T, server *Server) *rawConn {
		t.Helper()
		server.Drain()
		conn := dialPipe(t, server)
		conn.get(1, "/")
		return conn
	})
}

// A client cannot keep a connection without requests, whatever else it sends.
func TestIdleTimeoutBeginsWithTheLastRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		timeout := testLimits.IdleTimeout
		conn := dialPipe(t, newServer(func(*Stream, *fasthttp.RequestCtx) { time.Sleep(2 * timeout) }))

		// A request may take longer than the idle timeout.
		conn.get(1, "/")
		conn.expect(1, "200")

		// The PINGs go on for 1.5 timeouts. If they counted, the connection would last for 2.5. The loop itself takes
		// 1.75, so the bound of 2 lies between the two.
		idleSince := time.Now()
		discardInput(conn)
		for range 7 {
			_ = conn.ping() // the last ones fail
			time.Sleep(timeout / 4)
		}

		<-conn.ended
		if got := time.Since(idleSince); got > 2*timeout {
			t.Errorf("the connection has ended after %v, want %v", got, timeout)
		}
	})
}

func TestCloseIdleClosesTheConnectionThatHasBeenIdleLongest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Connections 0 to 3 begin a second apart.
		server := newServer(respondOK)
		var conns []*rawConn
		for range 4 {
			conn := dialPipe(t, server)
			discardInput(conn)
			conns = append(conns, conn)
			time.Sleep(time.Second)
		}

		// A step with expiresBefore closes only a connection whose idle timeout expires before that time.
		steps := []struct {
			expiresBefore time.Time
			wantClosed    bool
			wantOpen      []int
		}{
			{wantClosed: true, wantOpen: []int{1, 2, 3}},
			{expiresBefore: time.Now().Add(testLimits.IdleTimeout), wantClosed: true, wantOpen: []int{2, 3}},
			{expiresBefore: time.Now(), wantClosed: false, wantOpen: []int{2, 3}}, // none has expired yet
			{wantClosed: true, wantOpen: []int{3}},
			{wantClosed: true},
			{wantClosed: false}, // none is left
		}
		for i, step := range steps {
			closed := server.CloseIdle(step.expiresBefore)
			synctest.Wait()

			var open []int
			for number, conn := range conns {
				select {
				case <-conn.ended:
				default:
					open = append(open, number)
				}
			}
			if closed != step.wantClosed || !slices.Equal(open, step.wantOpen) {
				t.Errorf("step %d: got %t with %v open, want %t with %v",
					i, closed, open, step.wantClosed, step.wantOpen)
			}
		}
	})
}

// If Drain waited for its GOAWAY to be written, this test would hang for an hour.
func TestDrainDoesNotWaitForSlowClient(t *testing.T) {
	t.Parallel()
	server := newServer(respondOK)
	client, serverEnd := net.Pipe()
	ended := serve(server, writeTimeoutConn{serverEnd, time.Hour})

	// The client reads nothing, so the server is stuck writing its answer to these SETTINGS.
	_, _ = io.WriteString(client, Preface+wire(rawFrame{kind: frameSettings}))
	server.Drain()

	_ = client.Close()
	<-ended
}

// A request that HTTP/1.1 cannot represent never reaches a handler, which might forward it to an HTTP/1.1 upstream.
// Only its stream is reset.
func TestMalformedRequestsNeverReachAHandler(t *testing.T) {
	t.Parallel()
	var handled sync.Map // the headers, as HTTP/1.1
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		handled.Store(ctx.Request.Header.String(), true)
	}))
	f := func(want string, fields []string) {
		t.Helper()
		t.Run(testutil.CaseName(fields), func(t *testing.T) {
			t.Helper()
			conn := dial(t, addr)

			conn.must(conn.writeLastHeader(1, fields))

			conn.expect(1, want)
			conn.expectUsable(3)
		})
	}

	// The :authority of these requests is "a", and they have no body.
	f("200", fieldsOf("GET", "/"))
	f("200", fieldsOf("GET", "/", "x-a", "b", "te", "trailers"))
	f("200", fieldsOf("GET", "/", "host", "A"))

	const malformed = "PROTOCOL_ERROR"
	// Host contradicts :authority, or a value or a name is invalid. HTTP/2 has names only in lower case.
	f(malformed, fieldsOf("GET", "/", "host", "b"))
	f(malformed, fieldsOf("GET", "/", "x-a", "b\r\nx-c: d"))
	f(malformed, fieldsOf("GET", "/", "x-a", "b\x00"))
	f(malformed, fieldsOf("GET", "/", "x-a", " b"))
	f(malformed, fieldsOf("GET", "/", "x a", "b"))
	f(malformed, fieldsOf("GET", "/", "x-a:", "b"))
	f(malformed, fieldsOf("GET", "/", "X-A", "b"))
	f(malformed, fieldsOf("GET", "/", "", "b"))
	// HTTP/2 forbids the fields of an HTTP/1.1 connection, except for "te: trailers".
	f(malformed, fieldsOf("GET", "/", "connection", "x-a"))
	f(malformed, fieldsOf("GET", "/", "transfer-encoding", "chunked"))
	f(malformed, fieldsOf("GET", "/", "upgrade", "websocket"))
	f(malformed, fieldsOf("GET", "/", "te", "gzip"))
	// The length is not that of the body, or is not only digits.
	f(malformed, fieldsOf("GET", "/", "content-length", "5"))
	f(malformed, fieldsOf("GET", "/", "content-length", "-1"))
	f(malformed, fieldsOf("GET", "/", "content-length", "+0"))

	// Pseudo-header fields are repeated, unknown or invalid.
	f(malformed, fieldsOf("GET", "/", ":path", "/b"))
	f(malformed, fieldsOf("GET", "/", ":protocol", "x"))
	f(malformed, fieldsOf("GET", "/ HTTP/1.1"))
	f(malformed, fieldsOf("GET", "/\r\nx: y"))
	f(malformed, fieldsOf("GET", ""))
	f(malformed, fieldsOf("GET /x HTTP/1.1", "/"))
	f(malformed, []string{":method", "GET", ":scheme", "http", ":authority", "a b", ":path", "/"})
	f(malformed, []string{":method", "GET", ":scheme", "ftp", ":authority", "a", ":path", "/"})

	// Handlers have seen only valid GETs of /, into which no line was smuggled.
	const maxLines = 5 // the request line, Host, X-A, TE and the empty line
	for key := range handled.Range {
		header := key.(string)
		if strings.Count(header, "\r\n") > maxLines || !strings.HasPrefix(header, "GET / HTTP/1.1\r\n") {
			t.Errorf("a handler received %q", header)
		}
	}
}

// A header above MaxHeaderBytes, here 16 KiB, does not end the connection. The handler learns of it, and can reject it.
func TestHandlerLearnsThatAHeaderIsTooLarge(t *testing.T) {
	t.Parallel()
	conn := dial(t, listen(t, newServer(func(stream *Stream, ctx *fasthttp.RequestCtx) {
		if stream.IsTooLarge() {
			ctx.SetStatusCode(431)
		}
	})))

	// Two fields are too large together.
	conn.get(1, "/", "x-large", strings.Repeat("x", 9_000), "x-larger", strings.Repeat("y", 9_000))
	conn.expect(1, "431")

	// One value spans several frames. It stays below maxHeaderBlock (64 KiB), above which the connection would end.
	conn.get(3, "/", "x-large", strings.Repeat("x", 60_000))
	conn.expect(3, "431")

	conn.expectUsable(5)
}

// Trailers can be in flight when the server resets the stream.
func TestTrailersAfterAResetDoNotCloseTheConnection(t *testing.T) {
	t.Parallel()
	conn := dial(t, listen(t, newServer(respondOK)))

	// The handler responds before the request is complete, so the server resets the stream.
	conn.beginPost(1, "/")
	conn.expect(1, "200", "NO_ERROR")

	conn.must(conn.writeLastHeader(1, []string{"x-sum", "1"}))

	conn.expectUsable(3)
}

func TestContinueIsSentOnlyIfTheHandlerReadsTheBody(t *testing.T) {
	t.Parallel()
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		if string(ctx.Path()) == "/read" {
			ctx.SetBody(bytes.ToUpper(ctx.PostBody()))
		}
	}))

	t.Run("it reads the body", func(t *testing.T) {
		conn := dial(t, addr)

		conn.beginPost(1, "/read", "expect", "100-continue", "content-length", "4")
		conn.expect(1, "100")

		conn.must(conn.WriteData(1, isLastPart, []byte("body")))
		conn.expect(1, "200")
	})

	t.Run("it ignores the body", func(t *testing.T) {
		conn := dial(t, addr)

		conn.beginPost(1, "/", "expect", "100-continue", "content-length", "4")
		conn.expect(1, "200")
	})
}

func TestStreamIsResetIfItsClientNeverOpensTheWindow(t *testing.T) {
	t.Parallel()
	limits := testLimits
	limits.WriteTimeout = 50 * time.Millisecond
	server := &Server{
		Limits:  fixed(limits),
		Handler: func(_ *Stream, ctx *fasthttp.RequestCtx) { ctx.SetBody(make([]byte, 1<<20)) },
	}
	conn := dial(t, listen(t, server))

	// The client sends no WINDOW_UPDATE, so only 64 KiB of the response can be sent.
	conn.get(1, "/")

	conn.expect(1, "200", "CANCEL")
}

// Redirects often repeat a part of the request. Many large ones at the same time wait until the client has read the
// first. They must neither pile up in memory, nor end the connection, which a proxy uses for other clients too.
func TestLargeResponseHeadersWaitForClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// All handlers respond at the same moment.
		const requests = maxStreams - 1 // leaves a stream for the last request
		var arrived sync.WaitGroup
		arrived.Add(requests)
		server := newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
			if string(ctx.Path()) == "/large" {
				arrived.Done()
				arrived.Wait()
				ctx.Response.Header.Set("Location", strings.Repeat("x", 32<<10))
			}
		})
		conn := dialPipe(t, server)
		for i := range uint32(requests) {
			conn.get(2*i+1, "/large")
		}

		// The client reads nothing yet. After each frame, the server checks for a client that does not read. The PINGs
		// trigger that check, and their number is arbitrary.
		for range 20 {
			synctest.Wait()
			conn.must(conn.ping()) // fails if the server has closed the connection
		}
		expectQueuedAtMost(t, server, 128<<10) // 64 KiB (maxQueued), and room for the block that has crossed that

		for range requests {
			conn.expect(anyStream, "200")
		}
		conn.expectUsable(2*requests + 1)
	})
}

// If the upstream cancels a response, the client gets the same error code. Other errors of the upstream are internal
// ones.
func TestErrorInAResponseBodyResetsItsStream(t *testing.T) {
	t.Parallel()
	f := func(name string, bodyErr error, wantCode string) {
		t.Run(name, func(t *testing.T) {
			conn := dial(t, listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
				ctx.SetBodyStream(iotest.ErrReader(bodyErr), unknownLength)
			})))

			conn.get(1, "/")

			conn.expect(1, "200", wantCode)
			conn.expectUsable(3)
		})
	}

	f("the upstream cancels", resetError{canceled}, "CANCEL")
	f("it resets with another code", resetError{protocolError}, "INTERNAL_ERROR")
	f("its connection ends", io.ErrUnexpectedEOF, "INTERNAL_ERROR")
}

// The fake clock does not advance while the client sends, so the bucket of 2,000 glitches never drains (see flood.go).
func TestFloodClosesTheConnectionAndStartsFewHandlers(t *testing.T) {
	t.Parallel()
	const (
		maxRounds   = 500_000 // the cheapest frame, a PING, fills the bucket after 200,000
		maxHandlers = 10_000  // resets fill it after 2,000; the rest of both bounds is slack
	)
	f := func(name string, sendRound func(conn *rawConn, round uint32) error) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var handlers atomic.Int64
				conn := dialPipe(t, newServer(func(*Stream, *fasthttp.RequestCtx) {
					handlers.Add(1)
					time.Sleep(10 * time.Millisecond) // on the fake clock, this outlasts the flood
				}))
				const unusedStream = 1 << 30 // its only event is the end of the connection
				end := make(chan string, 1)
				go func() { end <- conn.nextEvent(unusedStream) }()

				rounds := uint32(0)
				for rounds < maxRounds && sendRound(conn, rounds) == nil {
					rounds++
				}

				if rounds == maxRounds {
					t.Errorf("the connection is still open after %d rounds", rounds)
				}
				if got := <-end; got != "GOAWAY ENHANCE_YOUR_CALM" && got != "closed" {
					t.Errorf("after %d rounds: got %s, want ENHANCE_YOUR_CALM or a closed connection", rounds, got)
				}
				if got := handlers.Load(); got > maxHandlers {
					t.Errorf("%d handlers were started, want at most %d", got, maxHandlers)
				}
			})
		})
	}

	get := fieldsOf("GET", "/")
	f("rapid reset", func(conn *rawConn, round uint32) error {
		stream := 2*round + 1
		return errors.Join(conn.writeLastHeader(stream, get), conn.WriteRSTStream(stream, http2.ErrCodeCancel))
	})
	f("made you reset", func(conn *rawConn, round uint32) error {
		stream := 2*round + 1 // its window overflows, so the server resets it
		return errors.Join(conn.writeLastHeader(stream, get), conn.WriteWindowUpdate(stream, maxWindow))
	})
	f("settings", func(conn *rawConn, _ uint32) error { return conn.WriteSettings() })
	f("ping", func(conn *rawConn, _ uint32) error { return conn.ping() })
	f("window update by one byte", func(conn *rawConn, _ uint32) error { return conn.WriteWindowUpdate(0, 1) })
	f("priority", func(conn *rawConn, _ uint32) error {
		return conn.WritePriority(1, http2.PriorityParam{StreamDep: 3})
	})
	f("continuation", func(conn *rawConn, round uint32) error {
		if round == 0 {
			return conn.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: conn.encode(get)})
		}
		return conn.WriteContinuation(1, moreFollows, conn.encode([]string{"x", "y"}))
	})
	f("empty data", func(conn *rawConn, round uint32) error {
		if round == 0 {
			block := conn.encode(get)
			return conn.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block, EndHeaders: true})
		}
		return conn.WriteData(1, moreFollows, nil)
	})
}

// Whatever a client sends, the server neither crashes nor hangs.
func FuzzServer(f *testing.F) {
	post := headerBlockOf(fieldsOf("POST", "/")...)
	f.Add([]byte(wire(
		rawFrame{kind: frameHeaders, flags: flagEndHeaders, stream: 1, payload: post},
		rawFrame{kind: frameData, flags: flagEndStream, stream: 1, payload: "body"},
	)))
	f.Add([]byte(wire(
		rawFrame{kind: frameHeaders, stream: 1, payload: post[:3]},
		rawFrame{kind: frameContinuation, flags: flagEndHeaders, stream: 1, payload: post[3:]},
	)))
	padded := "\x01\x00\x00\x00\x03\x10" + post + "\x00" // one byte of padding, and a dependency on stream 3
	f.Add([]byte(wire(
		rawFrame{kind: frameHeaders, flags: flagEndHeaders | flagPadded | flagPriority, stream: 1, payload: padded},
		rawFrame{kind: frameReset, stream: 1, payload: "\x00\x00\x00\x08"}, // CANCEL
	)))
	f.Add([]byte(wire(
		rawFrame{kind: frameSettings, payload: "\x00\x04\x00\x00\x00\x01"}, // an initial window of 1 byte
		rawFrame{kind: framePing, payload: "12345678"},
		rawFrame{kind: frameWindowUpdate, payload: "\x00\x00\x10\x00"}, // by 4 KiB
	)))

	f.Fuzz(func(_ *testing.T, frames []byte) {
		server := newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) { ctx.Response.SetBody(ctx.Request.Body()) })
		client, serverEnd := net.Pipe()
		ended := serve(server, serverEnd)
		discardInput(client)

		_, _ = io.WriteString(client, Preface+wire(rawFrame{kind: frameSettings}))
		_, _ = client.Write(frames)
		_ = client.Close()

		<-ended
	})
}

// endlessBody is a response body whose Close blocks until released is closed, so its handler outlives the client.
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
	addr := listen(t, newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		ctx.Response.SetBodyStream(endlessBody{released}, unknownLength)
	}))
	client := newHTTPClient(t)

	// One more than a connection may have at once. Closing a body early resets its stream.
	for i := range maxStreams + 1 {
		resp, err := client.Get("http://" + addr)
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
		server := newServer(func(*Stream, *fasthttp.RequestCtx) { <-released })
		server.MaxStreams = func() int { return 1 }
		first := dialPipe(t, server)
		second := dialPipe(t, server)

		// While the first connection has the only stream, the second one gets none.
		first.get(1, "/")
		synctest.Wait()
		second.get(1, "/")
		second.expect(1, "REFUSED_STREAM")

		// When that request has ended, the stream is free for the second connection.
		close(released)
		first.expect(1, "200")
		synctest.Wait()
		second.expectUsable(3)
	})
}
