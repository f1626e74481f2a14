package limits

import (
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// waitingRoutes gives each caller a token every 432 s (200 a day). A request may wait 600 s, so one fits in the queue.
const waitingRoutes = `
routes:
  - path: /day
    upstream: "${UPSTREAM}"
    rate_limit: [{key_by: "header:X-Caller", rate: 200, per: day, burst: 1, wait_ms: 600000}]
`

// enqueue sends a request as ann, and returns once it is queued. Closing the connection ends it.
func enqueue(t *testing.T, node *harness.Node) net.Conn {
	t.Helper()
	client, err := net.Dial("tcp", node.Addr)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(client, "GET /day HTTP/1.1\r\nHost: a\r\nX-Caller: ann\r\n\r\n")
	testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, 1))
	return client
}

// A queued request does not delay other callers. If its client disconnects, it leaves the queue.
// Requests that would wait longer than wait_ms are rejected at once.
func TestQueueOfOneCaller(t *testing.T) {
	t.Parallel()
	testutil.RequireDisconnectDetection(t)
	node, upstream := nodetest.Start(t, waitingRoutes)
	node.Get("/day", "X-Caller", "ann") // the next tokens come after 432 and 864 seconds
	client := enqueue(t, node)

	// Ann's third request would have to wait 864 s.
	resp := node.Get("/day", "X-Caller", "ann")
	resp.CheckProblem(t, 429, "rate-limited")
	if resp.Header.Get("Retry-After") == "" {
		t.Errorf("the 429 has no Retry-After: %v", resp.Header)
	}
	if got := node.Get("/day", "X-Caller", "bob").Status; got != 200 {
		t.Errorf("another caller got status %d while one waits, want 200", got)
	}

	// The queued request's client leaves.
	_ = client.Close()
	testutil.Eventually(t, "no request waits", nodetest.IsWaiting(node, 0))
	_, values := nodetest.ParseLogLine(t, nodetest.WaitForLog(t, node, `"status":499`))
	if values["queue_ms"] == 0.0 || values["upstream_ms"] != 0.0 {
		t.Errorf("got %v, want queue_ms and no upstream_ms", values)
	}

	_ = enqueue(t, node).Close() // the queue has room again
	// Only ann's first request and bob's were forwarded.
	if got := upstream.Count(); got != 2 {
		t.Errorf("the upstream got %d requests, want 2", got)
	}
}

// A request that is queued is not in progress, so it takes no permit of a concurrency limit.
func TestWaitingRequestHasNoPermit(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - path: "/day"
    upstream: "${UPSTREAM}"
    rate_limit:
      - {key_by: global, concurrency: 1}
      - {key_by: "header:X-Caller", rate: 200, per: day, burst: 2, wait_ms: 600000}
`)

	// Ann uses up her burst, and her third request is queued: at 200 a day, the next token takes 432 s.
	node.Get("/day", "X-Caller", "ann")
	node.Get("/day", "X-Caller", "ann")
	defer enqueue(t, node).Close()
	if got := node.Get("/day", "X-Caller", "bob").Status; got != 200 {
		t.Errorf("got status %d while another caller waits, want 200", got)
	}

	// A request in progress does take the only permit. This one has no X-Caller, so it uses neither caller's tokens.
	release := nodetest.HoldRequest(t, node, upstream, "/day")
	node.Get("/day", "X-Caller", "bob").CheckProblem(t, 429, "concurrency-exceeded")
	release().CheckStatus(t, "the request with the permit", 200)

	// Bob's second token was refunded, so he does not have to wait.
	node.Get("/day", "X-Caller", "bob").CheckStatus(t, "after a rejected request", 200)
}

// A node that stops rejects at once what it cannot serve in time.
func TestStopEndsWaits(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, waitingRoutes, "drain_timeout_ms: 300000")
	node.Get("/day", "X-Caller", "ann") // takes the only token; the next one comes after 432 s
	rejected := make(chan harness.Response)
	go func() { rejected <- node.Get("/day", "X-Caller", "ann") }()
	testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, 1))

	// The request would have to wait 432 s, but the node drains for only 300 s.
	stopped := make(chan struct{})
	go func() { defer close(stopped); node.Stop() }()

	resp := testutil.Receive(t, "the queued request gets a response", rejected)
	resp.CheckProblem(t, 503, "overloaded")
	<-stopped
}

// Requests that are queued for a user's own limit take no permit that others can use, although the limit of the plan
// comes after the route's.
func TestQueueOfOneUserTakesNoSharedPermits(t *testing.T) {
	t.Parallel()
	f := func(sharedLimit string) {
		t.Helper()
		t.Run(testutil.CaseName(sharedLimit), func(t *testing.T) {
			t.Helper()
			node, upstream := nodetest.Start(t, `
plans: {default: [{concurrency: 1, wait_ms: 60000}]}
routes:
  - path: /gpu
    upstream: "${UPSTREAM}"
    auth_required: true
    rate_limit: `+sharedLimit)
			ann := "Bearer " + harness.Token(t, "ann")
			bob := "Bearer " + harness.Token(t, "bob")

			// Ann's first request has one of the two shared permits. Her second one waits for her plan's permit.
			release := nodetest.HoldRequest(t, node, upstream, "/gpu", "Authorization", ann)
			second := make(chan harness.Response)
			go func() { second <- node.Get("/gpu", "Authorization", ann) }()
			testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, 1))

			if got := node.Get("/gpu", "Authorization", bob).Status; got != 200 {
				t.Errorf("another user got status %d, want 200", got)
			}

			release()
			if got := testutil.Receive(t, "the queued request gets a response", second).Status; got != 200 {
				t.Errorf("the request that has waited got status %d, want 200", got)
			}
		})
	}

	// The shared limit without a queue of its own, and with one.
	f("{key_by: global, concurrency: 2}")
	f("{key_by: global, concurrency: 2, wait_ms: 500}")
}

// Two routes that name their limits in a different order do not deadlock.
func TestQueuesInAnotherOrder(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
x-gpu: &gpu {name: gpu, key_by: global, concurrency: 1, wait_ms: 30000}
x-db: &db {name: db, key_by: global, concurrency: 1, wait_ms: 30000}
routes:
  - {path: "/gpu", upstream: "${UPSTREAM}", rate_limit: [*gpu]}
  - {path: "/db", upstream: "${UPSTREAM}", rate_limit: [*db]}
  - {path: "/one", upstream: "${UPSTREAM}", rate_limit: [*gpu, *db]}
  - {path: "/other", upstream: "${UPSTREAM}", rate_limit: [*db, *gpu]}
`)
	releaseGPU := nodetest.HoldRequest(t, node, upstream, "/gpu")
	releaseDB := nodetest.HoldRequest(t, node, upstream, "/db")

	// Both permits are taken, so two requests that need both are queued.
	var all sync.WaitGroup
	for i, path := range []string{"/one", "/other"} {
		all.Go(func() {
			if got := node.Get(path).Status; got != 200 {
				t.Errorf("%s: got status %d, want 200", path, got)
			}
		})
		testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, float64(i+1)))
	}

	// If each got the first permit on its list, they would wait for each other.
	releaseGPU()
	releaseDB()
	all.Wait()
}

