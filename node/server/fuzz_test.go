package server

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/valyala/fasthttp"
)

const (
	chunkedHeader = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	nextRequest   = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n"
)

// chunkedBodies are the seeds of both fuzz tests: first the valid ones, and then those that are not.
var chunkedBodies = []string{
	"0\r\n\r\n",
	"5\r\nhello\r\n0\r\n\r\n",
	"A\r\n0123456789\r\n00a\r\n0\r\n\r\n0\r\n\r\n\r\n000\r\n\r\n",
	"5;a=\"b;c\"\r\nhello\r\n0;d\r\n\r\n",
	"5 \t\r\nhello\r\n0\r\n\r\n",
	"000000000000005\r\nhello\r\n0\r\n\r\n",

	"0000000000000005\r\nhello\r\n0\r\n\r\n",
	"5\nhello\r\n0\r\n\r\n",
	"5\r\nhello\n0\r\n\r\n",
	"5\r\nhello\r\n0\r\n\n",
	"5\r\nhello\r\n0\r\n\r\r\n",
	"5;a\nb\r\nhello\r\n0\r\n\r\n",
	"5;a\rb\r\nhello\r\n0\r\n\r\n",
	"+5\r\nhello\r\n-0\r\n\r\n",
	"0x5\r\nhello\r\n0\r\n\r\n",
	"3\r\nhello\r\n0\r\n\r\n",
	"ffffffffffffffff\r\nhello\r\n0\r\n\r\n",
	"10000000000000005\r\nhello\r\n0\r\n\r\n",
	"5\r\nhello\r\n0\r\nA: b\r\n\r\n",
	"5\r\nhel",
}

// If two servers disagree on where a body ends, its rest is a smuggled request. So the server accepts exactly what the
// grammar allows, and net/http must find the same data and the same end.
func FuzzChunkedBody(f *testing.F) {
	for _, body := range chunkedBodies {
		f.Add(body, uint8(0))
		f.Add(body+nextRequest, uint8(255))
	}

	f.Fuzz(func(t *testing.T, input string, step uint8) {
		reader := bufio.NewReader(&scriptedConn{input: input, readSize: 1 + int(step)})
		var body streamedBody
		body.begin(reader, chunked)

		data, err := io.ReadAll(&body)

		if body.isUnread.Load() != (err != nil) {
			t.Fatalf("got the error %v, but isUnread is %t", err, body.isUnread.Load())
		}
		wantData, wantRest, isValid := decodeChunks(input)
		if err != nil {
			if isValid && len(input) < reader.Size() { // a longer one can exceed the limits on extensions
				t.Fatalf("got %v, want the body %q", err, wantData)
			}
			return
		}

		rest, _ := io.ReadAll(reader)
		if !isValid || string(data) != wantData || string(rest) != wantRest {
			t.Fatalf("got %q and then %q, but the RFC has %q and then %q (valid: %t)",
				data, rest, wantData, wantRest, isValid)
		}

		standard := bufio.NewReader(strings.NewReader(chunkedHeader + input))
		want, err := readWithNetHTTP(standard)
		standardRest, _ := io.ReadAll(standard)
		if err != nil || want.body != string(data) || !bytes.Equal(standardRest, rest) {
			t.Fatalf("got %q and then %q, but net/http has %q and then %q (%v)",
				data, rest, want.body, standardRest, err)
		}
	})
}

// chunkSizeLine is from RFC 9112 section 7.1, but with at most 15 digits, and with any extension or padding after them.
var chunkSizeLine = regexp.MustCompile(`^([0-9A-Fa-f]{1,15})(?:;[^\r\n]*|[ \t]*)\r\n`)

// decodeChunks reads a chunked body without trailers.
func decodeChunks(input string) (data, rest string, isValid bool) {
	for {
		match := chunkSizeLine.FindStringSubmatch(input)
		if match == nil {
			return "", "", false
		}
		input = input[len(match[0]):]

		size, _ := strconv.ParseUint(match[1], 16, 64)
		if size > uint64(len(input)) || !strings.HasPrefix(input[size:], "\r\n") {
			return "", "", false
		}
		data += input[:size]
		input = input[int(size)+len("\r\n"):]

		if size == 0 {
			return data, input, true
		}
	}
}

// Whatever a client sends, the handler gets only requests that net/http finds at the same places, however the bytes are
// split into reads. Each gets one response, and none follows an invalid one.
func FuzzHTTP1Loop(f *testing.F) {
	large := strings.Repeat(nextRequest, 1+MaxBufferedBody/len(nextRequest))
	seeds := []string{
		nextRequest,
		"\r\nHEAD http://a/b?c HTTP/1.1\r\nhost: A\r\n\r\n",
		"OPTIONS * HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
		"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\nGET / HTTP/1.0\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello\r\n",
		"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello",
		"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 9999999\r\n\r\n",
		fmt.Sprintf("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", len(large), large),
		fmt.Sprintf("PUT /unread HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", len(large), large),
		"PUT /unread HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
		"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: identity\r\n\r\n",
		"PUT / HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: a\r\nA: b\r\n c\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: a\r\n\n",
		"GET / HTTP/1.1\r\n\n",
		"GET / HTTP/1.0\nConnection: keep-alive\n\n",
		"GET / HTTP/2.0\r\n\r\n",
	}
	for _, body := range chunkedBodies {
		seeds = append(seeds, chunkedHeader+body)
	}
	for _, seed := range seeds {
		f.Add(seed+nextRequest, uint8(0))
	}
	serve := startScriptedServer(f)

	f.Fuzz(func(t *testing.T, input string, step uint8) {
		if strings.HasPrefix(input, http2Start) {
			return
		}

		calls, output := serve(input, len(input))
		splitCalls, _ := serve(input, 1+int(step))

		if !slices.Equal(calls, splitCalls) {
			t.Fatalf("the handler got %+v, but %+v with reads of %d bytes", calls, splitCalls, 1+int(step))
		}
		expectSameRequests(t, input, calls)
		expectOneResponseEach(t, output, calls)
	})
}

