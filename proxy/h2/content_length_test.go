package h2

import (
	"fmt"
	"io"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// newForwardingServer returns a server whose handler reads a body as a proxy does: up to its Content-Length, and not
// until EOF. complete receives a value for each request of which it has got all declared bytes.
func newForwardingServer() (server *Server, complete chan struct{}) {
	complete = make(chan struct{}, 1)
	return newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
		if ctx.Request.IsBodyStream() {
			length := int64(ctx.Request.Header.ContentLength())
			if _, err := io.CopyN(io.Discard, ctx.RequestBodyStream(), length); err != nil {
				return
			}
		}
		complete <- struct{}{}
	}), complete
}

// An upstream acts on a request as soon as it has the declared bytes, so it must not get them before END_STREAM.
func TestRequestIsOnlyCompleteWithEndStream(t *testing.T) {
	t.Parallel()
	endings := []struct {
		name         string
		send         func(*rawConn) error
		wantEvent    string // empty if the server sends nothing
		wantComplete bool
	}{
		{
			name:         "an empty frame with END_STREAM",
			send:         func(c *rawConn) error { return c.WriteData(1, isLastPart, nil) },
			wantEvent:    "200",
			wantComplete: true,
		},
		{
			name:         "trailers",
			send:         func(c *rawConn) error { return c.writeLastHeader(1, []string{"x-sum", "1"}) },
			wantEvent:    "200",
			wantComplete: true,
		},
		{
			name:      "more data",
			send:      func(c *rawConn) error { return c.WriteData(1, moreFollows, []byte("x")) },
			wantEvent: "PROTOCOL_ERROR",
		},
		{
			name:      "more data with END_STREAM",
			send:      func(c *rawConn) error { return c.WriteData(1, isLastPart, []byte("x")) },
			wantEvent: "PROTOCOL_ERROR",
		},
		{
			name: "a reset",
			send: func(c *rawConn) error { return c.WriteRSTStream(1, http2.ErrCodeCancel) },
		},
		{name: "a disconnect", send: func(c *rawConn) error { return c.Close() }},
	}

	for _, length := range []int{0, 1, 100, 3 * maxFrame} {
		for _, ending := range endings {
			t.Run(fmt.Sprintf("%d bytes and %s", length, ending.name), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					server, complete := newForwardingServer()
					conn := dialPipe(t, server)

					conn.beginPost(1, "/", "content-length", strconv.Itoa(length))
					for left := length; left > 0; left -= maxFrame {
						conn.must(conn.WriteData(1, moreFollows, make([]byte, min(left, maxFrame))))
					}
					conn.must(conn.WriteData(1, moreFollows, nil)) // an empty frame changes nothing
					synctest.Wait()

					conn.must(ending.send(conn))
					if ending.wantEvent != "" {
						conn.expect(1, ending.wantEvent)
					}
					synctest.Wait()

					if got := len(complete) > 0; got != ending.wantComplete {
						t.Errorf("the handler got a complete request: %t, want %t", got, ending.wantComplete)
					}
				})
			})
		}
	}
}

func TestEmptyBodyMustEndWithinTheReadTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(respondOK))
		began := time.Now()

		conn.beginPost(1, "/", "content-length", "0")

		conn.expect(1, "CANCEL")
		if took := time.Since(began); took != testLimits.ReadTimeout {
			t.Errorf("the stream is reset after %v, want %v", took, testLimits.ReadTimeout)
		}
	})
}

// Otherwise the client would wait for the 100, and the server for END_STREAM.
func TestEmptyBodyGetsItsContinue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(respondOK))

		conn.beginPost(1, "/", "expect", "100-continue", "content-length", "0")
		conn.expect(1, "100")

		conn.must(conn.WriteData(1, isLastPart, nil))
		conn.expect(1, "200")
	})
}
