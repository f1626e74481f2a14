package server

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/h2"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestPanicInTheHandlerReturns500(t *testing.T) {
	t.Parallel()
	logs := &testutil.Buffer{}
	s := newServer(t, func(o *Options) {
		o.Log = zerolog.New(logs)
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			ctx.Response.SetBodyString("half a response")
			panic("in the handler")
		}
	})
	var ctx fasthttp.RequestCtx
	s.handle(&ctx, Request{}, nil)
	if r := &ctx.Response; r.StatusCode() != 500 || len(r.Body()) > 0 || !r.ConnectionClose() {
		t.Errorf("got %d %q", r.StatusCode(), r.Body())
	}
	if logs.Line("in the handler", "server_test.go") == "" {
		t.Errorf("the log has neither the cause nor its position: %s", logs)
	}
}

// Each client can use a part of the memory for bodies. The clients behind a TCP load balancer must each get their own.
func TestHTTP2ClientBehindLoadBalancer(t *testing.T) {
	t.Parallel()
	s := newServer(t, func(o *Options) {
		o.AcceptsProxyHeader = func(netip.Addr) bool { return true }
		o.LimitAddr = func(client netip.Addr) netip.Addr { return netip.PrefixFrom(client, 24).Masked().Addr() }
	})

	clients := make(chan netip.Addr, 1)
	respond := s.http2.Handler
	s.http2.Handler = func(stream *h2.Stream, ctx *fasthttp.RequestCtx) {
		clients <- stream.Client
		respond(stream, ctx)
	}
	s.run(t)

	dialAsLoadBalancer := func(context.Context, string, string) (net.Conn, error) {
		conn := dial(t, s.Addr())
		_, err := io.WriteString(conn, "PROXY TCP4 203.0.113.5 192.0.2.1 4711 80\r\n")
		return conn, err
	}
	transport := &http.Transport{Protocols: new(http.Protocols), DialContext: dialAsLoadBalancer}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()

	resp, err := (&http.Client{Transport: transport}).Get("http://" + s.Addr())
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()

	if got := (<-clients).String(); got != "203.0.113.0" {
		t.Errorf("the stream uses the memory of %s, want that of the client and its network", got)
	}
}

// HTTP/1.1 and HTTP/2 miss the same deadline.
func TestDrainTimeoutIsLoggedWithOneCause(t *testing.T) {
	t.Parallel()
	logs := &testutil.Buffer{}
	s := newServer(t, func(o *Options) { o.Log = zerolog.New(logs) })
	arrived := make(chan struct{})
	s.http.Handler = func(*fasthttp.RequestCtx) {
		arrived <- struct{}{}
		<-t.Context().Done()
	}
	go s.Serve()

	const (
		settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		get      = "\x00\x00\x06\x01\x05\x00\x00\x00\x01\x82\x86\x84\x01\x01a"
	)
	for _, request := range []string{"GET / HTTP/1.1\r\nHost: a\r\n\r\n", h2.Preface + settings + get} {
		_, _ = io.WriteString(dial(t, s.Addr()), request)
		<-arrived
	}

	s.StopAccepting(t.Context())
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	s.Shutdown(ctx)

	if line := logs.Line("drain timeout exceeded"); strings.Count(line, "context deadline exceeded") != 1 {
		t.Errorf("the log line is %q, want the cause once", line)
	}
}
