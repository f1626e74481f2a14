package proxy

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// Closing the pooled connection of a cancelled request looks like a stale connection, after which a GET is sent again.
func TestCancelledRequestIsNotSentAgain(t *testing.T) {
	t.Parallel()
	var slow atomic.Int32
	cancels := make(chan context.CancelFunc, 1)
	upstream := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			slow.Add(1)
			select {
			case cancel := <-cancels:
				cancel()
			default:
			}
			<-r.Context().Done()
		}
	}))
	u := newTestProxy(t, pool.Options{}).Forwarder("", configFor(upstream.URL))
	const rounds = 20
	for range rounds {
		forward(t, u, newExchange(t, get("/")))
		ctx, cancel := context.WithCancel(t.Context())
		cancels <- cancel
		if _, err := u.Forward(ctx, newExchange(t, get("/slow"))); !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want a cancellation", err)
		}
	}
	upstream.Close()
	if got := slow.Load(); got != rounds {
		t.Errorf("the upstream got %d requests, want %d", got, rounds)
	}
}
