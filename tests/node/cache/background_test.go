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
	stalePages = 40

	staleRoute      = `routes: [{path: "/*", upstream: "${UPSTREAM}", cache: {}, timeout_ms: 600000}]`
	behindProxy     = `trusted_proxies: ["127.0.0.0/8"]`
	inFlight        = "max_in_flight: 64"
	fetchesOfNode   = 8 // an eighth of max_in_flight
	fetchesOfClient = 2 // a quarter of that
)

// hangingSite is a node with stale pages, whose upstream hangs until recover is closed.
type hangingSite struct {
	*harness.Node
	upstream *harness.Upstream
	fetches  atomic.Int64 // that have reached the upstream since it hangs
	recover  chan struct{}
}

// startHangingSite stores stalePages pages, which are stale at once. Then their upstream begins to hang.
func startHangingSite(t *testing.T) *hangingSite {
	t.Helper()
	site := &hangingSite{recover: make(chan struct{})}
	site.Node, site.upstream = nodetest.Start(t, staleRoute, behindProxy, inFlight)

	send := func(w http.ResponseWriter, body string) {
		w.Header().Set("Cache-Control", "max-age=60, stale-while-revalidate=3600")
		w.Header().Set("Age", "61")
		_, _ = io.WriteString(w, body)
	}
	site.upstream.Handle(func(w http.ResponseWriter, _ *http.Request) { send(w, "old") })
	for page := range stalePages {
		site.Get(fmt.Sprint("/", page))
	}

	site.upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		site.fetches.Add(1)
		select {
		case <-site.recover:
			send(w, "new")
		case <-r.Context().Done():
		}
	})
	return site
}

// readAll requests every page as the client with a number, and expects the stale responses.
func (s *hangingSite) readAll(t *testing.T, client int) {
	t.Helper()
	for page := range stalePages {
		resp := s.Get(fmt.Sprint("/", page), "X-Forwarded-For", fmt.Sprint("203.0.113.", client))
		if resp.Status != http.StatusOK || resp.Body != "old" {
			t.Fatalf("client %d, page %d: got %d and %q, want the stale response", client, page, resp.Status, resp.Body)
		}
	}
}

// expectFetches waits until the upstream has got want fetches, and fails if it has got more.
func (s *hangingSite) expectFetches(t *testing.T, want int64) {
	t.Helper()
	testutil.Eventually(t, "the fetches have arrived", func() bool { return s.fetches.Load() >= want })
	if got := s.fetches.Load(); got != want {
		t.Fatalf("the upstream has got %d fetches, want %d", got, want)
	}
}

// Each stale response can leave a fetch behind, which needs as much memory as a request.
func TestBackgroundFetchesAreBounded(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)

	// One client gets only its share, so the next client's requests still revalidate.
	site.readAll(t, 1)
	site.expectFetches(t, fetchesOfClient)
	site.readAll(t, 2)
	site.expectFetches(t, 2*fetchesOfClient)

	// A reload does not forget the running fetches, and a crowd gets only the node's share.
	nodetest.Reload(t, site.Node, nodetest.ConfigFile(
		strings.Replace(staleRoute, "}]", "}, {path: /new, respond: {}}]", 1), behindProxy, inFlight))
	for client := range 10 {
		site.readAll(t, client)
	}
	site.expectFetches(t, fetchesOfNode)

	// Fetches that have ended make room, so every page is revalidated in the end.
	close(site.recover)
	for page := range stalePages {
		testutil.Eventually(t, "the page is new", func() bool { return site.Get(fmt.Sprint("/", page)).Body == "new" })
	}
}

func TestBackgroundFetchesCountAsRequestsInFlight(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)
	site.readAll(t, 1)
	site.expectFetches(t, fetchesOfClient)

	nodetest.Reload(t, site.Node, nodetest.ConfigFile(staleRoute, behindProxy, "max_in_flight: 2"))

	site.Get("/0").CheckProblem(t, http.StatusServiceUnavailable, "overloaded")
}

func TestShutdownDoesNotWaitForBackgroundFetches(t *testing.T) {
	t.Parallel()
	site := startHangingSite(t)
	site.readAll(t, 1)
	site.expectFetches(t, fetchesOfClient)

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		site.Stop()
	}()

	testutil.Receive(t, "the node has stopped", stopped)
}
