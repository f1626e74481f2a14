package server

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Otherwise, a large upload could be neither streamed nor rejected before it has arrived.
func TestHandlerRunsBeforeALargeBody(t *testing.T) {
	t.Parallel()
	server := startServer(t, defaultOptions)
	conn := dial(t, server.Addr())

	// A body is large above MaxBufferedBody (8 KiB). The client sends none of it.
	fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", MaxBufferedBody+1)

	if resp := readResponse(t, bufio.NewReader(conn), "POST"); resp.StatusCode != http.StatusOK {
		t.Errorf("got status %d, want 200", resp.StatusCode)
	}
}

// The handler reads no body. The server must not take the rest of one for the next request.
func TestUnreadBodyIsSkipped(t *testing.T) {
	t.Parallel()
	paths := make(chan string, 2)
	server := startServer(t, func(o *Options) {
		o.Handler = func(_ *fasthttp.RequestCtx, r Request, _ error) { paths <- r.Path }
	})
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)

	body := strings.Repeat("x", 2*MaxBufferedBody) // so it is streamed, and not read before the handler runs
	for _, path := range []string{"/first", "/second"} {
		fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
		readResponse(t, r, "POST")
		if got := <-paths; got != path {
			t.Fatalf("the handler got the path %q, want %q", got, path)
		}
	}
}

func TestResponseToInvalidHeadRequestHasNoBody(t *testing.T) {
	t.Parallel()
	server := startServer(t, defaultOptions)

	for name, fields := range map[string]string{
		"a declared trailer": "Trailer: X-Sum\r\n",
		"too many lines":     strings.Repeat("a:\r\n", maxHeaderLines),
	} {
		t.Run(name, func(t *testing.T) {
			conn := dial(t, server.Addr())
			r := bufio.NewReader(conn)

			fmt.Fprint(conn, "HEAD / HTTP/1.1\r\nHost: a\r\n"+fields+"\r\n")

			if resp := readResponse(t, r, "HEAD"); resp.StatusCode != http.StatusBadRequest {
				t.Fatalf("got status %d, want 400", resp.StatusCode)
			}
			if rest, err := io.ReadAll(r); len(rest) > 0 || err != nil {
				t.Errorf("got %q, %v after the header, want nothing", rest, err)
			}
		})
	}
}

// The server must not wait for the end of a header that is already invalid. The read timeout would make that a 408.
func TestIncompleteHeaderIsRejectedOnceItIsInvalid(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		sent      string
		wantError error
	}{
		{"another protocol", "SSH-2.0-client\r\n", errRequestLine},
		{"too many lines", "GET / HTTP/1.1\r\n" + strings.Repeat("a:\r\n", maxHeaderLines+1), errTooManyLines},
	}
	server := startServer(t, defaultOptions)

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			conn := dial(t, server.Addr())
			fmt.Fprint(conn, test.sent)

			body := testutil.Must(io.ReadAll(readResponse(t, bufio.NewReader(conn), "GET").Body))
			if string(body) != test.wantError.Error() {
				t.Errorf("got the error %q, want %q", body, test.wantError)
			}
		})
	}
}

// A pipelined response must not wait for the next one, which can take minutes.
func TestResponseIsSentBeforeThePipelinedRequestIsHandled(t *testing.T) {
	t.Parallel()
	firstHasArrived := make(chan struct{})
	server := startServer(t, func(o *Options) {
		o.Handler = func(_ *fasthttp.RequestCtx, r Request, _ error) {
			if r.Path == "/second" {
				<-firstHasArrived
			}
		}
	})
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)

	fmt.Fprint(conn, "GET /first HTTP/1.1\r\nHost: a\r\n\r\nGET /second HTTP/1.1\r\nHost: a\r\n\r\n")

	readResponse(t, r, "GET")
	close(firstHasArrived)
	if resp := readResponse(t, r, "GET"); resp.StatusCode != http.StatusOK {
		t.Errorf("the second request got status %d, want 200", resp.StatusCode)
	}
}

// fasthttp sends trailers in chunked encoding, which an HTTP/1.0 client would take for a part of the body.
func TestHTTP10ClientGetsNoTrailers(t *testing.T) {
	t.Parallel()
	server := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			_ = ctx.Response.Header.SetTrailer("X-Sum")
			ctx.Response.Header.Set("X-Sum", "5")
			ctx.SetBodyString("hello")
		}
	})
	conn := dial(t, server.Addr())

	fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")

	header, body, _ := strings.Cut(string(testutil.Must(io.ReadAll(conn))), "\r\n\r\n")
	if body != "hello" || strings.Contains(header, "X-Sum") {
		t.Errorf("got the header %q and the body %q, want hello without X-Sum", header, body)
	}
}

// A client may send its first message together with the request.
func TestUpgradeKeepsTheBytesAfterTheRequest(t *testing.T) {
	t.Parallel()
	server := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			ctx.SetStatusCode(fasthttp.StatusSwitchingProtocols)
			if client, ok := ConnOf(ctx).Upgrade(); ok {
				_, _ = io.Copy(client, client)
			}
		}
	})
	conn := dial(t, server.Addr())
	r := bufio.NewReader(conn)

	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\nfirst, ")
	readResponse(t, r, "GET")
	fmt.Fprint(conn, "second")
	_ = conn.(*net.TCPConn).CloseWrite()

	if echo := testutil.Must(io.ReadAll(r)); string(echo) != "first, second" {
		t.Errorf("got the echo %q, want %q", echo, "first, second")
	}
}

// Otherwise, a client on a slow line would miss its read timeout in the middle of a large chunk.
func TestStartOfAChunkIsNotHeldBack(t *testing.T) {
	t.Parallel()
	server := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			start := make([]byte, 100)
			n, _ := ctx.RequestBodyStream().Read(start)
			ctx.SetBody(start[:n])
		}
	})
	conn := dial(t, server.Addr())

	fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nffff\r\nstart")

	if got := testutil.Must(io.ReadAll(readResponse(t, bufio.NewReader(conn), "POST").Body)); string(got) != "start" {
		t.Errorf("the handler has read %q, want %q", got, "start")
	}
}
