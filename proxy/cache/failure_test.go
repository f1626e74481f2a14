package cache_test

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// The upstream times out a moment after the clients' MaxWait of a minute. So the second wait of a client ends just
// before the second fetch fails. The clients must not then send a request each.
func TestWaitersSendNoRequestsOfTheirOwnToAHangingUpstream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, func(*fasthttp.Request, *fasthttp.Response) error { return errors.New("timed out") })
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Minute+time.Millisecond)

		// The waiters come a second after the leader, so they see its failure before their own MaxWait is over.
		clients := []*client{start(t, proxy, "GET /")}
		time.Sleep(time.Second)
		for range 100 {
			clients = append(clients, start(t, proxy, "GET /"))
		}
		waitForAll(clients)

		if got := requests.Load(); got > 2 {
			t.Errorf("the upstream got %d requests, want at most the leader's and one for all waiters", got)
		}
		for i, client := range clients {
			if client.took > 2*time.Minute {
				t.Fatalf("client %d waited %s, want at most twice its MaxWait", i, client.took)
			}
		}
	})
}

// After a timeout, clients get the stale response at once. Any response to a probe must end that, even a 401.
func TestStaleResponsesEndWhenTheUpstreamResponds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if len(r.Header.Peek("Hang")) > 0 {
				time.Sleep(2 * time.Minute)
				return errors.New("timed out")
			}
			return respondOK("Cache-Control: public, max-age=1")(r, resp)
		})
		defer proxy.cache.Close()
		// All requests have credentials, because the cache marks failures separately for those with and without.
		send(t, proxy, "GET /", "Authorization: a")
		time.Sleep(time.Second)                                // the response becomes stale
		send(t, proxy, "GET /", "Authorization: a", "Hang: 1") // marks the upstream as failing for as long as it hangs

		stale := 0
		for range 200 { // 200 s, longer than those two minutes
			if send(t, proxy, "GET /", "Authorization: revoked", upstreamSends("401 Unauthorized")).status() == 200 {
				stale++
			}
			time.Sleep(time.Second)
		}

		if stale > 1 {
			t.Errorf("%d requests got the stale 200, want only the one that starts the probe", stale)
		}
	})
}

// Otherwise, one client that exceeds its own limits could make the cache serve stale responses to everybody.
func TestErrorOfAClientDoesNotMarkTheUpstreamAsFailing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		version := "old"
		proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if len(r.Header.Peek("X-Busy")) > 0 {
				time.Sleep(10 * time.Second) // waits for a connection, longer than minFailureTime (1 s)
				return errOfClient
			}
			resp.Header.Set("Cache-Control", "max-age=1, stale-if-error=3600")
			resp.SetBodyString(version)
			return nil
		})
		defer proxy.cache.Close()
		sendAndSettle(t, proxy, "GET /")
		time.Sleep(2 * time.Second) // the old response becomes stale
		version = "new"

		if busy := send(t, proxy, "GET /", "X-Busy: 1"); !errors.Is(busy.err, errOfClient) {
			t.Fatalf("the busy client got %v, want its own error", busy.err)
		}

		if next := sendAndSettle(t, proxy, "GET /"); next.readBody() != "new" {
			t.Errorf("the next client got %q (%s), want the new response", next.readBody(), next.outcome)
		}
	})
}

// The requests of one user time out after 30 s, and another user gets a 403. No response can be shared, so after the
// first round, the second user must not wait for the first one's request any more.
func TestUsersWithErrorsAreCollapsedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOrHang())
		defer proxy.cache.Close()
		waitBehindHangingUser := func() time.Duration {
			hanging := start(t, proxy, "GET /", cookieThatHangs)
			defer hanging.wait()
			return send(t, proxy, "GET /", "Cookie: other", upstreamSends("403 Forbidden")).took
		}

		waitBehindHangingUser() // the first time, the cache cannot know

		for round := range 2 { // twice: the errors of one round must not undo what the cache has learned
			if waited := waitBehindHangingUser(); waited > 0 {
				t.Errorf("round %d: the other user waited %s, want no wait", round, waited)
			}
		}
	})
}

