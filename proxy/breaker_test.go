package proxy

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// openInGauge is the value of gateway_breaker_state for an open breaker.
const openInGauge = 3

// A node whose peer has opened a breaker suspects the backend, and needs only one failure of its own instead of five.
func TestBreakersAreShared(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(statusResponse(503)))
	members := func() []string { return []string{"a", "b"} }

	var messages [][]byte
	nodeA := newTestProxy(t, pool.Options{Self: "a", Members: members})
	nodeA.SetBroadcast(func(message []byte) { messages = append(messages, message) })
	routeA := newRoute(nodeA, upstream.url)

	log := &bytes.Buffer{}
	registry := prometheus.NewRegistry()
	nodeB := newTestProxy(t, pool.Options{Self: "b", Members: members, Log: zerolog.New(log), Registerer: registry})
	routeB := newRoute(nodeB, upstream.url)
	checkNodeB := func(wantState string, wantBy []string) {
		t.Helper()
		got := nodeB.Breakers()[0]
		if got.Backend != upstream.addr || got.State != wantState || !slices.Equal(got.By, wantBy) {
			t.Fatalf("got %+v, want %s by %v", got, wantState, wantBy)
		}
	}

	// Five failures open the breaker of node a, which tells node b.
	for range 5 {
		mustGet(t, routeA, "/")
	}
	for _, message := range messages {
		if err := nodeB.Merge(message); err != nil {
			t.Fatal(err)
		}
	}
	checkNodeB("suspect", []string{"a"})

	mustGet(t, routeB, "/")
	checkNodeB("open", []string{"a", "b"})
	if got := len(upstream.received()); got != 6 {
		t.Errorf("the upstream got %d requests, want 5 from node a and 1 from node b", got)
	}

	// Node b has logged and counted all of that. The log names the peer that has caused the suspicion.
	if want := `"state":"open","cause":"suspicion","by":"a"`; !strings.Contains(log.String(), want) {
		t.Errorf("the log says %s, want %s", log, want)
	}
	if got := gatherSeries(registry, "gateway_breaker_messages_total"); got["in"] != float64(len(messages)) {
		t.Errorf("got the messages %v, want %d incoming", got, len(messages))
	}
	if got := gatherSeries(registry, "gateway_breaker_transitions_total"); got[upstream.addr+" open"] != 1 {
		t.Errorf("got the transitions %v, want one to open", got)
	}
	if got := gatherSeries(registry, "gateway_breaker_state"); got[upstream.addr] != openInGauge {
		t.Errorf("got the states %v, want %d", got, openInGauge)
	}
}

func TestNodeThatJoinsLaterLearnsOfOpenBreakersByAntiEntropy(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(statusResponse(503)))
	members := func() []string { return []string{"a", "b"} }
	oldNode := newTestProxy(t, pool.Options{Self: "a", Members: members})
	newNode := newTestProxy(t, pool.Options{Self: "b", Members: members})
	route := newRoute(oldNode, upstream.url)
	for range 5 { // opens the breaker
		mustGet(t, route, "/")
	}

	// The new node gets the state before it has a route to the upstream.
	if err := newNode.Merge(testutil.Must(oldNode.MarshalBinary())); err != nil {
		t.Fatal(err)
	}
	newRoute(newNode, upstream.url)

	checkBreaker(t, newNode, "suspect") // a peer's word alone does not open a breaker
}

func TestOperatorCanOverrideABreaker(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(okResponse))
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, upstream.url)

	// "open" rejects the requests to a working backend, and tells clients when the override ends.
	// The clock is real, so a part of the minute may have passed by then: 10 s are slack.
	testutil.Must(proxy.Override(upstream.addr, "open", time.Minute))
	_, err := tryGet(t, route, "/")
	if open, ok := errors.AsType[*OpenError](err); !ok || open.RetryAfter < 50*time.Second {
		t.Errorf("got %v, want to come back in about a minute", err)
	}

	// "auto" ends the override.
	testutil.Must(proxy.Override(upstream.addr, "auto", 0))
	mustGet(t, route, "/")

	_, err = proxy.Override(upstream.addr, "shut", time.Minute)
	if err == nil || !strings.Contains(err.Error(), "must be one of open, closed, auto") {
		t.Errorf("an unknown state: got %v, want the list of states", err)
	}
	if _, err := proxy.Override("nobody:80", "open", time.Minute); !errors.Is(err, breaker.ErrUnknownBackend) {
		t.Errorf("an unknown backend: got %v, want %v", err, breaker.ErrUnknownBackend)
	}
}

