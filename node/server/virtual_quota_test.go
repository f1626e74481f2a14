package server_test

import (
	"net/http"
	"sync"
	"testing"
	"time"
)

func routeWithQuota(keys string) string {
	return `routes: [{path: "/*", upstream: "${UPSTREAM}", ` +
		`rate_limit: {name: quota, key_by: global, quota: 100, per: day}, ` + keys + `}]`
}

func (g *gateway) expectQuotaUsed(want int) {
	g.Helper()
	if got := g.used("quota", ""); got != want {
		g.Errorf("used %d of the quota, want %d", got, want)
	}
}

// The upstream dies while it works on a request, so the next attempt gets no connection.
func TestQuotaIsChargedIfAnEarlierAttemptWasSent(t *testing.T) {
	t.Parallel()
	f := func(keys string, paths ...string) {
		t.Helper()
		var current *bubble
		inBubble(t, func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/crash" {
				_ = current.upstream.Close()
				panic(http.ErrAbortHandler)
			}
		}, func(b *bubble) {
			current = b
			g := b.start(routeWithQuota(keys))
			for _, path := range paths {
				g.get(path)
			}

			g.expectLog(`"status":502`, "connect_failed")
			g.expectQuotaUsed(len(paths))
		})
	}
	f("retry: {attempts: 1}", "/crash")
	f("retry: {attempts: 0}", "/first", "/crash") // a request on a reused connection is sent again without a retry
}

func TestQuotaOfParallelRequestsThatTimeOut(t *testing.T) {
	t.Parallel()
	const requests = 10
	for _, keys := range []string{"cache: {ttl_s: 60}", "connections: {max: 1, wait_ms: 10}"} {
		inBubble(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, func(b *bubble) {
			g := b.start(routeWithQuota("timeout_ms: 1000, " + keys))
			var clients sync.WaitGroup
			for range requests {
				clients.Go(func() { g.get("/a") })
				time.Sleep(time.Millisecond)
			}
			clients.Wait()

			sent := int(b.received.Load())
			if sent == 0 || sent == requests {
				b.Fatalf("%s: %d of %d requests were sent, want some", keys, sent, requests)
			}
			g.expectQuotaUsed(sent)
		})
	}
}

func TestQuotaChargesStaleResponse(t *testing.T) {
	t.Parallel()
	inBubble(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=1, stale-if-error=600")
		w.Header().Set("Connection", "close")
	}, func(b *bubble) {
		g := b.start(routeWithQuota("cache: {ttl_s: 1}"))
		g.get("/a")
		b.must(b.upstream.Close())
		time.Sleep(time.Minute)

		g.get("/a")
		g.expectLog(`"cache":"stale"`)
		g.expectQuotaUsed(2)
	})
}
