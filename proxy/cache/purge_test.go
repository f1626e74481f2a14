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
		name  string
		purge cache.Purge
		kept  string
		err   bool
	}{
		{name: "all", purge: cache.Purge{All: true}, kept: ""},
		{name: "path", purge: cache.Purge{Path: "/items/1"}, kept: "/items/1/parts?a=b /items/2 /items /itemsx"},
		{
			name:  "path with a query",
			purge: cache.Purge{Path: "/items/1/parts"},
			kept:  "/items/1 /items/2 /items /itemsx",
		},
		{name: "prefix", purge: cache.Purge{Path: "/items/*"}, kept: "/itemsx"},
		{name: "root prefix", purge: cache.Purge{Path: "/*"}, kept: ""},
		{name: "tag", purge: cache.Purge{Tag: "2"}, kept: "/items/1 /items/1/parts?a=b /items /itemsx"},
		{name: "shared tag", purge: cache.Purge{Tag: "items"}, kept: ""},
		{name: "empty", purge: cache.Purge{}, kept: strings.Join(paths, " "), err: true},
		{name: "partial segment", purge: cache.Purge{Path: "/items*"}, kept: strings.Join(paths, " "), err: true},
		{name: "relative path", purge: cache.Purge{Path: "items"}, kept: strings.Join(paths, " "), err: true},
		{name: "path and tag", purge: cache.Purge{Path: "/items", Tag: "2"}, kept: strings.Join(paths, " "), err: true},
		{
			name:  "long tag",
			purge: cache.Purge{Tag: strings.Repeat("a", 4097)},
			kept:  strings.Join(paths, " "),
			err:   true,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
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
		})
	}
}

// A response that arrives after a purge may predate it. Requests made after the purge must not get it.
func TestPurgeDuringARequest(t *testing.T) {
	t.Parallel()
	for name, purge := range map[string]func(*gateway){
		"path": func(g *gateway) { _, _, _ = g.cache.Purge(cache.Purge{Path: "/*"}) },
		"tag":  func(g *gateway) { _, _, _ = g.cache.Purge(cache.Purge{Tag: "a"}) },
		"more purges than the node keeps": func(g *gateway) {
			for i := range 300 {
				_, _, _ = g.cache.Purge(cache.Purge{Tag: "a" + strings.Repeat("x", i)})
			}
		},
		"DELETE": func(g *gateway) {
			var r fasthttp.Request
			r.Header.SetMethod("DELETE")
			r.SetRequestURI("http://shop.example/")
			_, _ = g.respond(context.Background(), &r, &fasthttp.Response{})
		},
	} {
		t.Run(name, func(t *testing.T) {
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
				<-after.done
				if after.took != time.Second {
					t.Errorf("a request after the purge waited %s for the old response", after.took)
				}
				last := connect(g)
				<-last.done
				got := string(before.response.Body()) + string(after.response.Body()) + string(last.response.Body())
				if got != "122" {
					t.Errorf("clients before, after and long after the purge got the versions %s, want 122", got)
				}
			})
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
