package proxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Parsed, 60,000 short lines would take megabytes. So the gateway must give up before the end of such a header.
func TestHeaderWithTooManyLinesIsNotReadToItsEnd(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always("HTTP/1.1 200 OK\r\n"+strings.Repeat("a:\r\n", 10_000)))
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))

	_, err := u.Forward(t.Context(), newExchange(t, get("/")))

	if !errors.Is(err, header.ErrTooManyFields) {
		t.Errorf("got %v, want %v", err, header.ErrTooManyFields)
	}
}

// Trailers need not be announced, and copying them takes quadratic time.
func TestTrailersAreLimited(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		bodyBytes int
		trailers  int

		wantErr error
	}{
		{name: "a few after a buffered body", bodyBytes: 1, trailers: 10},
		{name: "a few after a streamed body", bodyBytes: 100_000, trailers: 10},
		{name: "many after a buffered body", bodyBytes: 1, trailers: 300, wantErr: header.ErrResponseTooLarge},
		{name: "many after a streamed body", bodyBytes: 100_000, trailers: 300, wantErr: header.ErrResponseTooLarge},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			response := "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
			response += fmt.Sprintf("%x\r\n%s\r\n0\r\n", test.bodyBytes, strings.Repeat("x", test.bodyBytes))
			for i := range test.trailers {
				response += fmt.Sprintf("T%d: 1\r\n", i)
			}
			up := startTestServer(t, always(response+"\r\n"))
			u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
			ex := newExchange(t, get("/"))

			_, err := u.Forward(t.Context(), ex)
			if err == nil {
				err = ex.Response.BodyWriteTo(io.Discard)
			}

			if !errors.Is(err, test.wantErr) {
				t.Errorf("got %v, want %v", err, test.wantErr)
			}
		})
	}
}

// interimLinks collects the Link headers of 1xx responses.
type interimLinks []string

func (l *interimLinks) SendInterim(h *fasthttp.ResponseHeader) {
	*l = append(*l, string(h.Peek("Link")))
}

// An upstream can send 1,000 such responses to one request, and cleaning each would take quadratic time.
func TestInterimResponseWithALongListIsDropped(t *testing.T) {
	t.Parallel()
	up := startTestServer(t, always(
		"HTTP/1.1 103 X\r\nLink: hostile\r\nConnection: "+strings.Repeat("a,", 5000)+"a\r\n\r\n"+
			"HTTP/1.1 103 X\r\nLink: honest\r\n\r\n"+
			"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"))
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(up.url))
	var links interimLinks
	ex := newExchange(t, get("/"))
	ex.Interim = &links

	forward(t, u, ex)

	if len(links) != 1 || links[0] != "honest" {
		t.Errorf("got the links %q, want only the honest one", links)
	}
}

// Each request opens another connection to such a server, and no limit counts it once the request has failed.
func TestHTTP2ConnectionThatAcceptsNoRequestsIsClosed(t *testing.T) {
	t.Parallel()
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor("h2c://"+listener.Addr().String()))
	ex := newExchange(t, get("/"))
	failure := make(chan error, 1)
	go func() {
		_, err := u.Forward(t.Context(), ex)
		failure <- err
	}()

	conn := testutil.Must(listener.Accept())
	defer conn.Close()
	_ = http2.NewFramer(conn, conn).WriteSettings(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 0})

	if err := <-failure; !errors.Is(err, ErrUpstream) {
		t.Errorf("got %v, want an upstream error", err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second)) // an unused connection would stay for 30 s
	if _, err := io.Copy(io.Discard, conn); isTimeout(err) {
		t.Error("the connection is still open")
	}
}
