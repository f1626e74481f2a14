package virtual

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The upstream of the guide, which can serve 200 requests a second, and its clients.
const (
	upstreamWorkers = 8
	upstreamWork    = 40 * time.Millisecond
	clientPatience  = time.Second

	floodRate   = 3 * upstreamWorkers * int(time.Second/upstreamWork)
	floodLength = 3 * time.Second
)

// Three nodes with the configuration in the guide get three times the 200 requests a second that their upstream can
// serve. The upstream must stay busy with useful work, and only the heavy callers may lose requests. The guide allows
// one caller 12 of the 16 requests for /api, so light callers are safe only if there is one heavy caller.
func TestOverloadGuide(t *testing.T) {
	guide := testutil.Must(os.ReadFile("../../../docs/guides/queueing.md"))
	recipe := string(regexp.MustCompile("(?s)(routes:.*?)```").FindSubmatch(guide)[1])

	expectProtection := func(t *testing.T, got floodResult) {
		t.Helper()
		// These are the guide's limits on concurrency.
		if got.peakAPI > 16 || got.peakCheckout > 8 {
			t.Errorf("got %+v, want the upstream to have at most 16 requests for /api and 8 for /checkout", got)
		}
		// Goodput counts the timely 200s of the last second. The upstream can serve 200, and 5 are slack.
		if got.goodput < 195 || got.lostCheckout > 0 {
			t.Errorf("got %+v, want a goodput of at least 195 of 200, and no lost checkout", got)
		}
	}

	t.Run("one heavy caller", func(t *testing.T) {
		got := floodCluster(t, recipe, 1)
		expectProtection(t, got)
		if got.lostLight > 0 {
			t.Errorf("light callers lost %d requests, want none", got.lostLight)
		}
	})

	t.Run("many heavy callers", func(t *testing.T) {
		expectProtection(t, floodCluster(t, recipe, 250)) // so many that none reaches its own limit
	})

	t.Run("no limits", func(t *testing.T) {
		// The control: in the last second, the upstream's backlog is longer than the second that clients wait.
		got := floodCluster(t, `routes: [{path: "/*", upstream: "${UPSTREAM}"}]`, 1)
		if got.goodput > 0 || got.lostLight == 0 || got.lostCheckout == 0 {
			t.Errorf("got %+v, want the flood to hurt everybody", got)
		}
	})
}

type floodResult struct {
	goodput                 int64 // successful responses in the last second whose clients were still waiting
	lostLight, lostCheckout int64 // requests that were rejected, or answered too late
	peakAPI, peakCheckout   int   // the most requests that the upstream had at once
}

// floodCluster sends floodRate requests a second to three nodes that share a Redis. Of every 20 requests, one is a
// checkout, two are from light callers, and the others are from heavyCallers addresses. The flood lasts 3 s.
func floodCluster(t *testing.T, routes string, heavyCallers int) floodResult {
	t.Helper()
	upstream := &workerPool{running: map[string]int{}, peak: map[string]int{}}
	var goodput, lostHeavy, lostLight, lostCheckout atomic.Int64

	inBubble(t, upstream.ServeHTTP, func(b *bubble) {
		b.startRedis()
		b.members = 3
		var nodes []*http.Client
		for range b.members {
			node := b.start(routes + `
server: {trusted_proxies: [127.0.0.1]}
log: {access: "off"}
`)
			nodes = append(nodes, node.client(overHTTP2))
		}

		start := time.Now()
		send := func(node *http.Client, path, address string, lost *atomic.Int64) {
			if !isServedInTime(b, node, path, address) {
				lost.Add(1)
				return
			}

			elapsed := time.Since(start)
			if elapsed >= floodLength-time.Second && elapsed < floodLength {
				goodput.Add(1)
			}
		}

		var requests sync.WaitGroup
		for i := 0; time.Since(start) < floodLength; i++ {
			node := nodes[i%len(nodes)]
			light := fmt.Sprint("10.0.0.", i%9)
			heavy := fmt.Sprint("10.0.1.", i%heavyCallers)

			switch i % 20 {
			case 0:
				requests.Go(func() { send(node, "/checkout", light, &lostCheckout) })
			case 5, 15:
				requests.Go(func() { send(node, "/api/items", light, &lostLight) })
			default:
				requests.Go(func() { send(node, "/api/items", heavy, &lostHeavy) })
			}
			time.Sleep(time.Second / time.Duration(floodRate))
		}
		requests.Wait()
	})

	result := floodResult{
		goodput:      goodput.Load(),
		lostLight:    lostLight.Load(),
		lostCheckout: lostCheckout.Load(),
		peakAPI:      upstream.peak["/api/items"],
		peakCheckout: upstream.peak["/checkout"],
	}
	t.Logf("%+v", result)
	return result
}

// isServedInTime sends a request from an address, and reports whether it gets a 200 within clientPatience.
func isServedInTime(b *bubble, node *http.Client, path, address string) bool {
	req := testutil.Must(http.NewRequestWithContext(b.Context(), http.MethodGet, "http://a"+path, nil))
	req.Header.Set("X-Forwarded-For", address)

	start := time.Now()
	resp, err := node.Do(req)
	if err != nil {
		b.Errorf("GET %s: %v", path, err)
		return false
	}
	defer resp.Body.Close()

	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode == http.StatusOK && time.Since(start) <= clientPatience
}

// workerPool is an upstream with a fixed number of workers and an unbounded queue.
type workerPool struct {
	mu            sync.Mutex
	freeAt        [upstreamWorkers]time.Time
	next          int            // the worker that is free first
	running, peak map[string]int // requests by path, including the queued ones
}

func (p *workerPool) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	path := r.URL.Path

	p.mu.Lock()
	p.running[path]++
	p.peak[path] = max(p.peak[path], p.running[path])
	latency := max(time.Until(p.freeAt[p.next]), 0) + upstreamWork
	p.freeAt[p.next] = time.Now().Add(latency)
	p.next = (p.next + 1) % upstreamWorkers
	p.mu.Unlock()

	time.Sleep(latency)

	p.mu.Lock()
	p.running[path]--
	p.mu.Unlock()
}
