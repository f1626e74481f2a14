package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/grpc"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestHTTP2Upstream(t *testing.T) {
	t.Parallel()
	for _, useTLS := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS ", useTLS), func(t *testing.T) {
			url, connections := http2Upstream(t, useTLS, func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				received := fmt.Sprint(r.Method, " ", r.URL, " ", r.Proto, " ",
					r.Header["X-Forwarded-Host"], " ", len(body))
				w.Header().Set("X-Got", received)
				if r.URL.Path == "/unknown" {
					_ = http.NewResponseController(w).Flush() // the length is not known
				}
				_, _ = w.Write(body)
			})
			b := newTestProxy(t, pool.Options{TLS: &tls.Config{InsecureSkipVerify: true}})
			u := b.Forwarder("", configFor(url+"/base"))
			for path, size := range map[string]int{
				"/":        0,
				"/small":   100,
				"/large":   transport.MaxBufferedBody + 1,
				"/unknown": 100,
			} {
				sent := strings.Repeat("x", size)
				ex := newExchange(t, request("POST", path+"?a=b", fmt.Sprint("Content-Length: ", size))+sent)
				forward(t, u, ex)
				want := fmt.Sprintf("POST /base%s?a=b HTTP/2.0 [shop.example] %d", path, size)
				if got := string(ex.Response.Header.Peek("X-Got")); got != want {
					t.Errorf("the upstream got %q, want %q", got, want)
				}
				var got bytes.Buffer
				if err := ex.Response.BodyWriteTo(&got); err != nil || got.String() != sent {
					t.Errorf("%s: got %d bytes and %v, want %d", path, got.Len(), err, size)
				}
				if err := ex.Response.CloseBodyStream(); err != nil {
					t.Error(err)
				}
			}
			if n := connections.Load(); n != 1 {
				t.Errorf("the requests used %d connections, want one", n)
			}
		})
	}
}

// Both sides of a call send messages in turn, as gRPC does.
func TestHTTP2IsFullDuplex(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "Grpc-Status")
		buffer := make([]byte, 100)
		for {
			n, err := r.Body.Read(buffer)
			_, _ = w.Write(bytes.ToUpper(buffer[:n]))
			_ = http.NewResponseController(w).Flush()
			if err != nil {
				w.Header().Set("Grpc-Status", "0")
				return
			}
		}
	})
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))
	ex := newExchange(t, request("POST", "/"))
	body, client := io.Pipe()
	ex.Request.SetBodyStream(body, -1)
	go func() { _, _ = io.WriteString(client, "a") }()
	forward(t, u, ex)
	answer := make([]byte, 1)
	for _, message := range []string{"a", "b", "c"} {
		if message != "a" {
			_, _ = io.WriteString(client, message)
		}
		_, err := io.ReadFull(ex.Response.BodyStream(), answer)
		if err != nil || string(answer) != strings.ToUpper(message) {
			t.Fatalf("got %q, %v, want the answer to %q", answer, err, message)
		}
	}
	_ = client.Close()
	if rest, err := io.ReadAll(ex.Response.BodyStream()); err != nil || len(rest) > 0 {
		t.Errorf("got %q, %v, want the end", rest, err)
	}
	if got := string(ex.Response.Header.Peek("Grpc-Status")); got != "0" {
		t.Errorf("got the trailer %q, want 0", got)
	}
	_ = ex.Response.CloseBodyStream()
}

// stoppableBody is a request body that does not end before it is stopped.
type stoppableBody struct{ stopped chan struct{} }

func (b stoppableBody) Read([]byte) (int, error) {
	<-b.stopped
	return 0, io.EOF
}

func (b stoppableBody) Stop() { close(b.stopped) }

// The upload ends with the response.
func TestHTTP2ResponseEndsUpload(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))
	ex := newExchange(t, request("POST", "/"))
	ex.Request.SetBodyStream(stoppableBody{make(chan struct{})}, -1)
	forward(t, u, ex)
	if ex.Response.StatusCode() != http.StatusTeapot {
		t.Errorf("got %v", ex.Response)
	}
}

