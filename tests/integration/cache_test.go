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

// startCaches runs three nodes with a cache in front of one upstream, and returns the upstream's request counter. The
// upstream responds with the path. Each response may be stored for ten minutes, and has its path as a tag.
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

	config := nodeConfig(noRedis, `
routes:
  - path: "/*"
    upstream: ${UPSTREAM}
    cache: {}
`)
	config.Upstream = upstream.URL
	config.Server = slowClients

	for range 3 {
		node := startNode(t, config)
		config.Join = node.Cluster().Own().Address
		nodes = append(nodes, node)
	}
	harness.WaitForMembers(t, nodes)
	return nodes, upstream, requests
}

// Both a purge and a POST invalidate stored responses on all nodes.
func TestChangesReachAllCaches(t *testing.T) {
	t.Parallel()
	nodes, _, upstreamRequests := startCaches(t)

	// All requests have the same Host, so that all nodes store the response under the same URL.
	const (
		get  = "GET /items/1 HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
		post = "POST /items/1 HTTP/1.1\r\nHost: shop.example\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
	)
	getFromEachNode := func(t *testing.T) {
		t.Helper()
		for _, node := range nodes {
			harness.RequestRaw(t, node.Addr, get)
		}
	}
	purge := func(body string) func(*testing.T) {
		return func(t *testing.T) { expectAdmin(t, nodes[1], "POST /cache/purge", body, 200) }
	}

	tests := []struct {
		name       string
		invalidate func(*testing.T)
	}{
		{"path", purge(`{"path": "/items/*"}`)},
		{"tag", purge(`{"tag": "items/1"}`)},
		{"route", purge(`{"route": "/*"}`)},
		{"everything", purge(`{"all": true}`)},
		{"POST", func(t *testing.T) { harness.RequestRaw(t, nodes[2].Addr, post) }},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			// The first round fills the caches, so the second must not reach the upstream.
			getFromEachNode(t)
			before := upstreamRequests.Load()
			getFromEachNode(t)
			if upstreamRequests.Load() != before {
				t.Error("the response is not stored")
			}

			test.invalidate(t)

			before = upstreamRequests.Load()
			testutil.Eventually(t, "each of the three nodes asks the upstream once more", func() bool {
				getFromEachNode(t)
				return upstreamRequests.Load() == before+3
			})
		})
	}
}

func TestInvalidPurgeIsRejected(t *testing.T) {
	t.Parallel()
	node := startNode(t, nodeConfig(noRedis, `
routes:
  - path: "/*"
    upstream: http://127.0.0.1:1
    cache: {}
`))

	f := func(name, body string) {
		t.Run(name, func(t *testing.T) { expectAdmin(t, node, "POST /cache/purge", body, 400) })
	}

	f("nothing is selected", `{}`)
	f("a path without a slash", `{"path": "items"}`)
	f("two selections", `{"path": "/a", "all": true}`)
	f("an unknown route", `{"route": "/unknown"}`)
	f("an unknown field", `{"paths": "/a"}`)
	f("not JSON", `x`)
}

// A thousand clients request the same URL at the same moment, and then the upstream dies. It is not parallel: beside
// other tests and with the race detector, clients run into timeouts.
func TestCacheCollapsesRequestsAndOutlivesItsUpstream(t *testing.T) {
	nodes, upstream, requests := startCaches(t)
	requestAllAtOnce := func(name string) {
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

	// The three nodes do not share their caches, so each has to ask the upstream once.
	requestAllAtOnce("cold")
	if requests.Load() > 3 {
		t.Errorf("the upstream got %d requests, want one from each node", requests.Load())
	}

	// The stored responses are still fresh, so nobody needs the upstream.
	upstream.Stop()
	requestAllAtOnce("upstream is down")
}

// A purge matches the path in every spelling that the gateway treats as the same.
func TestPurgeMatchesEverySpelling(t *testing.T) {
	t.Parallel()
	nodes, _, requests := startCaches(t)

	for _, path := range []string{"/café/a/b", "/caf%c3%a9/a/b", "/%63af%C3%A9/a/b", "/café/*"} {
		t.Run(testutil.CaseName(path), func(t *testing.T) {
			node := nodes[0].For(t)

			// Two spellings of /café/a/b share one stored response.
			node.Get("/caf%C3%A9/a/b")
			before := requests.Load()
			node.Get("/caf%c3%a9/%61/b")
			if requests.Load() != before {
				t.Errorf("%s: the upstream got a request for a stored response", path)
			}

			expectAdmin(t, node, "POST /cache/purge", `{"path": "`+path+`"}`, 200)

			node.Get("/caf%C3%A9/a/b")
			if requests.Load() != before+1 {
				t.Errorf("%s: the response is still stored", path)
			}
		})
	}
}

// Without Redis, a purge is durable once another member has it, even a member without a cache.
func TestNodeWithoutCacheConfirmsAPurge(t *testing.T) {
	t.Parallel()
	config := nodeConfig(noRedis, `
routes:
  - {path: "/*", upstream: "http://127.0.0.1:1"}
`)
	node := startNode(t, config)
	expectAdmin(t, node, "POST /cache/purge", `{"all": true}`, 200)

	config.Join = node.Cluster().Own().Address
	config.Server = "drain_delay_ms: 0, max_cache_bytes: 0" // turns the cache off
	withoutCache := startNode(t, config)
	harness.WaitForMembers(t, []*harness.Node{node, withoutCache})

	// In a cluster, 200 means that the other member has confirmed it.
	testutil.Eventually(t, "the purge is durable", func() bool {
		return node.AdminRequest("POST", "/cache/purge", `{"all": true}`).Status == 200
	})
}