func TestReloadChangesTheThresholdOfABreakerAndKeepsItsCount(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, always(statusResponse(503)))
	proxy := newTestProxy(t, pool.Options{})
	mustGet(t, newRoute(proxy, upstream.url), "/") // the first failure, of five by default

	reloaded := newRoute(proxy, upstream.url, withBreakerFailures(2))
	activate(proxy, reloaded)
	mustGet(t, reloaded, "/") // the second failure

	checkBreaker(t, proxy, "open")
}

func TestFailureRatioOpensTheBreakerWithoutFailuresInARow(t *testing.T) {
	t.Parallel()
	upstream := startUpstream(t, func(n int, _ string) string {
		if n%2 == 1 {
			return statusResponse(502)
		}
		return okResponse
	})
	proxy := newTestProxy(t, pool.Options{})
	route := newRoute(proxy, upstream.url, func(c *UpstreamConfig) { c.Breaker.FailureRatio = 0.4 })

	for range 9 { // 5 of 9 fail, which is above 0.4; the ratio also needs as many as breaker.failures, which is 5
		mustGet(t, route, "/")
	}

	checkBreaker(t, proxy, "open")
}

// A reload creates its routes before it is known to succeed, here with other TLS settings. If it fails, the old route
// stays in use. So the old and the new route must have the same breaker, and creating one must not reset it.
func TestFailedReloadKeepsBreakers(t *testing.T) {
	t.Parallel()
	registry := prometheus.NewRegistry()
	proxy := newTestProxy(t, pool.Options{Registerer: registry, Dial: newFakeNetwork().dial}) // refuses connections
	checkOneOpenBreaker := func() {
		t.Helper()
		if got := proxy.Breakers(); len(got) != 1 || got[0].State != "open" {
			t.Fatalf("got %+v, want one open breaker", got)
		}
		if got := gatherSeries(registry, "gateway_breaker_state"); got["https://10.0.0.1:443"] != openInGauge {
			t.Errorf("got the states %v, want %d", got, openInGauge)
		}
	}

	config := configFor("https://10.0.0.1")
	oldRoute := addRoute(proxy, config)
	activate(proxy, oldRoute)
	for range 3 {
		_, _ = tryGet(t, oldRoute, "/")
	}

	// A reload fails, so its route is not activated. Two more failures make the five that open the breaker.
	config.TLS.ServerName = "other"
	nextRoute := addRoute(proxy, config)
	for range 2 {
		_, _ = tryGet(t, oldRoute, "/")
	}
	checkOneOpenBreaker()

	// Another reload fails.
	addRoute(proxy, config)
	checkOneOpenBreaker()

	// At last the new settings apply.
	activate(proxy, nextRoute)
	checkOneOpenBreaker()
}

// An upstream that sheds load with 503 still completes other requests. After a success, it is trusted for twice as long
// as that request took.
func TestUpstreamThatShedsLoadIsNotDead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// GET /work/5s succeeds after 5 s. All paths outside /work are shed at once.
		upstream := newMemoryUpstream(func(_ int, request string) string {
			path := strings.Fields(request)[1]
			if duration, isWork := strings.CutPrefix(path, "/work/"); isWork {
				time.Sleep(testutil.Must(time.ParseDuration(duration)))
				return "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
			}
			return "HTTP/1.1 503 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
		})
		proxy := newProxy(pool.Options{Dial: upstream.dial})
		defer closeAndWait(proxy)
		route := newRoute(proxy, upstream.url, withTimeoutMS(120_000))
		sendRequestsThatAreShed := func() {
			for range 20 { // five that count would open the breaker
				_, _ = tryGet(t, route, "/")
				time.Sleep(time.Millisecond)
			}
		}

		// The upstream is busy with this request throughout the test. timeout_ms is long enough for it.
		var inProgress sync.WaitGroup
		defer inProgress.Wait()
		inProgress.Go(func() { mustGet(t, route, "/work/1m") })

		// The last success is only as long ago as that request took. Any success excuses failures for 5 s, so it is the
		// second round that needs the longer trust.
		for _, duration := range []time.Duration{10 * time.Millisecond, 5 * time.Second} {
			mustGet(t, route, "/work/"+duration.String())
			time.Sleep(duration)
			sendRequestsThatAreShed()
			if route.IsOpen() {
				t.Errorf("the breaker is open, although the upstream completes a request every %s", duration)
			}
		}

		// Now it is 15 s ago, which is more than twice 5 s.
		time.Sleep(10 * time.Second)
		sendRequestsThatAreShed()
		if !route.IsOpen() {
			t.Error("the breaker is closed, although the upstream completes no more requests")
		}
	})
}
