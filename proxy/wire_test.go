package proxy

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// gateway serves u to clients like a node, and returns its address.
func gateway(t *testing.T, u *Forwarder) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &fasthttp.Server{Handler: func(ctx *fasthttp.RequestCtx) {
		path, err := router.CanonicalPath(ctx.URI().PathOriginal())
		if err != nil {
			ctx.Error("", fasthttp.StatusBadRequest)
			return
		}
		ex := &Exchange{
			Request:  &ctx.Request,
			Response: &ctx.Response,
			Path:     path,
			Client:   Client{Forwarded: header.Forwarded{Peer: netip.MustParseAddr("127.0.0.1")}},
		}
		if _, err := u.Forward(t.Context(), ex); err != nil {
			ctx.Error("", fasthttp.StatusBadGateway)
		}
	}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Serve(l)
	}()
	t.Cleanup(func() {
		_ = s.Shutdown()
		<-done
	})
	return l.Addr().String()
}

func TestResponsesAreForwarded(t *testing.T) {
	t.Parallel()

	type testCase struct {
		method     string
		response   string
		wantLength string
		wantBody   string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.method, tc.response), func(t *testing.T) {
			t.Helper()
			up := startTestServer(t, always(tc.response))
			c, err := net.Dial("tcp", gateway(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))))
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			r := bufio.NewReader(c)
			// Twice, because the client connection must stay usable whatever the upstream does.
			for range 2 {
				if _, err := io.WriteString(c, request(tc.method, "/")); err != nil {
					t.Fatal(err)
				}
				got, err := http.ReadResponse(r, &http.Request{Method: tc.method})
				if err != nil {
					t.Fatalf("%s %q: %v", tc.method, tc.response, err)
				}
				body, err := io.ReadAll(got.Body)
				if err != nil || string(body) != tc.wantBody ||
					got.Header.Get("Content-Length") != tc.wantLength || got.Close {
					t.Errorf("%s %q: got body %q, %v, length %q, close %v",
						tc.method, tc.response, body, err, got.Header.Get("Content-Length"), got.Close)
				}
			}
		})
	}

	f(testCase{method: "GET", response: ok, wantLength: "2", wantBody: "ok"})
	f(testCase{method: "HEAD", response: "HTTP/1.1 200 OK\r\nContent-Length: 42\r\n\r\n", wantLength: "42"})
	f(testCase{method: "GET", response: "HTTP/1.1 304 Not Modified\r\nETag: x\r\n\r\n"})
	f(testCase{method: "GET", response: "HTTP/1.1 204 No Content\r\n\r\n"})
	f(testCase{
		method:     "GET",
		response:   "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
		wantLength: "2",
		wantBody:   "ok",
	})
	// Streamed: the length is only known at the end.
	f(testCase{method: "GET", response: "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok", wantBody: "ok"})
	f(testCase{
		method:     "GET",
		response:   "HTTP/1.0 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok",
		wantLength: "2",
		wantBody:   "ok",
	})
}

func TestPathsWithDotSegmentsAreNotForwarded(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(ok))
	addr := gateway(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url)))
	for _, path := range []string{
		"/x/../admin/x", "/x%2f..%2fadmin/x", "/x/%2e%2e/admin", "/..;/admin", "/x\\..\\admin", "/a%00",
	} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = io.WriteString(c, get(path))
			got, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil || got.StatusCode != http.StatusBadRequest {
				t.Errorf("%s: got %v, %v, want 400", path, got, err)
			}
			_ = c.Close()
		})
	}
	if got := up.received(); len(got) != 0 {
		t.Errorf("the upstream got %q", strings.Join(got, "; "))
	}
}