func TestHTTP2Failures(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	defer close(released)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var requests atomic.Int32
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch r.URL.Path {
		case "/cancel":
			cancel()
			fallthrough
		case "/slow":
			select {
			case <-r.Context().Done():
			case <-released:
			}
		case "/reset":
			panic(http.ErrAbortHandler)
		case "/grpc":
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Grpc-Status", "14")
		}
	})
	b := newTestProxy(t, pool.Options{})

	type testCase struct {
		path         string
		wantErr      error
		wantRequests int32
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.path), func(t *testing.T) {
			t.Helper()
			requests.Store(0)
			u := b.Forwarder("", configFor(url, attempts(1), func(c *UpstreamConfig) {
				c.Retry.Methods = []string{"GET"}
			}))
			_, err := u.Forward(t.Context(), newExchange(t, get(tc.path)))
			if !errors.Is(err, tc.wantErr) {
				t.Errorf("%s: got %v, want %v", tc.path, err, tc.wantErr)
			}
			if n := requests.Load(); n != tc.wantRequests {
				t.Errorf("%s: the upstream got %d requests, want %d", tc.path, n, tc.wantRequests)
			}
		})
	}

	f(testCase{path: "/reset", wantErr: ErrUpstream, wantRequests: 2})
	f(testCase{path: "/grpc", wantRequests: 2}) // UNAVAILABLE is retried like a 503
	slow := b.Forwarder("", configFor(url, func(c *UpstreamConfig) { c.TimeoutMS = 100 }))
	if _, err := slow.Forward(t.Context(), newExchange(t, get("/slow"))); !errors.Is(err, ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}

	ex := newExchange(t, get("/cancel"))
	for range 2 { // the second time, the context is already cancelled
		_, err := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url)).Forward(ctx, ex)
		if !errors.Is(err, context.Canceled) || strings.Contains(err.Error(), "%!") {
			t.Errorf("got %v, want that the request is aborted", err)
		}
	}
}

// bodyUntil is a body that ends with ctx.
type bodyUntil struct{ ctx context.Context }

func (b bodyUntil) Read(p []byte) (int, error) {
	select {
	case <-b.ctx.Done():
		return 0, io.EOF
	case <-time.After(time.Millisecond):
		return copy(p, "."), nil
	}
}

// A gRPC server also knows the deadline of the client, and may reset the request before the gateway does.
func TestUpstreamResetsExpiredRequest(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		panic(http.ErrAbortHandler)
	})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	ex := newExchange(t, request("POST", "/"))
	ex.Request.SetBodyStream(bodyUntil{ctx}, -1)
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))
	if _, err := u.Forward(ctx, ex); !errors.Is(err, ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}
}

// A client that sends only a part of its request does not open the circuit breaker.
func TestIncompleteHTTP2RequestIsNoFailure(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
	})
	b := newTestProxy(t, pool.Options{})
	oneFailure := func(c *UpstreamConfig) {
		c.Breaker.Failures = 1
		c.Breaker.FailureRatio = 0.1 // or the earlier success would excuse the failure
	}
	u := b.Forwarder("", configFor(url, oneFailure))
	forward(t, u, newExchange(t, get("/"))) // opens the connection
	impatient := b.Forwarder("", configFor(url, oneFailure, func(c *UpstreamConfig) { c.TimeoutMS = 100 }))
	ex := newExchange(t, request("POST", "/"))
	ex.Request.SetBodyStream(stoppableBody{make(chan struct{})}, -1)
	if _, err := impatient.Forward(t.Context(), ex); !errors.Is(err, ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}
	checkBreaker(t, b, "closed")
	forward(t, u, newExchange(t, get("/")))
}

// An upstream that has only HTTP/1.1 causes a clear error instead of garbage.
func TestHTTP2IsNegotiated(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	b := newTestProxy(t, pool.Options{TLS: &tls.Config{InsecureSkipVerify: true}})
	u := b.Forwarder("", configFor("h2://"+server.Listener.Addr().String()))
	_, err := u.Forward(t.Context(), newExchange(t, get("/")))
	if err == nil || !strings.Contains(err.Error(), "no application protocol") {
		t.Errorf("got %v, want an error about the protocol", err)
	}
}

// Many clients share a connection. A header that is too large for the upstream, or for the gateway, must not end it.
func TestLargeHeadersOverHTTP2(t *testing.T) {
	t.Parallel()
	const acceptedHeader = 8 << 10
	var connections atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/large" {
			for i := range 10 {
				w.Header().Set(fmt.Sprint("X-Large-", i), strings.Repeat("x", 10_000))
			}
		}
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.MaxHeaderBytes = acceptedHeader
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	server.Start()
	t.Cleanup(server.Close)
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor("h2c://"+server.Listener.Addr().String()))
	forward(t, u, newExchange(t, request("GET", "/")))
	ex := newExchange(t, request("GET", "/"))
	ex.Request.Header.Set("X-Large", strings.Repeat("x", 2*acceptedHeader))
	if _, err := u.Forward(t.Context(), ex); !errors.Is(err, ErrHeaderTooLarge) {
		t.Errorf("a large request header: got %v, want ErrHeaderTooLarge", err)
	}
	ex = newExchange(t, request("GET", "/large"))
	forward(t, u, ex)
	if got := len(ex.Response.Header.Peek("X-Large-9")); got != 10_000 {
		t.Errorf("got %d bytes of the last response header, want 10000", got)
	}
	if n := connections.Load(); n != 1 {
		t.Errorf("the requests used %d connections, want one", n)
	}
}

