package h2

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// servePipe serves a connection without a buffer until the test ends.
func servePipe(t *testing.T, handler func(*Stream, *fasthttp.RequestCtx)) *rawConn {
	t.Helper()
	s := &Server{Limits: fixed(testLimits), Handler: handler}
	client, server := net.Pipe()
	go func() { _ = s.ServeConn(server, netip.Addr{}) }() // tests check what the client sees
	t.Cleanup(func() {
		_ = client.Close()
		time.Sleep(2 * workerIdleTime)
	})
	return newRawConn(t, client)
}

func (c *rawConn) get(id uint32, path string) {
	c.t.Helper()
	c.must(c.request(id, ":method", "GET", ":scheme", "http", ":authority", "a", ":path", path))
}

// nextHeader returns the next header or trailers of any stream.
func (c *rawConn) nextHeader() *http2.MetaHeadersFrame {
	c.t.Helper()
	for {
		f, err := c.ReadFrame()
		c.must(err)
		if header, ok := f.(*http2.MetaHeadersFrame); ok {
			return header
		}
	}
}

// Behind a proxy, all clients share the compression table. One that cancels its request must not change the headers of
// the others.
func TestResetBeforeTrailers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servePipe(t, func(s *Stream, ctx *fasthttp.RequestCtx) {
			h := &ctx.Response.Header
			if string(ctx.Path()) != "/mallory" {
				h.SetBytesV("X-User", ctx.Path())
				return
			}
			ctx.Response.SetBodyStream(onRead(func() {
				_ = h.SetTrailer("X-Sum")
				h.Set("X-Sum", "1")
				_ = s.Close()
			}), -1)
		})
		for i, path := range []string{"/alice", "/bob", "/mallory", "/bob"} {
			c.get(uint32(2*i+1), path)
			fields := c.nextHeader().Fields
			if path == "/mallory" {
				c.result(uint32(2*i + 1)) // the reset
				synctest.Wait()
				continue
			}
			got := ""
			for _, f := range fields {
				if f.Name == "x-user" {
					got += f.Value
				}
			}
			if got != path {
				t.Errorf("%s gets %v", path, fields)
			}
		}
	})
}

// Trailers can repeat a part of the request, as the errors of gRPC do. Many large ones must not end the connection of a
// proxy.
func TestLargeTrailersWaitForClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const requests = maxStreams - 1
		released := make(chan struct{})
		c := servePipe(t, func(_ *Stream, ctx *fasthttp.RequestCtx) {
			ctx.Response.SetBodyStream(io.MultiReader(strings.NewReader("body"), onRead(func() {
				<-released
				_ = ctx.Response.Header.SetTrailer("Grpc-Message")
				ctx.Response.Header.Set("Grpc-Message", strings.Repeat("x", 32<<10))
			})), -1)
		})
		for i := range uint32(requests) {
			c.get(2*i+1, "/")
		}
		synctest.Wait()
		close(released)
		synctest.Wait()
		c.get(2*requests+1, "/") // the server looks at its output after each frame
		if got := c.result(2*requests + 1); got != "200" {
			t.Errorf("the next request: got %s, want 200", got)
		}
	})
}
