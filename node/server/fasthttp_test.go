package server

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These tests check assumptions about fasthttp. The package comment lists them all.

// readResponse reads the header of the next response to a request with this method.
func readResponse(t *testing.T, r *bufio.Reader, method string) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(r, &http.Request{Method: method})
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestFasthttpRecognizesTLS(t *testing.T) {
	t.Parallel()
	certified := httptest.NewTLSServer(nil) // only for its certificate
	defer certified.Close()

	schemes := make(chan string, 1)
	s := startServer(t, func(o *Options) {
		o.TLS = &tls.Config{Certificates: certified.TLS.Certificates}
		o.Handler = func(_ *fasthttp.RequestCtx, r Request, _ error) { schemes <- r.Client.Scheme }
	})

	conn := dialTLS(t, s.Addr(), certified.Client().Transport.(*http.Transport).TLSClientConfig)
	request(t, conn, bufio.NewReader(conn))
	if got := <-schemes; got != "https" {
		t.Errorf("the scheme is %q, want https", got)
	}
}

func TestHandlerRunsAfterTheFirstByteOfALargeBody(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	conn := dial(t, s.Addr())

	fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\nx", MaxBufferedBody+1)
	if resp := readResponse(t, bufio.NewReader(conn), "POST"); resp.StatusCode != http.StatusOK {
		t.Errorf("got status %d, want 200", resp.StatusCode)
	}
}

func TestUnreadBodyIsSkipped(t *testing.T) {
	t.Parallel()
	paths := make(chan string, 2)
	s := startServer(t, func(o *Options) {
		o.Handler = func(_ *fasthttp.RequestCtx, r Request, _ error) { paths <- r.Path }
	})
	conn := dial(t, s.Addr())
	r := bufio.NewReader(conn)

	body := strings.Repeat("x", 2*MaxBufferedBody)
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
	s := startServer(t, nil)
	conn := dial(t, s.Addr())
	r := bufio.NewReader(conn)

	fmt.Fprint(conn, "HEAD / HTTP/1.1\r\nHost: a\r\nTrailer: X-Sum\r\n\r\n")
	if resp := readResponse(t, r, "HEAD"); resp.StatusCode != http.StatusBadRequest {
		t.Fatalf("got status %d, want 400", resp.StatusCode)
	}
	if rest, err := io.ReadAll(r); len(rest) > 0 || err != nil {
		t.Errorf("got %q, %v after the header, want nothing", rest, err)
	}
}

func TestBodyOfKnownLengthIsNotHeldBack(t *testing.T) {
	t.Parallel()
	body, upstream := io.Pipe()
	defer upstream.Close()

	s := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			ctx.Response.ImmediateHeaderFlush = true
			ctx.SetBodyStream(body, len("first, second"))
		}
	})
	conn := dial(t, s.Addr())

	fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	resp := readResponse(t, bufio.NewReader(conn), "GET")
	for _, part := range []string{"first, ", "second"} {
		fmt.Fprint(upstream, part)
		if _, err := io.ReadFull(resp.Body, make([]byte, len(part))); err != nil {
			t.Fatalf("%q has not arrived: %v", part, err)
		}
	}
}

func TestHijackIsAbandonedIfTheHeaderCannotBeSent(t *testing.T) {
	t.Parallel()
	var abandoned atomic.Bool
	s := startServer(t, func(o *Options) {
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			use := func(net.Conn) { t.Error("the connection was hijacked") }
			Hijack(ctx, use, func() { abandoned.Store(true) })

			_ = ctx.Conn().SetDeadline(time.Unix(1, 0)) // makes the write fail
		}
	})

	fmt.Fprint(dial(t, s.Addr()), "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "the hijack is abandoned", abandoned.Load)
}
