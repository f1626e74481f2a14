package cache_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/cache"
)

// slowReader needs an hour for each 1xx response.
type slowReader struct{ received atomic.Int32 }

func (r *slowReader) SendInterim(*fasthttp.ResponseHeader) {
	r.received.Add(1)
	time.Sleep(time.Hour)
}

// Only the client that has caused the fetch gets its 1xx responses. If it is slow, the others do not wait for it.
func TestInterimResponsesAreForTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proxy := newGateway(1*MiB, respondOK("Cache-Control: max-age=60"))
		defer proxy.cache.Close()
		delayUpstream(proxy, time.Second)
		reader := new(slowReader)
		proxy.interim = new(fasthttp.ResponseHeader) // the upstream sends a 1xx before each response
		proxy.interimSender = reader

		leader := start(t, proxy, "GET /")
		waiters := startMany(t, proxy, 9, "GET /")

		for _, waiter := range waiters {
			waiter.wait()
			// A waiter needs a second. The minute is slack, far below the leader's hour.
			if waiter.outcome != cache.Collapsed || waiter.took > time.Minute {
				t.Errorf("a waiter got a %s after %s (error %v), want a collapsed response within a minute",
					waiter.outcome, waiter.took, waiter.err)
			}
		}
		leader.wait()
		if got := reader.received.Load(); got != 1 {
			t.Errorf("%d clients got the 1xx response, want 1", got)
		}
	})
}
