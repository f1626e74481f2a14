package proxy

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// Closing the pooled connection of a cancelled request looks like a stale connection, after which a GET is sent again.
func TestCancelledRequestIsNotSentAgain(t *testing.T) {
	t.Parallel()
	// The upstream cancels a request to /slow when it arrives, as if its client had left, and does not respond.
	var slowRequests atomic.Int32
	cancels := make(chan context.CancelFunc, 1)
	upstream := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/slow" {
			return
		}
		slowRequests.Add(1)
		select {
		case cancel := <-cancels:
			cancel()
		default: // the request was sent again
		}
		<-r.Context().Done()
	}))
	route := newTestRoute(t, upstream.URL)

	const rounds = 20 // a second request would race with the cancellation
	for range rounds {
		mustGet(t, route, "/") // leaves a connection in the pool

		ctx, cancel := context.WithCancel(t.Context())
		cancels <- cancel
		if _, err := route.Forward(ctx, newExchange(t, get("/slow"))); !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want a cancellation", err)
		}
	}

	upstream.Close() // waits for all handlers
	if got := slowRequests.Load(); got != rounds {
		t.Errorf("the upstream got %d requests to /slow, want %d", got, rounds)
	}
}
