package pipeline

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
)

// waitForTurn waits until an admitted request can start. Meanwhile, the request does not count for max_in_flight of its route,
// which protects the upstream.
func (req *request) waitForTurn(ctx context.Context, turn *limiter.Turn, buckets []limiter.Bucket) error {
	p, client := req.pipeline, req.snapshot.LimitAddr(req.client.ip)
	if !p.waiting.add(client, maxOpenPerClient(req.snapshot.Config.Server.MaxInFlight)) {
		turn.Leave()
		return req.snapshot.refusals.tooManyWaiting
	}
	defer p.waiting.remove(client)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req.inflight[1].release()
	req.inflight[1] = nil

	start := p.options.Now()
	req.client.conn.AbortWhileWaiting(abortFunc(cancel), start)
	err := turn.Wait(ctx)
	if err == nil && req.client.conn.HasDisconnected() { // a client that tries again must not cause the same effect twice
		err = context.Canceled
	}
	waited := p.options.Now().Sub(start)
	req.outcome.waited += waited
	if call := req.middleware; call != nil {
		call.timeLimit.deadline = call.timeLimit.deadline.Add(waited) // its timer does not run at the moment, see middlewareCall.next
	}
	switch {
	case errors.Is(err, limiter.ErrTooLong):
		req.outcome.rateLimit.Allowed, req.outcome.rateLimit.RetryAfter = false, time.Second // nobody knows when others end
		return req.refuseByLimit(&buckets[slices.IndexFunc(buckets, isSlotLine)])
	case errors.Is(err, limiter.ErrStops):
		return req.snapshot.refusals.stopping
	case err != nil:
		return fmt.Errorf("%w while the request waited for its turn", context.Canceled)
	}
	return req.acquireRouteInflight()
}

// waitingRequests counts the requests that wait for their turn. Each uses memory, and counts for max_in_flight of the node.
type waitingRequests struct {
	mu       sync.Mutex
	all      int
	byClient map[netip.Addr]int
}

// add counts one more request, unless the client has already so many, or all clients together have twice as many.
func (w *waitingRequests) add(client netip.Addr, mostPerClient int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byClient[client] >= mostPerClient || w.all/2 >= mostPerClient {
		return false
	}
	if w.byClient == nil {
		w.byClient = map[netip.Addr]int{}
	}
	w.all++
	w.byClient[client]++
	return true
}

func (w *waitingRequests) remove(client netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all--
	if w.byClient[client]--; w.byClient[client] == 0 {
		delete(w.byClient, client)
	}
}
