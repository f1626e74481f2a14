package cache_test

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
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

// largePages is an upstream with pages of 200 KiB, which takes a second. A client can hold five of them.
func largePages(isDown *atomic.Bool) *gateway {
	g := newGateway(16<<20, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
		if time.Sleep(time.Second); isDown.Load() {
			return errors.New("connection refused")
		}
		resp.Header.Set("Cache-Control", "max-age=600")
		resp.SetBodyString(strings.Repeat("a", 200<<10))
		return nil
	})
	g.policy.StaleIfError = time.Hour
	return g
}

// holdFivePages uses up the share of a client, which does not read its responses.
func holdFivePages(t *testing.T, g *gateway) {
	t.Helper()
	for i := range 10 {
		_, _, _ = send(t, g, fmt.Sprint("GET /held/", i/2))
	}
}

func TestClientsThatWaitHoldNoMoreThanOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := largePages(new(atomic.Bool))
		defer g.cache.Close()
		holdFivePages(t, g)
		if n := count(connectMany(g, 2)); n[cache.Miss] != 2 {
			t.Errorf("got %v, want the second request to be forwarded", n)
		}
	})
}

// Otherwise, a client could join the downloads of others, and keep their memory in use after they have left.
func TestJoiningADownloadCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := largePages(new(atomic.Bool))
		defer g.cache.Close()
		joined := 0
		for i := range byte(10) {
			request := fmt.Sprint("GET /", i)
			g.client = netip.AddrFrom4([4]byte{192, 0, 2, i})
			_, _, _ = send(t, g, request)
			_, visitor, _ := send(t, g, request)
			g.client = netip.MustParseAddr("198.51.100.1")
			if outcome, _, _ := send(t, g, request); outcome == cache.Hit {
				joined++
			}
			_ = visitor.CloseBodyStream()
		}
		if joined != 5 {
			t.Errorf("one client holds %d bodies, want 5", joined)
		}
	})
}

// A client that has used up its share still gets stale responses. But it cannot keep them in memory.
func TestStaleBodiesBeyondTheShare(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isDown atomic.Bool
		g := largePages(&isDown)
		defer g.cache.Close()
		_, _, _ = send(t, g, "GET")
		holdFivePages(t, g)
		isDown.Store(true)
		time.Sleep(15 * time.Minute)
		outcome, whole, _ := send(t, g, "GET")
		_, unread, _ := send(t, g, "GET")
		if runtime.GC(); outcome != cache.Stale || len(whole.Body()) != 200<<10 {
			t.Errorf("got a %s with %d bytes, want the whole stale response", outcome, len(whole.Body()))
		}
		if _, err := g.cache.Purge(cache.Purge{All: true}); err != nil {
			t.Fatal(err)
		}
		if runtime.GC(); unread.BodyWriteTo(io.Discard) == nil {
			t.Error("the body is still in memory")
		}
	})
}

func TestConfirmedBodyCountsOnce(t *testing.T) {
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

func TestOneClientCannotFillTheNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var isDown atomic.Bool
		g := largePages(&isDown)
		defer g.cache.Close()
		f := func(name string, address byte, outcome cache.Outcome, want int) []*client {
			t.Helper()
			var clients []*client
			for range 1100 {
				clients = append(clients, connectFrom(g, address, 1)...)
				time.Sleep(time.Microsecond)
			}
			if n := count(clients); n[outcome] != want {
				t.Errorf("%s: got %v, want %d times %s", name, n, want, outcome)
			}
			return clients
		}
		unread := f("requests that wait", 1, cache.Collapsed, 1024)
		f("the same client again", 1, cache.Hit, 0)
		f("another client", 2, cache.Hit, 1024)
		isDown.Store(true)
		time.Sleep(time.Hour)
		f("the upstream is down", 1, cache.Stale, 0)
		for _, c := range unread {
			_ = c.response.CloseBodyStream()
		}
		f("the client has read its responses", 1, cache.Stale, 1025) // one has not waited
	})
}