// Requests that need a permit wait until others end, but not for longer than the limit allows.
func TestRequestsWaitForPermits(t *testing.T) {
	t.Parallel()
	node, upstream := nodetest.Start(t, `
routes:
  - {path: "/gpu", upstream: "${UPSTREAM}", rate_limit: [{key_by: ip, concurrency: 1, wait_ms: 60000, name: gpu}]}
  - {path: "/hurry", upstream: "${UPSTREAM}", rate_limit: [{key_by: ip, concurrency: 1, wait_ms: 50}]}
`)

	// With a long wait_ms, the second request gets the permit of the first.
	release := nodetest.HoldRequest(t, node, upstream, "/gpu")
	second := make(chan harness.Response)
	go func() { second <- node.Get("/gpu") }()
	testutil.Eventually(t, "a request waits", nodetest.IsWaiting(node, 1))
	release()
	if got := testutil.Receive(t, "the queued request gets a response", second); got.Status != 200 {
		t.Errorf("got status %d and %s, want 200 after a wait", got.Status, got.Body)
	}

	// With a short one, it gives up.
	defer nodetest.HoldRequest(t, node, upstream, "/hurry")()
	got := node.Get("/hurry")
	got.CheckProblem(t, 429, "concurrency-exceeded")
	if retry := got.Header.Get("Retry-After"); retry != "1" {
		t.Errorf("Retry-After is %q, want 1", retry)
	}
}

// A bad configuration removes a route, and a rollback restores it. Old and new requests must share the same permit and
// the same queue. So a reload drops the buckets of rates, but never a semaphore.
func TestQueueSurvivesTheRemovalOfItsRoute(t *testing.T) {
	t.Parallel()
	const routes = `
routes:
  - path: /gpu
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: global, concurrency: 1, wait_ms: 600000}
`
	node, upstream := nodetest.Start(t, routes)
	var waiting sync.WaitGroup
	defer waiting.Wait()

	// One request holds the permit, and another waits for it.
	release := nodetest.HoldRequest(t, node, upstream, "/gpu")
	defer release()
	waiting.Go(func() { node.Get("/gpu").CheckStatus(t, "the request from before the reloads", 200) })
	testutil.Eventually(t, "the old request waits", nodetest.IsWaiting(node, 1))

	nodetest.Reload(t, node, nodetest.ConfigFile(`routes: [{path: /other, upstream: "${UPSTREAM}"}]`))
	node.Get("/gpu").CheckStatus(t, "without the route", 404)
	nodetest.Reload(t, node, nodetest.ConfigFile(routes))

	waiting.Go(func() { node.Get("/gpu").CheckStatus(t, "the request after the rollback", 200) })
	testutil.Eventually(t, "the new request waits too", nodetest.IsWaiting(node, 2))

	release().CheckStatus(t, "the request that had the permit", 200)
}
