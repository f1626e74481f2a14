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
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Parsed, many short lines would take megabytes. This header never ends, so the gateway must give up while it reads.
// Its 10,000 lines exceed header.MaxResponseFields, which is 1,000, but their 40 kB are within the limit of 256 KiB.
func TestHeaderWithTooManyLinesIsNotReadToItsEnd(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always("HTTP/1.1 200 OK\r\n"+strings.Repeat("a:\r\n", 10_000)))
	route := newTestRoute(t, upstream.url)

	_, err := tryGet(t, route, "/")

	if !errors.Is(err, header.ErrTooManyFields) {
		t.Errorf("got %v, want %v", err, header.ErrTooManyFields)
	}
}

// Trailers need not be announced, and copying them takes quadratic time. So a response may have at most 256
// (maxListedNames). A chunked body is streamed unless it arrives whole in the read buffer of 16 KiB.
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
			upstream := startUpstream(t, always(response+"\r\n"))
			route := newTestRoute(t, upstream.url)
			exchange := newExchange(t, get("/"))

			_, err := route.Forward(t.Context(), exchange)
			if err == nil {
				err = exchange.Response.BodyWriteTo(io.Discard)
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

// The first 103 lists 5,001 names in Connection, and maxListedNames is 256. An upstream can send 1,000 such responses
// to one request, and cleaning each would take quadratic time.
func TestInterimResponseWithALongListIsDropped(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(
		"HTTP/1.1 103 X\r\nLink: hostile\r\nConnection: "+strings.Repeat("a,", 5000)+"a\r\n\r\n"+
			"HTTP/1.1 103 X\r\nLink: honest\r\n\r\n"+
			"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"))
	route := newTestRoute(t, upstream.url)
	var links interimLinks
	exchange := newExchange(t, get("/"))
	exchange.Interim = &links

	forward(t, route, exchange)

	if len(links) != 1 || links[0] != "honest" {
		t.Errorf("got the links %q, want only the honest one", links)
	}
}

// Each request opens another connection to such a server, and no limit counts it once the request has failed.
func TestHTTP2ConnectionThatAcceptsNoRequestsIsClosed(t *testing.T) {
	t.Parallel()
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	route := newTestRoute(t, "h2c://"+listener.Addr().String())
	done := forwardInBackground(t.Context(), route, newExchange(t, get("/")))

	// The server announces that it allows no streams at all.
	conn := testutil.Must(listener.Accept())
	defer conn.Close()
	_ = http2.NewFramer(conn, conn).WriteSettings(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 0})

	if err := <-done; !errors.Is(err, ErrUpstream) {
		t.Errorf("got %v, want an upstream error", err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second)) // the idle timeout would close it only after 30 s
	if _, err := io.Copy(io.Discard, conn); isTimeout(err) {
		t.Error("the connection is still open")
	}
}