// Small responses can have trailers too.
func TestTrailersOverHTTP2(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "X-Sum")
		_, _ = io.WriteString(w, "hello")
		w.Header()["X-Sum"] = []string{"1", "2"}
	})
	ex := newExchange(t, request("GET", "/"))
	forward(t, newTestProxy(t, pool.Options{}).Forwarder("", configFor(url)), ex)
	if got := ex.Response.Header.PeekAll("X-Sum"); string(ex.Response.Body()) != "hello" || len(got) != 2 {
		t.Errorf("got %q with the trailers %q, want two", ex.Response.Body(), got)
	}
}

// Browsers get the trailers in the body.
func TestGRPCWeb(t *testing.T) {
	t.Parallel()
	url, _ := http2Upstream(t, false, func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Content-Type"); got != "application/grpc+proto" {
			t.Errorf("the upstream got the content type %q", got)
		}
		w.Header().Set("Content-Type", "application/grpc+proto")
		if r.URL.Path == "/unknown" {
			w.Header().Set("Content-Type", "text/plain")
			_, _ = io.WriteString(w, "no such method")
			return
		}
		if r.URL.Path == "/fails" {
			w.Header().Set("Grpc-Status", "5")
			w.Header().Set("Grpc-Message", "unknown")
			return
		}
		w.Header().Set("Trailer", "Grpc-Status")
		_, _ = io.Copy(w, r.Body)
		w.Header().Set("Grpc-Status", "0")
	})
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(url))

	type testCase struct {
		contentType string
		path        string
		sent        string
		want        string
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.contentType, tc.path), func(t *testing.T) {
			t.Helper()
			head := request("POST", tc.path,
				"Content-Type: "+tc.contentType, fmt.Sprint("Content-Length: ", len(tc.sent)))
			ex := newExchange(t, head+tc.sent)
			ex.GRPC = grpc.FormatOf([]byte(tc.contentType))
			forward(t, u, ex)
			var body bytes.Buffer
			if err := ex.Response.BodyWriteTo(&body); err != nil || body.String() != tc.want {
				t.Errorf("%s %s: got %q, %v, want %q", tc.contentType, tc.path, body.String(), err, tc.want)
			}
			if got := string(ex.Response.Header.ContentType()); got != tc.contentType && tc.path != "/unknown" {
				t.Errorf("got the content type %q, want %q", got, tc.contentType)
			}
			if got := ex.Response.Header.ContentLength(); got > 0 && got != len(tc.want) {
				t.Errorf("%s %s: got the content length %d, want %d", tc.contentType, tc.path, got, len(tc.want))
			}
			_ = ex.Response.CloseBodyStream()
		})
	}

	const message = "\x00\x00\x00\x00\x02hi"
	const succeeded = "\x80\x00\x00\x00\x10grpc-status: 0\r\n"
	f(testCase{contentType: "application/grpc-web+proto", path: "/", sent: message, want: message + succeeded})
	f(testCase{contentType: "application/grpc-web+proto", path: "/unknown", sent: message, want: "no such method"})
	f(testCase{
		contentType: "application/grpc-web+proto",
		path:        "/fails",
		sent:        message,
		want:        "\x80\x00\x00\x00\x27grpc-status: 5\r\ngrpc-message: unknown\r\n",
	})
	encode := base64.StdEncoding.EncodeToString
	f(testCase{
		contentType: "application/grpc-web-text+proto",
		path:        "/",
		sent:        encode([]byte(message)),
		want:        encode([]byte(message)) + encode([]byte(succeeded)),
	})
}

func TestGRPCStatus(t *testing.T) {
	t.Parallel()

	type testCase struct {
		contentType string
		grpcStatus  string
		want        int
	}
	f := func(tc testCase) {
		t.Helper()
		t.Run(testutil.CaseName(tc.contentType, tc.grpcStatus), func(t *testing.T) {
			t.Helper()
			var h fasthttp.ResponseHeader
			h.SetContentType(tc.contentType)
			h.Set("Grpc-Status", tc.grpcStatus)
			if got := grpc.HTTPStatus(&h); got != tc.want {
				t.Errorf("%s with %q: got %d, want %d", tc.contentType, tc.grpcStatus, got, tc.want)
			}
		})
	}

	f(testCase{contentType: "application/grpc", grpcStatus: "0", want: 200})
	f(testCase{contentType: "application/grpc+proto", grpcStatus: "8", want: 429})
	f(testCase{contentType: "application/grpc", grpcStatus: "99", want: 500})
	f(testCase{contentType: "application/grpc", grpcStatus: "", want: 0})
	f(testCase{contentType: "application/grpc-web", grpcStatus: "8", want: 429})
	f(testCase{contentType: "text/plain", grpcStatus: "8", want: 0})
}
