package cache

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	staleRoutes = `
routes:
  - {path: "/shop/*", upstream: "${UPSTREAM}", cache: {}, timeout_ms: 600000}
  - {path: "/blog/*", upstream: "${UPSTREAM}", cache: {}, timeout_ms: 600000}
  - {path: "/healthy/*", upstream: "${UPSTREAM}", cache: {}}
`
	staleURLs = 40 // of each route

	// A client has fewer requests than a route has fetches, so it would get a 429 if those counted as its own.
	inFlight = "max_in_flight: 128, max_in_flight_per_client: 4"

	fetchesOfNode  = 128 / 4               // background fetches may use a quarter of max_in_flight
	fetchesOfRoute = fetchesOfNode * 7 / 8 // the first route that hangs leaves an eighth to others
)

// hangingSite is a node with stale responses. Its upstream hangs for all routes but /healthy, until recovery is closed.
type hangingSite struct {
	*harness.Node
	fetches  atomic.Int64 // that have hung
	recovery chan struct{}
}

// startHangingSite stores staleURLs responses for each route, which are stale at once. Then the upstream begins to
// hang. The node has max_in_flight: 128, so it allows 32 background fetches, and one route 28 of them.
func startHangingSite(t *testing.T) *hangingSite {
	t.Helper()
	node, upstream := nodetest.Start(t, staleRoutes, inFlight)
	site := &hangingSite{Node: node, recovery: make(chan struct{})}

	send := func(w http.ResponseWriter, body string) {
		w.Header().Set("Cache-Control", "max-age=60, stale-while-revalidate=3600")
		w.Header().Set("Age", "61")
		_, _ = io.WriteString(w, body)
	}
	upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { send(w, "old") })
	for _, route := range []string{"/shop/", "/blog/", "/healthy/"} {
		site.readAll(t, route)
	}

	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/healthy/") {
			site.fetches.Add(1)
			select {
			case <-site.recovery:
			case <-r.Context().Done():
			}
		}
		send(w, "new")
	})
	return site
}

// readAll requests every URL of a route, and expects the old responses.
func (s *hangingSite) readAll(t *testing.T, route string) {
	t.Helper()
	for i := range staleURLs {
		if resp := s.Get(fmt.Sprint(route, i)); resp.Status != http.StatusOK || resp.Body != "old" {
			t.Fatalf("%s%d: got %d and %q, want the old response", route, i, resp.Status, resp.Body)
		}
	}
}

// expectFetches waits until want fetches have hung, and fails if there are more.
func (s *hangingSite) expectFetches(t *testing.T, want int64) {
	t.Helper()
	testutil.Eventually(t, "the fetches have arrived", func() bool { return s.fetches.Load() >= want })
	if got := s.fetches.Load(); got != want {
		t.Fatalf("the upstream has got %d fetches, want %d", got, want)
	}
}

// expectRevalidation requests every URL of a route until it has the new response.
func (s *hangingSite) expectRevalidation(t *testing.T, route string) {
	t.Helper()
	for i := range staleURLs {
		testutil.Eventually(t, route+" is revalidated", func() bool {
			return s.Get(fmt.Sprint(route, i)).Body == "new"
		})
	}
}

// Each stale response can leave a fetch behind, which needs as much memory as a request.
func TestBackgroundFetchesAreBoundedAndLeaveRoomForOtherRoutes(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)

	// A route gets seven eighths of the node's 32 fetches, which is 28 for its 40 URLs.
	site.readAll(t, "/shop/")
	site.expectFetches(t, fetchesOfRoute)
	postponed := site.Metrics().Sum("gateway_cache_revalidations_postponed_total")
	if want := float64(staleURLs - fetchesOfRoute); postponed != want {
		t.Errorf("the metric has %v postponed revalidations, want %v", postponed, want)
	}

	// A reload does not forget them: /shop/ gets no more. The fewer fetches are free, the fewer a route may hold. So
	// /blog/ gets three of the remaining four: with one free, a route must hold less than 56 * 1 * 1 / 32 = 1.75, and
	// with two less than 56 * 2 * 2 / 32 = 7 (see threshold in package budget). The route /new only makes the file
	// differ.
	nodetest.Reload(t, site.Node, nodetest.ConfigFile(staleRoutes+"  - {path: /new, respond: {}}\n", inFlight))
	site.readAll(t, "/shop/")
	site.readAll(t, "/blog/")
	site.expectFetches(t, fetchesOfRoute+3)

	// The last one is enough to revalidate another route.
	site.expectRevalidation(t, "/healthy/")

	// Fetches that have ended make room.
	close(site.recovery)
	site.expectRevalidation(t, "/shop/")
}

func TestBackgroundFetchesCountAsRequestsInFlight(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)
	site.readAll(t, "/shop/")
	site.expectFetches(t, fetchesOfRoute)

	// With this max_in_flight, the hanging fetches leave no room for a request.
	nodetest.Reload(t, site.Node, nodetest.ConfigFile(staleRoutes, fmt.Sprint("max_in_flight: ", fetchesOfRoute)))

	site.Get("/shop/0").CheckProblem(t, http.StatusServiceUnavailable, "overloaded")
}

// The fetches hang for their timeout_ms of ten minutes, so the node stops in time only if it cancels them.
func TestShutdownDoesNotWaitForBackgroundFetches(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)
	site.readAll(t, "/shop/")
	site.expectFetches(t, fetchesOfRoute)

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		site.Stop()
	}()

	testutil.Receive(t, "the node has stopped", stopped)
}
