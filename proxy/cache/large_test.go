package cache_test

import (
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync/atomic"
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

// A large body is accounted for only while clients receive it, so responses to other slow clients must not retain it.
func TestSlowClientsKeepNoUncountedBodies(t *testing.T) {
	t.Parallel()

	type testCase struct {
		name    string
		after   time.Duration // between storing the response and the request
		request string        // of the slow client
	}
	f := func(test testCase) {
		t.Run(test.name, func(t *testing.T) {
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
				time.Sleep(test.after)
				_, unread, _ := send(t, g, test.request)
				synctest.Wait()
				if _, _, err := g.cache.Purge(cache.Purge{All: true}); err != nil {
					t.Fatal(err)
				}
				runtime.GC()
				if stored.Value() != nil {
					t.Error("the body is still in memory")
				}
				_ = unread.CloseBodyStream()
			})
		})
	}

	f(testCase{name: "a small range", request: "GET\nRange: bytes=0-0"})
	f(testCase{name: "a range behind the end", request: "GET\nRange: bytes=999999-"})
	f(testCase{name: "HEAD", request: "HEAD"})
	f(testCase{name: "a newer response", after: time.Hour, request: "GET"})
}

// largeResponses is an upstream with responses of 200 KiB, which takes a second. Slow clients can hold 20 of them.
func largeResponses(isDown *atomic.Bool) *gateway {
	g := newGateway(16<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		time.Sleep(time.Second)
		if isDown.Load() {
			return errors.New("connection refused")
		}
		resp.Header.Set("Cache-Control", "max-age=600")
		resp.SetBodyString(strings.Repeat("a", 200<<10))
		return nil
	})
	g.policy.StaleIfError = time.Hour
	return g
}

// pinAll uses up the memory for bodies that are being sent, with clients that do not read.
func pinAll(t *testing.T, g *gateway) (last *fasthttp.Response) {
	t.Helper()
	for i := range 40 {
		_, last, _ = send(t, g, fmt.Sprint("GET /held/", i/2))
	}
	return last
}

func TestClientsThatWaitHoldNoMoreThanOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := largeResponses(new(atomic.Bool))
		defer g.cache.Close()
		pinAll(t, g)
		if n := count(connectMany(g, 2)); n[cache.Miss] != 2 {
			t.Errorf("got %v, want the second request to be forwarded", n)
		}
	})
}

// Otherwise, clients that provoke errors and do not read could keep any number of evicted bodies in memory.
func TestStaleBodiesAreBoundedToo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isDown atomic.Bool
		g := largeResponses(&isDown)
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		last := pinAll(t, g)
		isDown.Store(true)
		time.Sleep(15 * time.Minute)
		if outcome, _, err := send(t, g, "GET"); err == nil {
			t.Errorf("got a %s without memory for it, want the error", outcome)
		}
		_ = last.CloseBodyStream()
		if outcome, _, _ := send(t, g, "GET"); outcome != cache.Stale {
			t.Errorf("got a %s, want the stale response", outcome)
		}
		time.Sleep(time.Minute)
	})
}

func TestRevalidatedBodyCountsOnce(t *testing.T) {
	t.Parallel()
	g := newGateway(16<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
		resp.Header.Set("Cache-Control", "no-cache")
		resp.Header.Set("Etag", `"a"`)
		if len(r.Header.Peek("If-None-Match")) > 0 {
			resp.SetStatusCode(fasthttp.StatusNotModified)
		} else {
			resp.SetBodyString(strings.Repeat("a", 200<<10))
		}
		return nil
	})
	defer g.cache.Close()
	for i := range 20 {
		if _, unread, _ := send(t, g, "GET"); !strings.HasSuffix(string(unread.Header.Peek("Cache-Status")), "stored") {
			t.Fatalf("download %d of the same body: got %s", i, unread.Header.Peek("Cache-Status"))
		}
	}
}
