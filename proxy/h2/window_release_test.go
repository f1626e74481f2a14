package h2

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"
	"golang.org/x/net/http2"
)

// slowCleanup is a user value that takes a minute to close.
type slowCleanup struct{}

func (slowCleanup) Close() error {
	time.Sleep(time.Minute)
	return nil
}

func TestWindowCountsUntilTheRequestIsCleanedUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := testLimits
		limits.Windows = NewWindows(64 << 20)
		s := &Server{Limits: fixed(limits), Handler: func(stream *Stream, ctx *fasthttp.RequestCtx) {
			_, _ = io.Copy(io.Discard, stream)
			ctx.SetUserValue("cleanup", slowCleanup{})
		}}
		client, server := net.Pipe()
		go func() { _ = s.ServeConn(server, netip.Addr{}) }()

		c := newRawConn(t, client)
		fields := c.fields(":method", "POST", ":scheme", "http", ":authority", "a", ":path", "/")
		c.must(c.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: fields, EndHeaders: true}))
		for range 3 {
			c.must(c.WriteData(1, false, make([]byte, maxFrame)))
			synctest.Wait()
		}
		_ = client.Close()

		time.Sleep(time.Second)
		during := limits.Windows.Used()
		time.Sleep(2 * time.Minute)
		if after := limits.Windows.Used(); during == 0 || after != 0 {
			t.Errorf("the window counts %d bytes during the cleanup and %d after it, want some and none", during, after)
		}
	})
}
