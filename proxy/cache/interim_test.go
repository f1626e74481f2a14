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
		g := newGateway(1<<20, newSlow("max-age=60").forward)
		defer g.cache.Close()
		reader := new(slowReader)
		g.interim = new(fasthttp.ResponseHeader)
		g.interimSender = reader
		clients := connectMany(g, 10)
		for _, c := range clients[1:] {
			<-c.done
			if c.outcome != cache.Collapsed || c.took > time.Minute {
				t.Errorf("another client got a %s after %s, %v", c.outcome, c.took, c.err)
			}
		}
		<-clients[0].done
		if n := reader.received.Load(); n != 1 {
			t.Errorf("%d clients got the 1xx response, want 1", n)
		}
	})
}
