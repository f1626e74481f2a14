package proxy

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// serveRoute serves a route to clients like a node, and returns its address. Like a node, it responds with 400 to a
// path that router.CanonicalPath rejects.
func serveRoute(t *testing.T, route *Forwarder) string {
	t.Helper()
	server := &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		path, err := router.CanonicalPath(ctx.URI().PathOriginal())
		if err != nil {
			ctx.Error("", fasthttp.StatusBadRequest)
			return
		}

		exchange := &Exchange{
			Request:  &ctx.Request,
			Response: &ctx.Response,
			Path:     path,
			Client:   Client{Forwarded: header.Forwarded{Peer: netip.MustParseAddr("127.0.0.1")}},
		}
		if _, err := route.Forward(t.Context(), exchange); err != nil {
			ctx.Error("", fasthttp.StatusBadGateway)
		}
	}}

	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		_ = server.Shutdown()
		serving.Wait()
	})
	return listener.Addr().String()
}

// However the upstream marks the end of a body, the client gets that body, and can use its connection again.
func TestResponsesReachTheClientOnAReusableConnection(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name     string
		method   string
		response string

		wantLength string // Content-Length, if there is one
		wantBody   string
	}{
		{name: "a known length", method: "GET", response: okResponse, wantLength: "2", wantBody: "ok"},
		// These three have no body, so the gateway must not wait for one.
		{name: "HEAD", method: "HEAD", response: "HTTP/1.1 200 OK\r\nContent-Length: 42\r\n\r\n", wantLength: "42"},
		{name: "304", method: "GET", response: "HTTP/1.1 304 Not Modified\r\nETag: x\r\n\r\n"},
		{name: "204", method: "GET", response: "HTTP/1.1 204 No Content\r\n\r\n"},
		{
			name:       "chunks that arrive with the header get a length",
			method:     "GET",
			response:   "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
			wantLength: "2",
			wantBody:   "ok",
		},
		{
			name:     "a body that ends with its connection is streamed",
			method:   "GET",
			response: "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok",
			wantBody: "ok",
		},
		{
			name:       "HTTP1.0",
			method:     "GET",
			response:   "HTTP/1.0 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok",
			wantLength: "2",
			wantBody:   "ok",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			upstream := startUpstream(t, always(test.response))
			client := testutil.Must(net.Dial("tcp", serveRoute(t, newTestRoute(t, upstream.url))))
			defer client.Close()
			reader := bufio.NewReader(client)

			for range 2 { // on the same connection
				if _, err := io.WriteString(client, request(test.method, "/")); err != nil {
					t.Fatal(err)
				}
				got, err := http.ReadResponse(reader, &http.Request{Method: test.method})
				if err != nil {
					t.Fatal(err)
				}

				if body, err := io.ReadAll(got.Body); err != nil || string(body) != test.wantBody {
					t.Errorf("got the body %q and %v, want %q", body, err, test.wantBody)
				}
				if length := got.Header.Get("Content-Length"); length != test.wantLength {
					t.Errorf("got the length %q, want %q", length, test.wantLength)
				}
				if got.Close {
					t.Error("the response closes the connection of the client")
				}
			}
		})
	}
}

// An upstream could resolve these to a path of another route, such as /admin. The last one has no dots, but a NUL,
// which only attacks contain.
func TestPathsWithDotSegmentsAreNotForwarded(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(okResponse))
	addr := serveRoute(t, newTestRoute(t, upstream.url))

	for _, path := range []string{
		"/x/../admin/x", "/x%2f..%2fadmin/x", "/x/%2e%2e/admin", "/..;/admin", `/x\..\admin`, "/a%00",
	} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			client := testutil.Must(net.Dial("tcp", addr))
			defer client.Close()

			_, _ = io.WriteString(client, get(path))
			got, err := http.ReadResponse(bufio.NewReader(client), nil)

			if err != nil || got.StatusCode != http.StatusBadRequest {
				t.Errorf("%s: got %v, %v, want 400", path, got, err)
			}
		})
	}

	if got := upstream.received(); len(got) != 0 {
		t.Errorf("the upstream got %q, want nothing", got)
	}
}
