package cache_test

import (
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// firstByte finds the memory of a stored body.
type firstByte struct{ weak.Pointer[byte] }

func (f *firstByte) Write(b []byte) (int, error) {
	f.Pointer = weak.Make(&b[0])
	return 0, io.ErrShortWrite
}

// A large body only counts for those who receive it. So the responses to other slow clients must not keep it in memory.
func TestSlowClientsKeepNoUncountedBodies(t *testing.T) {
	t.Parallel()
	f := func(name string, after time.Duration, request string) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGateway(8<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", "max-age=60")
					resp.SetBodyStream(strings.NewReader(strings.Repeat("a", 200<<10)), 200<<10)
					return nil
				})
				defer g.cache.Close()
				var stored firstByte
				for range 2 { // the second one is a hit
					_, resp, _ := send(t, g, "GET")
					synctest.Wait()
					_, _ = resp.BodyStream().(io.WriterTo).WriteTo(&stored)
					_ = resp.CloseBodyStream()
				}
				time.Sleep(after)
				_, unread, _ := send(t, g, request)
				synctest.Wait()
				if _, err := g.cache.Purge(cache.Purge{All: true}); err != nil {
					t.Fatal(err)
				}
				if runtime.GC(); stored.Value() != nil {
					t.Error("the body is still in memory")
				}
				_ = unread.CloseBodyStream()
			})
		})
	}
	f("a small range", 0, "GET\nRange: bytes=0-0")
	f("a range behind the end", 0, "GET\nRange: bytes=999999-")
	f("HEAD", 0, "HEAD")
	f("a newer response", time.Hour, "GET")
}
