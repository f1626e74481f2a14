package cache_test

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

func TestConcurrentMissesCollapseIntoOneRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)

		clients := startMany(t, proxy, 1000, "GET /")

		if got, want := waitForAll(clients), (outcomes{miss: 1, collapsed: 999}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		expectRequests(t, requests, 1)
		for i, client := range clients {
			if got := client.readBody(); got != upstreamBody {
				t.Fatalf("client %d got %q, want %q", i, got, upstreamBody)
			}
		}
	})
}

func TestFetchContinuesForWaitersWhenTheLeaderDisconnects(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)
		clients := startMany(t, proxy, 10, "GET /")

		leader := clients[0]
		leader.disconnect()

		if got, want := waitForAll(clients), (outcomes{failed: 1, collapsed: 9}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		expectRequests(t, requests, 1)
	})
}

// A fetch is aborted when no client needs it any more. A request that arrives at that very moment must neither join it
// nor get a stale response because of it.
func TestRequestDuringAnAbortStartsANewFetch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=1"))
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)
		send(t, proxy, "GET /")
		time.Sleep(5 * time.Second) // the response becomes stale

		// All three clients of a fetch leave, and the next one arrives while the cache aborts it.
		var next *client
		proxy.abort = sync.OnceFunc(func() { next = start(t, proxy, "GET /") })
		clients := startMany(t, proxy, 3, "GET /")
		for _, client := range clients {
			client.disconnect()
		}

		if got, want := waitForAll(clients), (outcomes{failed: 3}); got != want {
			t.Errorf("the clients that disconnected got %+v, want %+v", got, want)
		}
		next.wait()
		if next.outcome != cache.Miss || next.err != nil {
			t.Errorf("the next client got a %s (error %v), want a miss", next.outcome, next.err)
		}
		expectRequests(t, requests, 3) // the first one, the aborted one, and the next client's
	})
}

// Without a lifetime, a response is for one client only: it may contain a token.
func TestRequestsForAResponseThatCannotBeSharedCollapseOnlyOnce(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		headers      []string
		staleIfError time.Duration
	}{
		// Neither an ETag nor the permission to serve stale responses may make these shared.
		{name: "private", headers: []string{"Cache-Control: private", `ETag: "a"`}},
		{name: "no-cache", headers: []string{"Cache-Control: no-cache", `ETag: "a"`}},
		{name: "no lifetime", headers: []string{"Cache-Control:"}, staleIfError: time.Hour}, // an empty header
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				proxy := newGateway(1*MiB, respondOK(test.headers...))
				proxy.policy.StaleIfError = test.staleIfError
				defer proxy.cache.Close()
				requests := delayUpstream(proxy, time.Second)

				// In the first round, nine clients wait a second for the leader, and another for their own requests.
				// In the second round, the cache remembers that the URL cannot be shared, so nobody waits.
				for round, wantLast := range []time.Duration{2 * time.Second, time.Second} {
					requests.Store(0)
					clients := startMany(t, proxy, 10, "GET /")

					if got, want := waitForAll(clients), (outcomes{miss: 10}); got != want {
						t.Errorf("round %d: got %+v, want %+v", round, got, want)
					}
					expectRequests(t, requests, 10)
					if clients[0].took != time.Second || clients[9].took != wantLast {
						t.Errorf("round %d: the first client waited %s and the last one %s, want 1s and %s",
							round, clients[0].took, clients[9].took, wantLast)
					}
				}

				// The URL becomes cacheable. The first response shows that, and the second one is stored.
				for range 2 {
					send(t, proxy, "GET /", upstreamSends("200 OK", "Cache-Control: max-age=60"))
				}
				if last := send(t, proxy, "GET /"); last.outcome != cache.Hit {
					t.Errorf("the response can be shared now, but got a %s", last.outcome)
				}
			})
		})
	}
}

