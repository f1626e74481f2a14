package cache_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

func TestPurgeRemovesWhatItSelects(t *testing.T) {
	t.Parallel()
	// Each response has the tag "items", and /items/2 also has the tag "2".
	stored := []string{"/items/1", "/items/1/parts?a=b", "/items/2", "/items", "/itemsx"}
	tests := []struct {
		name     string
		purge    cache.Purge
		wantKept []string
		wantErr  bool
	}{
		{name: "all", purge: cache.Purge{All: true}},
		{
			name:     "path",
			purge:    cache.Purge{Path: "/items/1"},
			wantKept: []string{"/items/1/parts?a=b", "/items/2", "/items", "/itemsx"},
		},
		{
			// A path selects its URLs with any query.
			name:     "path with a query",
			purge:    cache.Purge{Path: "/items/1/parts"},
			wantKept: []string{"/items/1", "/items/2", "/items", "/itemsx"},
		},
		// A prefix also selects /items itself.
		{name: "prefix", purge: cache.Purge{Path: "/items/*"}, wantKept: []string{"/itemsx"}},
		{name: "root prefix", purge: cache.Purge{Path: "/*"}},
		{
			name:     "tag of one item",
			purge:    cache.Purge{Tag: "2"},
			wantKept: []string{"/items/1", "/items/1/parts?a=b", "/items", "/itemsx"},
		},
		{name: "tag of all responses", purge: cache.Purge{Tag: "items"}},

		{name: "empty", purge: cache.Purge{}, wantKept: stored, wantErr: true},
		{name: "partial segment", purge: cache.Purge{Path: "/items*"}, wantKept: stored, wantErr: true},
		{name: "relative path", purge: cache.Purge{Path: "items"}, wantKept: stored, wantErr: true},
		{name: "path and tag", purge: cache.Purge{Path: "/items", Tag: "2"}, wantKept: stored, wantErr: true},
		{name: "tag above 4 KiB", purge: cache.Purge{Tag: strings.Repeat("a", 4097)}, wantKept: stored, wantErr: true},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			proxy := newGateway(1*MiB, respondWithTags)
			defer proxy.cache.Close()
			for _, path := range stored {
				send(t, proxy, "GET "+path)
			}

			removed, _, err := proxy.cache.Purge(test.purge)

			if (err != nil) != test.wantErr {
				t.Errorf("got the error %v, want an error: %t", err, test.wantErr)
			}
			if want := len(stored) - len(test.wantKept); removed != want {
				t.Errorf("the purge reports %d removed URLs, want %d", removed, want)
			}
			var kept []string
			for _, path := range stored {
				if isStored(t, proxy, path) {
					kept = append(kept, path)
				}
			}
			if !slices.Equal(kept, test.wantKept) {
				t.Errorf("%q are kept, want %q", kept, test.wantKept)
			}
		})
	}
}

// A response that arrives after a purge may predate it. Requests made after the purge must not get it.
func TestResponseThatWasRequestedBeforeAPurgeIsNotShared(t *testing.T) {
	t.Parallel()
	f := func(name string, purge func(*testing.T, *gateway)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// The old response takes 2 s and the new one 1 s, so the old one arrives last.
				var requests atomic.Int32
				proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
					if r.Header.IsDelete() {
						return nil
					}
					resp.Header.Set("Cache-Control", "max-age=60")
					resp.Header.Set("Cache-Tag", "a")
					if requests.Add(1) == 1 {
						time.Sleep(2 * time.Second)
						resp.SetBodyString("old")
					} else {
						time.Sleep(time.Second)
						resp.SetBodyString("new")
					}
					return nil
				})
				defer proxy.cache.Close()

				// The milliseconds put the purge strictly between the two requests.
				before := start(t, proxy, "GET /")
				time.Sleep(time.Millisecond)
				purge(t, proxy)
				time.Sleep(time.Millisecond)
				after := send(t, proxy, "GET /")
				before.wait()
				later := send(t, proxy, "GET /")

				if after.took != time.Second {
					t.Errorf("the request after the purge took %s, want 1s without a wait for the old one", after.took)
				}
				got := []string{before.readBody(), after.readBody(), later.readBody()}
				if want := []string{"old", "new", "new"}; !slices.Equal(got, want) {
					t.Errorf("clients before, after and long after the purge got %q, want %q", got, want)
				}
				expectRequests(t, &requests, 2) // the last client got a hit
			})
		})
	}

	f("path", func(_ *testing.T, proxy *gateway) { _, _, _ = proxy.cache.Purge(cache.Purge{Path: "/*"}) })
	f("tag", func(_ *testing.T, proxy *gateway) { _, _, _ = proxy.cache.Purge(cache.Purge{Tag: "a"}) })
	f("the first of more purges than the 256 that a node keeps", func(_ *testing.T, proxy *gateway) {
		// Only the first tag, "a", selects the response.
		for i := range 300 {
			_, _, _ = proxy.cache.Purge(cache.Purge{Tag: "a" + strings.Repeat("x", i)})
		}
	})
	f("DELETE", func(t *testing.T, proxy *gateway) {
		t.Helper()
		send(t, proxy, "DELETE /")
	})
}

func TestRevalidatedResponseKeepsItsTags(t *testing.T) {
	t.Parallel()
	proxy := newStaleIfErrorGateway(respondOK("Cache-Control: no-cache", `ETag: "a"`, "Surrogate-Key: shop item-42"))
	defer proxy.cache.Close()
	send(t, proxy, "GET /")

	// The 304 names only one of the two tags.
	send(t, proxy, "GET /", upstreamSends("304 Not Modified", "Surrogate-Key: shop"))

	if removed, _, _ := proxy.cache.Purge(cache.Purge{Tag: "item-42"}); removed != 1 {
		t.Errorf("the purge of the other tag has removed %d URLs, want 1", removed)
	}
}
