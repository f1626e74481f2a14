package cache_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// A fetch counts toward the node's limits only through the requests that wait for it. If all of them could leave while
// it runs, one client could start any number of fetches.
func TestLastClientStaysUntilItsFetchHasEnded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The backend drops SYNs, so the fetch cannot be canceled.
		const connectTimeout = time.Minute
		connect := fetcherFunc(func() error {
			time.Sleep(connectTimeout)
			return context.Canceled
		})
		proxy := newGateway(1*MiB, respondOK())
		defer proxy.cache.Close()

		// giveUpAfter sends a request that is canceled after the timeout, and returns how long it really took.
		giveUpAfter := func(timeout time.Duration) time.Duration {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			req := &cache.Request{
				HTTP:       new(fasthttp.Request),
				Path:       "/",
				Policy:     &proxy.policy,
				MaxWait:    time.Hour,
				NewFetcher: func(*fasthttp.Request, *fasthttp.Response, bool) cache.Fetcher { return connect },
			}

			began := time.Now()
			var resp fasthttp.Response
			proxy.cache.Lookup(req, &resp) // finds nothing, but must precede Fetch
			proxy.cache.Fetch(ctx, req, &resp)
			return time.Since(began)
		}

		var leaderTook time.Duration
		go func() { leaderTook = giveUpAfter(time.Second) }()
		synctest.Wait()
		waiterTook := giveUpAfter(2 * time.Second)
		synctest.Wait()

		// The leader may leave, because the waiter is still there. The waiter is the last client, and must stay.
		if leaderTook != time.Second || waiterTook != connectTimeout {
			t.Errorf("the leader left after %s and the waiter after %s, want 1s and %s",
				leaderTook, waiterTook, connectTimeout)
		}
	})
}
