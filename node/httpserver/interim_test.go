package httpserver

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

// A client that does not read gets only a part of a 1xx response. Then the connection ends, because the final response
// would be a part of it.
func TestNothingFollowsAnIncompleteInterimResponse(t *testing.T) {
	t.Parallel()
	sent := make(chan struct{})
	s := startServer(t, func(o *Options) {
		o.WriteTimeout = 100 * time.Millisecond
		o.Handler = func(ctx *fasthttp.RequestCtx, _ Request, _ error) {
			defer func() { sent <- struct{}{} }()
			var h fasthttp.ResponseHeader
			h.SetStatusCode(fasthttp.StatusEarlyHints)
			h.Set("Link", strings.Repeat("x", 64<<20)) // more than the buffers of both sides
			ConnOf(ctx).SendInterim(&h)
			ctx.SetStatusCode(fasthttp.StatusBadRequest)
		}
	})
	var received []byte
	// On a busy machine, the write can time out before its first byte.
	testutil.Eventually(t, "the client receives something", func() bool {
		client, err := net.Dial("tcp", s.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		_, _ = io.WriteString(client, "GET / HTTP/1.1\r\n\r\n") // invalid, because it has no Host
		<-sent
		received, _ = io.ReadAll(client) // the connection may be reset
		return len(received) > 0
	})
	if !bytes.HasPrefix(received, []byte("HTTP/1.1 103 Early Hints\r\n")) || bytes.Contains(received, []byte("400")) {
		t.Errorf("got %d bytes: %.100q", len(received), received)
	}
}