func TestUserWithAPrivateResponseDoesNotAffectGuests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var guestRequests atomic.Int32
		proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			if len(r.Header.Peek("Cookie")) > 0 {
				time.Sleep(time.Hour)
				resp.SetBodyString("private")
				return nil
			}
			guestRequests.Add(1)
			resp.SetBodyString("public")
			return nil
		})
		defer proxy.cache.Close()

		// Guests do not wait for the user's slow request.
		user := start(t, proxy, "GET /", "Cookie: a=b")
		for _, want := range []cache.Outcome{cache.Miss, cache.Hit} {
			guest := send(t, proxy, "GET /")
			if guest.outcome != want || guest.took != 0 || guest.readBody() != "public" {
				t.Errorf("a guest got %q as a %s after %s, want the public body as a %s at once",
					guest.readBody(), guest.outcome, guest.took, want)
			}
		}

		user.wait()
		if got := user.readBody(); got != "private" {
			t.Errorf("the user got %q, want the private body", got)
		}

		// A later guest does not get the user's response. The public one has expired, so it is fetched again.
		time.Sleep(time.Minute)
		if got := send(t, proxy, "GET /").readBody(); got != "public" {
			t.Errorf("a later guest got %q, want the public body", got)
		}
		expectRequests(t, &guestRequests, 2) // the first guest's and the later one's
	})
}

func TestWaitersRetryOnceAndThenShareTheError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, func(*fasthttp.Request, *fasthttp.Response) error {
			return errors.New("connection refused")
		})
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)

		clients := startMany(t, proxy, 10, "GET /")

		if got, want := waitForAll(clients), (outcomes{failed: 10}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		expectRequests(t, requests, 2) // the leader's, and one for all waiters
	})
}

// Otherwise, one client with too many connections could cause errors for all others.
func TestWaitersDoNotShareAnErrorThatTheLeaderCaused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			if len(r.Header.Peek("X-Busy")) > 0 {
				return errOfClient
			}
			return nil
		})
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)

		leader := start(t, proxy, "GET /", "X-Busy: 1")
		waiters := startMany(t, proxy, 10, "GET /")

		if got, want := waitForAll(waiters), (outcomes{miss: 1, collapsed: 9}); got != want {
			t.Errorf("the waiters got %+v, want %+v", got, want)
		}
		expectRequests(t, requests, 2) // the leader's, and one for all waiters
		leader.wait()
		if !errors.Is(leader.err, errOfClient) {
			t.Errorf("the leader got %v, want %v", leader.err, errOfClient)
		}
	})
}

func TestNobodyWaitsForAHangingUpstreamAfterItsFirstTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The upstream responds once. Until it recovers, further requests time out after 30 s.
		var requests atomic.Int32
		recovered := make(chan struct{})
		proxy := newStaleIfErrorGateway(func(_ *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			if requests.Add(1) == 1 {
				return nil
			}
			select {
			case <-recovered:
				return nil
			case <-time.After(30 * time.Second):
				return errors.New("timed out")
			}
		})
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(100 * time.Second) // the response becomes stale

		// The first clients wait for one timeout together, and then get the stale response.
		if got, want := waitForAll(startMany(t, proxy, 100, "GET /")), (outcomes{stale: 100}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		expectRequests(t, &requests, 2) // the first one, and one for the 100 clients

		// For the next 55 s, clients get it at once, while one probe at a time asks the upstream.
		for range 550 {
			if next := send(t, proxy, "GET /"); next.outcome != cache.Stale || next.took != 0 {
				t.Fatalf("got a %s after %s, want a stale response at once", next.outcome, next.took)
			}
			time.Sleep(100 * time.Millisecond)
		}
		if probes := requests.Load() - 2; probes < 1 || probes > 3 { // two, at 0 and 30 s; one either way is slack
			t.Errorf("the upstream got %d probes in 55 s, want one every 30 s", probes)
		}

		close(recovered)
		sendAndSettle(t, proxy, "GET /") // starts a probe, unless one is running
		if next := send(t, proxy, "GET /"); next.outcome != cache.Hit {
			t.Errorf("after the recovery: got a %s, want a hit", next.outcome)
		}
	})
}