// Somebody is always waiting, so the fetch is never aborted. The first visitor who gives up must still mark the
// upstream as failing, so that later ones get the stale response.
func TestHangOfABusyResponseIsNoticed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		proxy := newStaleIfErrorGateway(func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			if hangs.Load() {
				time.Sleep(55 * time.Second) // outlasts all visitors, the last of whom leaves at 49 s
				return errors.New("timed out")
			}
			resp.Header.Set("Cache-Control", "max-age=1")
			return nil
		})
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(time.Second) // the response becomes stale

		// One visitor comes each second, and gives up after 10 s. From 5 s on (minDisconnectTime), that counts as a
		// failure of the upstream.
		hangs.Store(true)
		var visitors []*client
		for range 40 {
			visitor := start(t, proxy, "GET /")
			time.AfterFunc(10*time.Second, visitor.disconnect)
			visitors = append(visitors, visitor)
			time.Sleep(time.Second)
		}

		const maxFailed = 11 // those who come at 0 to 10 s
		if got := waitForAll(visitors); got.failed > maxFailed {
			t.Errorf("got %+v, want at most %d failures", got, maxFailed)
		}
		time.Sleep(5 * time.Minute) // until the upstream has given up
	})
}

// An error does not replace a response that can still be served stale. This one is too old for that.
func TestCacheableErrorReplacesAnExpiredResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=1", "Vary: Accept-Language"))
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(2 * time.Hour) // the gateway allows stale responses for one hour

		misses := 0
		for range 100 { // the first request stores the 503, and the others get it from the cache
			client := send(t, proxy, "GET /", upstreamSends("503 Service Unavailable", "Cache-Control: max-age=600"))
			if client.outcome != cache.Hit {
				misses++
			}
		}

		if misses != 1 {
			t.Errorf("%d requests were no hits, want only the first", misses)
		}
	})
}

// Bodies that are being received share 512 KiB, an eighth of the cache. One without a length reserves 64 KiB
// (minReserved), so eight endless streams would use that up for good. The cache may try to store only the first one.
func TestEndlessStreamsLeaveMemoryForResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// /watch sends one line, and stays open.
		var streams []*io.PipeWriter
		proxy := newGateway(4*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			if string(r.URI().Path()) == "/page" {
				return streamAtOnce("max-age=60", 100_000)(r, resp)
			}
			body, stream := io.Pipe()
			streams = append(streams, stream)
			go func() { _, _ = io.WriteString(stream, "{}\n") }()
			resp.Header.Set("Cache-Control", "stale-if-error=3600") // can be stored, but has no lifetime
			resp.Header.SetContentType("application/json")
			resp.SetBodyStream(body, unknownLength)
			return nil
		})
		defer proxy.cache.Close()
		var watchers []*client
		for range 20 { // well above those eight
			watchers = append(watchers, sendAndSettle(t, proxy, "GET /watch"))
		}

		visitor := send(t, proxy, "GET /page")

		if status := visitor.header("Cache-Status"); !strings.Contains(status, "stored") {
			t.Errorf("got Cache-Status: %s, want the response to be stored", status)
		}

		// Let all goroutines end.
		visitor.readBody()
		for _, stream := range streams {
			_ = stream.Close()
		}
		for _, watcher := range watchers {
			watcher.readBody()
		}
	})
}

func TestVisitorsTryTogetherAfterTheErrorStatusOfOneClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)
		send(t, proxy, "GET /")
		time.Sleep(time.Minute)

		// The response is stale, and 100 visitors wait for a leader who gets a 400.
		start(t, proxy, "GET /", upstreamSends("400 Bad Request"))
		waitForAll(startMany(t, proxy, 100, "GET /"))

		expectRequests(t, requests, 3) // the first one, the leader's, and one for all visitors
	})
}

