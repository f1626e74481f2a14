package cache_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

const connectTimeout = time.Minute

// connectingFetch is a fetch to a backend that drops SYNs. Canceling it has no effect.
type connectingFetch struct{}

func (connectingFetch) Cancel() {}

func (connectingFetch) Fetch(cache.InterimSender) error {
	time.Sleep(connectTimeout)
	return context.Canceled
}

// Only its requests count a fill toward the node's limits. If all of them could leave, one client could start any
// number of fills.
func TestLastClientStaysUntilItsFetchHasEnded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(1<<20, nil)
		defer g.cache.Close()
		began := time.Now()
		request := func(patience time.Duration, took *time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			req := &cache.Request{
				HTTP:       new(fasthttp.Request),
				Path:       "/",
				Policy:     &g.policy,
				MaxWait:    time.Hour,
				NewFetcher: func(*fasthttp.Request, *fasthttp.Response, bool) cache.Fetcher { return connectingFetch{} },
			}
			var resp fasthttp.Response
			g.cache.Lookup(req, &resp)
			g.cache.Fetch(ctx, req, &resp)
			*took = time.Since(began)
		}

		var leader, waiter time.Duration
		go request(time.Second, &leader)
		synctest.Wait()
		request(2*time.Second, &waiter)
		synctest.Wait()

		if leader != time.Second || waiter != connectTimeout {
			t.Errorf("the leader has left after %s and the waiter after %s, want 1s and %s",
				leader, waiter, connectTimeout)
		}
	})
}