func TestWaiterStopsWaitingAfterMaxWait(t *testing.T) {
	t.Parallel()
	const maxWait = time.Minute // as gateway.respond sets it
	tests := []struct {
		name         string
		staleIfError time.Duration
		want         cache.Outcome
	}{
		{name: "it asks the upstream itself", want: cache.Miss},
		{name: "it gets the stale response if that is allowed", staleIfError: time.Hour, want: cache.Stale},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int32
				proxy := newGateway(1*MiB, func(_ *fasthttp.Request, resp *fasthttp.Response) error {
					if requests.Add(1) == 2 { // the leader's
						time.Sleep(time.Hour)
					}
					resp.Header.Set("Cache-Control", "max-age=1")
					return nil
				})
				proxy.policy.StaleIfError = test.staleIfError
				defer proxy.cache.Close()
				send(t, proxy, "GET /")
				time.Sleep(5 * time.Second) // the response becomes stale

				leader := start(t, proxy, "GET /")
				waiter := send(t, proxy, "GET /")

				if waiter.outcome != test.want || waiter.took != maxWait {
					t.Errorf("the waiter got a %s after %s, want a %s after %s",
						waiter.outcome, waiter.took, test.want, maxWait)
				}
				leader.wait()
			})
		})
	}
}

// Only the first response tells the cache that there are variants, when all clients are already waiting for it.
func TestEachVariantIsFetchedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, func(r *fasthttp.Request, resp *fasthttp.Response) error {
			resp.Header.Set("Cache-Control", "max-age=60")
			resp.Header.Set("Vary", "Accept-Language")
			resp.SetBody(r.Header.Peek("Accept-Language"))
			return nil
		})
		defer proxy.cache.Close()
		requests := delayUpstream(proxy, time.Second)

		languageOf := map[*client]string{}
		for range 10 {
			for _, language := range []string{"de", "en", "fr"} {
				client := start(t, proxy, "GET /", "Accept-Language: "+language)
				languageOf[client] = language
			}
		}

		for client, want := range languageOf {
			client.wait()
			if got := client.readBody(); got != want {
				t.Errorf("got the language %q, want %q", got, want)
			}
		}
		expectRequests(t, requests, 3) // one for each language
	})
}

// A client whose requests fail cannot remove the response for others.
func TestFailedRequestsRemoveNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newStaleIfErrorGateway(respondOK("Cache-Control: max-age=1"))
		defer proxy.cache.Close()
		send(t, proxy, "GET /")
		time.Sleep(5 * time.Second) // the response becomes stale

		if rejected := send(t, proxy, "GET /", upstreamSends("431 Too Large")); rejected.status() != 431 {
			t.Errorf("got status %d, want 431", rejected.status())
		}

		if other := send(t, proxy, "GET /", upstreamSends(closedConnection)); other.outcome != cache.Stale {
			t.Errorf("another client got a %s (error %v), want the stale response", other.outcome, other.err)
		}
	})
}

// fetcherFunc is a [cache.Fetcher] that calls a function. Canceling it has no effect.
type fetcherFunc func() error

func (f fetcherFunc) Fetch(cache.InterimSender) error { return f() }
func (fetcherFunc) Cancel()                           {}

type panicReader struct{}

func (panicReader) Read([]byte) (int, error) { panic("in the body") }

// The fetch has a goroutine of its own, where a panic would end the process.
func TestPanicInFetchIsAnError(t *testing.T) {
	t.Parallel()
	f := func(name string, respond func(*fasthttp.Response) error) {
		t.Run(name, func(t *testing.T) {
			responses := cache.New(cache.Options{
				MaxBytes:      1024 * MiB,
				IsClientError: func(error) bool { return false },
			})
			defer responses.Close()
			req := &cache.Request{
				HTTP:    &fasthttp.Request{},
				Path:    "/",
				Policy:  &cache.Policy{MaxBody: 1 * MiB},
				MaxWait: time.Minute,
				NewFetcher: func(_ *fasthttp.Request, resp *fasthttp.Response, _ bool) cache.Fetcher {
					return fetcherFunc(func() error { return respond(resp) })
				},
			}

			var resp fasthttp.Response
			responses.Lookup(req, &resp) // finds nothing, but must precede Fetch
			err := responses.Fetch(t.Context(), req, &resp).Err
			if err == nil { // a panic in the body shows only when that is read
				_, err = io.ReadAll(resp.BodyStream())
			}

			if !errors.Is(err, panics.ErrPanic) {
				t.Errorf("got %v, want %v", err, panics.ErrPanic)
			}
		})
	}

	f("before the response", func(*fasthttp.Response) error { panic("before the response") })
	f("in the body", func(resp *fasthttp.Response) error {
		resp.Header.Set("Cache-Control", "max-age=60")
		resp.SetBodyStream(panicReader{}, 100_000) // below MaxBody, so the fetch reads it
		return nil
	})
}