// The upstream sends its header early, as streaming renderers do, but then hangs for a while and closes the connection.
// Only the first client, who already has that header, goes without the stale response. The hangs are none, one below
// the MaxWait of a minute, and one above it.
func TestStaleResponseReplacesAnUpstreamThatFailsInTheBody(t *testing.T) {
	t.Parallel()
	for _, hang := range []time.Duration{0, 50 * time.Second, 5 * time.Minute} {
		t.Run(hang.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var isBroken atomic.Bool
				proxy := newGateway(4*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					resp.Header.Set("Cache-Control", "max-age=1")
					if isBroken.Load() {
						body, stream := io.Pipe()
						time.AfterFunc(hang, func() { stream.CloseWithError(errors.New("connection reset")) })
						resp.SetBodyStream(body, unknownLength)
					}
					return nil
				})
				proxy.policy.StaleIfError = time.Hour
				defer proxy.cache.Close()
				send(t, proxy, "GET /")

				isBroken.Store(true)
				var clients []*client
				for range 100 { // for 200 s, so the last client comes long after the first wait has ended
					time.Sleep(2 * time.Second)
					clients = append(clients, start(t, proxy, "GET /"))
				}

				if got := waitForAll(clients); got.stale != 99 {
					t.Errorf("got %+v, want the stale response for all but the first", got)
				}
				if last := clients[99]; last.took > 0 {
					t.Errorf("the last client waited %s, although the upstream is known to fail", last.took)
				}
				time.Sleep(time.Hour) // until the upstream has given up
			})
		})
	}
}

// The application hangs, but the server in front of it still rejects a bad request at once. That is no recovery.
func TestQuickErrorHidesNoHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOrHang("Cache-Control: public, max-age=1"))
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(time.Second)                           // the response becomes stale
		sendAndSettle(t, proxy, "GET /", cookieThatHangs) // its timeout marks the upstream as failing

		// The Origin selects a variant that is not stored, so these requests reach the upstream. They have a cookie,
		// because failures are marked separately for requests with credentials. Only the second 400 can be stored.
		for _, rejection := range []string{"400 Bad Request", "400 Bad Request\nCache-Control: public, max-age=60"} {
			sendAndSettle(t, proxy, "GET /", "Cookie: bad", "Origin: https://evil.example", upstreamSends(rejection))
		}

		if next := send(t, proxy, "GET /", cookieThatHangs); next.took > 0 {
			t.Errorf("the next visitor waited %s, want the stale response at once", next.took)
		}
		time.Sleep(time.Minute) // until the upstream has given up
	})
}

// The leader's request fails. The waiters' second attempt succeeds, but its body takes 70 s, which is longer than their
// MaxWait of a minute. Nobody must get the leader's error then.
func TestSlowBodyAfterTheErrorOfOneClientIsNoError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(4*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			time.Sleep(time.Second)
			if len(r.Header.Peek("Bad")) > 0 {
				return errors.New("connection reset")
			}
			resp.Header.Set("Cache-Control", "max-age=600")
			body, stream := io.Pipe()
			time.AfterFunc(70*time.Second, func() { _ = stream.Close() })
			resp.SetBodyStream(body, unknownLength)
			return nil
		})
		defer proxy.cache.Close()

		start(t, proxy, "GET /", "Bad: 1")
		waiters := startMany(t, proxy, 2, "GET /")

		if got := waitForAll(waiters); got.failed > 0 {
			t.Errorf("the waiters got %+v, want no failure", got)
		}
	})
}

// The circuit breaker says that the upstream fails. The request may still be let through as a probe, and hang.
func TestNobodyWaitsForAFailingUpstream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOrHang("Cache-Control: public, max-age=1"))
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(time.Second) // the response becomes stale

		proxy.isUpstreamFailing = true
		visitor := send(t, proxy, "GET /", cookieThatHangs)

		if visitor.outcome != cache.Stale || visitor.took > 0 {
			t.Errorf("got a %s after %s, want a stale response at once", visitor.outcome, visitor.took)
		}
		time.Sleep(time.Minute) // until the upstream has given up
	})
}
