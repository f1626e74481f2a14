package cache_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// tagged is an upstream whose responses have the tags "items" and the name of the item.
func tagged(r *fasthttp.Request, resp *fasthttp.Response) error {
	resp.Header.Set("Cache-Control", "max-age=86400")
	resp.Header.Set("Surrogate-Key", "items "+strings.TrimPrefix(string(r.URI().Path()), "/items/"))
	return nil
}

func isStored(t *testing.T, g *gateway, path string) bool {
	t.Helper()
	outcome, _, _ := send(t, g, "GET "+path+"\nCache-Control: only-if-cached")
	return outcome == cache.Hit
}

func TestPurge(t *testing.T) {
	t.Parallel()
	paths := []string{"/items/1", "/items/1/parts?a=b", "/items/2", "/items", "/itemsx"}
	for _, test := range []struct {
		purge cache.Purge
		kept  string
		err   bool
	}{
		{purge: cache.Purge{All: true}, kept: ""},
		{purge: cache.Purge{Path: "/items/1"}, kept: "/items/1/parts?a=b /items/2 /items /itemsx"},
		{purge: cache.Purge{Path: "/items/1/parts"}, kept: "/items/1 /items/2 /items /itemsx"},
		{purge: cache.Purge{Path: "/items/*"}, kept: "/itemsx"},
		{purge: cache.Purge{Path: "/*"}, kept: ""},
		{purge: cache.Purge{Tag: "2"}, kept: "/items/1 /items/1/parts?a=b /items /itemsx"},
		{purge: cache.Purge{Tag: "items"}, kept: ""},
		{purge: cache.Purge{}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "/items*"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "items"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Path: "/items", Tag: "2"}, kept: strings.Join(paths, " "), err: true},
		{purge: cache.Purge{Tag: strings.Repeat("a", 4097)}, kept: strings.Join(paths, " "), err: true},
	} {
		g := newGateway(1<<20, tagged)
		for _, path := range paths {
			_, _, _ = send(t, g, "GET "+path)
		}
		removed, _, err := g.cache.Purge(test.purge)
		var kept []string
		for _, path := range paths {
			if isStored(t, g, path) {
				kept = append(kept, path)
			}
		}
		if strings.Join(kept, " ") != test.kept || removed != len(paths)-len(kept) || (err != nil) != test.err {
			t.Errorf("%+v: removed %d, kept %q, error %v; want %q", test.purge, removed, kept, err, test.kept)
		}
		g.cache.Close()
	}
}

// The response may be older than the purge, although it arrives later. Who asks after the purge does not get it either.
func TestPurgeDuringARequest(t *testing.T) {
	t.Parallel()
	for _, purge := range []func(*gateway){
		func(g *gateway) { _, _, _ = g.cache.Purge(cache.Purge{Path: "/*"}) },
		func(g *gateway) { _, _, _ = g.cache.Purge(cache.Purge{Tag: "a"}) },
		func(g *gateway) { // more purges than the node remembers
			for i := range 300 {
				_, _, _ = g.cache.Purge(cache.Purge{Tag: "a" + strings.Repeat("x", i)})
			}
		},
		func(g *gateway) {
			var r fasthttp.Request
			r.Header.SetMethod("DELETE")
			r.SetRequestURI("http://shop.example/")
			_, _ = g.respond(context.Background(), &r, &fasthttp.Response{})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var version atomic.Int32
			g := newGateway(1<<20, func(r *fasthttp.Request, resp *fasthttp.Response) error {
				if r.Header.IsDelete() {
					return nil
				}
				n := version.Add(1)
				resp.SetBodyString(fmt.Sprint(n))
				time.Sleep(max(1, 3-time.Duration(n)) * time.Second) // the old response arrives last
				resp.Header.Set("Cache-Control", "max-age=60")
				resp.Header.Set("Cache-Tag", "a")
				return nil
			})
			defer g.cache.Close()
			before := connect(g)
			time.Sleep(time.Millisecond)
			purge(g)
			time.Sleep(time.Millisecond)
			after := connect(g)
			<-before.done
			if <-after.done; after.took != time.Second {
				t.Errorf("who asks after the purge has waited %s for the old response", after.took)
			}
			last := connect(g)
			<-last.done
			if got := string(before.response.Body()) + string(after.response.Body()) + string(last.response.Body()); got != "122" {
				t.Errorf("clients before, after and long after the purge got the versions %s, want 122", got)
			}
		})
	}
}

func TestRevalidatedResponseKeepsItsTags(t *testing.T) {
	t.Parallel()
	g := obedient(`no-cache|Etag: "a"|Surrogate-Key: shop item-42`)
	defer g.cache.Close()
	_, _, _ = send(t, g, "GET")
	_, _, _ = send(t, g, "GET\nRespond: 304 Not Modified|Surrogate-Key: shop")
	if removed, _, _ := g.cache.Purge(cache.Purge{Tag: "item-42"}); removed != 1 {
		t.Errorf("the purge has removed %d URLs, want 1", removed)
	}
}
