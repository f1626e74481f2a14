package integration

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startCaches runs three nodes with a cache in front of one upstream, and returns the upstream's request counter.
func startCaches(t *testing.T) (nodes []*harness.Node, upstream *harness.Upstream, requests *atomic.Int64) {
	t.Helper()
	upstream = harness.StartUpstream(t)
	requests = &atomic.Int64{}
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		w.Header().Set("Cache-Control", "max-age=600")
		w.Header().Set("Surrogate-Key", "all "+strings.TrimPrefix(r.URL.Path, "/"))
		fmt.Fprint(w, r.URL.Path)
	})

	c := harness.Config{
		Bind:   "127.0.0.1:0",
		Token:  "a-token-for-the-admin-port",
		Routes: []string{fmt.Sprintf(`path: "/*", upstream: %q, cache: {}`, upstream.URL)},
	}
	c.Server = slowClients

	for range 3 {
		n := startNode(t, c, c.YAML())
		c.Join = n.Cluster().Own().Address
		nodes = append(nodes, n)
	}
	harness.WaitForMembers(t, nodes)
	return nodes, upstream, requests
}

// Both a purge and a POST invalidate stored responses on all nodes.
func TestChangesReachAllCaches(t *testing.T) {
	t.Parallel()
	nodes, _, requests := startCaches(t)

	send := func(t *testing.T, n *harness.Node, method string) {
		t.Helper()
		harness.RequestRaw(t, n.Addr,
			method+" /items/1 HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
	}

	load := func(t *testing.T) {
		t.Helper()
		for _, n := range nodes {
			send(t, n, "GET")
		}
	}

	f := func(name string, remove func(*testing.T)) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			load(t)
			before := requests.Load()
			load(t)
			if requests.Load() != before {
				t.Error("the response is not stored")
			}

			remove(t)
			before = requests.Load()
			testutil.Eventually(t, "all nodes ask the upstream again", func() bool {
				load(t)
				return requests.Load() == before+3
			})
		})
	}

	purge := func(body string) func(*testing.T) {
		return func(t *testing.T) {
			t.Helper()
			if resp := nodes[1].For(t).AdminRequest("POST", "/cache/purge", body); resp.Status != 200 {
				t.Errorf("%s: got status %d and %s", body, resp.Status, resp.Body)
			}
		}
	}

	f("path", purge(`{"path": "/items/*"}`))
	f("tag", purge(`{"tag": "items/1"}`))
	f("route", purge(`{"route": "/*"}`))
	f("everything", purge(`{"all": true}`))
	f("POST", func(t *testing.T) { send(t, nodes[2], "POST") })

	for _, body := range []string{
		`{}`,
		`{"path": "items"}`,
		`{"path": "/a", "all": true}`,
		`{"route": "/unknown"}`,
		`{"paths": "/a"}`,
		`x`,
	} {
		t.Run(testutil.CaseName("invalid", body), func(t *testing.T) {
			if resp := nodes[0].For(t).AdminRequest("POST", "/cache/purge", body); resp.Status != 400 {
				t.Errorf("%s: got status %d and %s, want 400", body, resp.Status, resp.Body)
			}
		})
	}
}

// A thousand clients request the same URL at the same moment, and then the upstream dies. It is not parallel: beside
// other tests and with the race detector, clients run into timeouts.
func TestCacheUnderLoad(t *testing.T) {
	nodes, upstream, requests := startCaches(t)
	loadAll := func(name string) {
		var all sync.WaitGroup
		for i := range 1000 {
			all.Go(func() {
				if got := nodes[i%3].Get("/news"); got.Status != 200 || got.Body != "/news" {
					t.Errorf("%s: got %d %s", name, got.Status, got.Body)
				}
			})
		}
		all.Wait()
	}

	loadAll("cold")
	if requests.Load() > 3 {
		t.Errorf("the upstream got %d requests, want one from each node", requests.Load())
	}

	upstream.Stop()
	loadAll("upstream is down")
}

// A purge matches the path in every spelling that the gateway treats as the same.
func TestPurgeMatchesEverySpelling(t *testing.T) {
	t.Parallel()
	nodes, _, requests := startCaches(t)
	for _, path := range []string{"/café/a/b", "/caf%c3%a9/a/b", "/%63af%C3%A9/a/b", "/café/*"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			n := nodes[0].For(t)
			n.Get("/caf%C3%A9/a/b")
			before := requests.Load()
			n.Get("/caf%c3%a9/%61/b")
			if requests.Load() != before {
				t.Errorf("%s: the upstream got a request for a stored response", path)
			}

			if resp := n.AdminRequest("POST", "/cache/purge", `{"path": "`+path+`"}`); resp.Status != 200 {
				t.Errorf("%s: got status %d and %s", path, resp.Status, resp.Body)
			}

			n.Get("/caf%C3%A9/a/b")
			if requests.Load() != before+1 {
				t.Errorf("%s: the response is still stored", path)
			}
		})
	}
}

// Without Redis, a purge is durable once another member has it, even a member without a cache.
func TestNodeWithoutCacheConfirmsAPurge(t *testing.T) {
	t.Parallel()
	c := harness.Config{
		Bind:   "127.0.0.1:0",
		Token:  "a-token-for-the-admin-port",
		Routes: []string{`path: "/*", upstream: "http://127.0.0.1:1"`},
	}
	n := startNode(t, c, c.YAML())

	if resp := n.AdminRequest("POST", "/cache/purge", `{"all": true}`); resp.Status != 202 {
		t.Errorf("alone: got %d %s, want 202", resp.Status, resp.Body)
	}

	c.Join = n.Cluster().Own().Address
	c.Server = "drain_delay_ms: 0, max_cache_bytes: 0"
	withoutCache := startNode(t, c, c.YAML())
	harness.WaitForMembers(t, []*harness.Node{n, withoutCache})

	testutil.Eventually(t, "the purge is durable", func() bool {
		return n.AdminRequest("POST", "/cache/purge", `{"all": true}`).Status == 200
	})
}