// handlerCall is a request as the handler has got it.
type handlerCall struct {
	method  string
	target  string
	body    string
	isValid bool // the header, and the body unless it was left unread
}

// unreadTarget is the target whose body the handler does not read.
const unreadTarget = "/unread"

// startScriptedServer returns a function that serves one connection. The response to each request has its number.
func startScriptedServer(tb testing.TB) (serve func(input string, readSize int) (_ []handlerCall, output string)) {
	tb.Helper()
	var calls []handlerCall
	server := newServer(tb, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, req Request, _ error) {
			// An invalid request has no path. One with a bad path keeps its connection, and so counts as valid.
			call := handlerCall{method: string(ctx.Method()), target: string(ctx.RequestURI())}
			call.isValid = req.Path != ""

			if call.isValid && call.target != unreadTarget {
				source := ctx.RequestBodyStream()
				if source == nil {
					source = bytes.NewReader(ctx.Request.Body())
				}
				body, err := io.ReadAll(source)
				call.body = string(body)
				call.isValid = err == nil
			}

			ctx.Response.Header.Set("Number", strconv.Itoa(len(calls)))
			ctx.SetBodyString("hello")
			calls = append(calls, call)
		}
	})

	// With a closed socket, the server does not linger.
	socket := dial(tb, server.Addr()).(*net.TCPConn)
	_ = socket.Close()

	return func(input string, readSize int) ([]handlerCall, string) {
		calls = nil
		conn := &scriptedConn{input: input, readSize: readSize}
		server.ServePipe(conn, socket)
		return calls, conn.output.String()
	}
}

func expectSameRequests(t *testing.T, input string, calls []handlerCall) {
	t.Helper()
	reader := bufio.NewReader(strings.NewReader(input))

	for i, call := range calls {
		isLast := i == len(calls)-1
		if !call.isValid {
			if !isLast {
				t.Fatalf("the handler got %+v, want no request after an invalid one", calls)
			}
			return
		}

		want, err := readWithNetHTTP(reader)
		if call.target == unreadTarget {
			want.body = ""
			if isLast {
				return // nobody has seen its body, which may be invalid
			}
		}
		if err != nil || call != want {
			t.Fatalf("request %d is %+v, but net/http reads %+v (%v)", i, call, want, err)
		}
	}
}

// readWithNetHTTP reads a request with its body. It keeps the target from net/http, which accepts fewer of them.
func readWithNetHTTP(reader *bufio.Reader) (handlerCall, error) {
	var line string
	for line == "" || line == "\n" || line == "\r\n" {
		var err error
		if line, err = reader.ReadString('\n'); err != nil {
			return handlerCall{}, err
		}
	}
	parts := strings.Split(line, " ")
	if len(parts) != 3 {
		return handlerCall{}, fmt.Errorf("invalid request line %q", line)
	}

	rest, _ := io.ReadAll(reader)
	reader.Reset(strings.NewReader(parts[0] + " / " + parts[2] + string(rest)))
	req, err := http.ReadRequest(reader)
	if err != nil {
		return handlerCall{}, err
	}

	body, err := io.ReadAll(req.Body)
	return handlerCall{method: req.Method, target: parts[1], body: string(body), isValid: err == nil}, err
}

func expectOneResponseEach(t *testing.T, output string, calls []handlerCall) {
	t.Helper()
	reader := bufio.NewReader(strings.NewReader(output))

	for i, call := range calls {
		resp, err := http.ReadResponse(reader, &http.Request{Method: call.method})
		if err == nil && resp.StatusCode == http.StatusContinue {
			resp, err = http.ReadResponse(reader, &http.Request{Method: call.method})
		}
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
		}

		if err != nil || resp.Header.Get("Number") != strconv.Itoa(i) {
			t.Fatalf("got %q (%v), want a response for each of %+v", output, err, calls)
		}
		if resp.Close && i < len(calls)-1 {
			t.Fatalf("got %q, want no response after one that closes the connection", output)
		}
	}

	if rest, _ := io.ReadAll(reader); len(rest) > 0 {
		t.Fatalf("got %q after the responses to %+v", rest, calls)
	}
}

// scriptedConn is a client that sends its input in parts of readSize bytes, and then stops sending.
type scriptedConn struct {
	net.Conn // nil; the server does not call its other methods

	input    string
	readSize int
	output   strings.Builder
}

func (c *scriptedConn) Read(p []byte) (int, error) {
	if c.input == "" {
		return 0, io.EOF
	}
	n := copy(p[:min(len(p), c.readSize)], c.input)
	c.input = c.input[n:]
	return n, nil
}

func (c *scriptedConn) Write(p []byte) (int, error) { return c.output.Write(p) }

func (*scriptedConn) Close() error                     { return nil }
func (*scriptedConn) SetDeadline(time.Time) error      { return nil }
func (*scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (*scriptedConn) SetWriteDeadline(time.Time) error { return nil }
