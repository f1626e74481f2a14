package h2

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// nextHeaderValue returns all values of a field in the next header or trailers of any stream, joined.
func (c *rawConn) nextHeaderValue(name string) string {
	c.t.Helper()
	for {
		frame, err := c.ReadFrame()
		c.must(err)
		header, isHeader := frame.(*http2.MetaHeadersFrame)
		if !isHeader {
			continue
		}

		var values []string
		for _, field := range header.Fields {
			if field.Name == name {
				values = append(values, field.Value)
			}
		}
		return strings.Join(values, ", ")
	}
}

// Behind a proxy, all clients share the HPACK table. If the server encoded trailers that it then does not send, its
// table would differ from the proxy's, and one user would get the headers of another.
func TestResetBeforeTrailers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(func(stream *Stream, ctx *fasthttp.RequestCtx) {
			header := &ctx.Response.Header
			if string(ctx.Path()) != "/mallory" {
				header.SetBytesV("X-User", ctx.Path())
				return
			}
			ctx.Response.SetBodyStream(onRead(func() {
				_ = header.SetTrailer("X-Sum")
				header.Set("X-Sum", "1")
				_ = stream.Close() // resets the stream
			}), unknownLength)
		}))
		expectOwnHeader := func(stream uint32, user string) {
			t.Helper()
			conn.get(stream, user)
			if got := conn.nextHeaderValue("x-user"); got != user {
				t.Errorf("%s got X-User: %q", user, got)
			}
		}

		// Both values enter the table.
		expectOwnHeader(1, "/alice")
		expectOwnHeader(3, "/bob")

		// Mallory's stream is reset just before its trailers.
		conn.get(5, "/mallory")
		conn.expect(5, "200", "CANCEL")
		synctest.Wait()

		// This time, the value is sent as its index in the table.
		expectOwnHeader(7, "/bob")
	})
}

// Trailers can repeat a part of the request, as the errors of gRPC do. Many large ones must neither pile up in memory,
// nor end the connection of a proxy.
func TestLargeTrailersWaitForClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const requests = maxStreams - 1 // leaves a stream for the last request
		released := make(chan struct{})
		server := newServer(func(_ *Stream, ctx *fasthttp.RequestCtx) {
			setTrailer := onRead(func() {
				<-released
				_ = ctx.Response.Header.SetTrailer("Grpc-Message")
				ctx.Response.Header.Set("Grpc-Message", strings.Repeat("x", 32<<10))
			})
			ctx.Response.SetBodyStream(io.MultiReader(strings.NewReader("body"), setTrailer), unknownLength)
		})
		conn := dialPipe(t, server)
		for i := range uint32(requests) {
			conn.get(2*i+1, "/")
		}
		synctest.Wait()

		// All responses end at the same moment, while the client reads nothing.
		close(released)
		synctest.Wait()

		expectQueuedAtMost(t, server, 128<<10) // 64 KiB (maxQueued), and room for the block that has crossed that
		conn.expectUsable(2*requests + 1)
	})
}

// A header can wait behind the other responses of its connection, and its caller can be shut out meanwhile.
func TestEarlyTrailersWaitForTheHeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(func(stream *Stream, ctx *fasthttp.RequestCtx) {
			ctx.Response.SetBodyStream(iotest.ErrReader(context.Canceled), unknownLength)
			stream.EndWithTrailers(map[string]string{"grpc-status": "7"})
		}))

		conn.beginPost(1, "/")

		conn.expect(1, "200")
		if got := conn.nextHeaderValue("grpc-status"); got != "7" {
			t.Errorf("got the status %q in the trailers, want 7", got)
		}
	})
}

// The body fails once the stream is aborted. If that caused a reset, a gRPC client could report INTERNAL, and retry.
func TestNoErrorFollowsEarlyTrailers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conn := dialPipe(t, newServer(func(stream *Stream, ctx *fasthttp.RequestCtx) {
			end := onRead(func() { stream.EndWithTrailers(map[string]string{"grpc-status": "7"}) })
			ctx.Response.SetBodyStream(io.MultiReader(end, iotest.ErrReader(context.Canceled)), unknownLength)
		}))

		conn.beginPost(1, "/")

		conn.expect(1, "200")
		if got := conn.nextHeaderValue("grpc-status"); got != "7" {
			t.Errorf("got the status %q in the trailers, want 7", got)
		}
		conn.expect(1, "NO_ERROR") // the client can stop sending
	})
}
