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
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// waitForTurn waits until an admitted request can start. Meanwhile, the request does not count for max_in_flight of its route,
// which protects the upstream.
func (req *request) waitForTurn(turn *limiter.Turn, buckets []limiter.Bucket) error {
	p, client := req.pipeline, req.snapshot.LimitAddr(req.Client.IP)
	if !p.waiting.add(client, maxOpenPerClient(req.snapshot.Config.Server.MaxInFlight)) {
		turn.Leave()
		return req.snapshot.refusals.tooManyWaiting
	}
	defer p.waiting.remove(client)
	defer req.conn.WatchClosely()()
	req.inflight[1].release()
	req.inflight[1] = nil

	start := p.options.Now()
	err := turn.Wait(req.context)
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

// maxReadAhead is more than the socket buffers of both sides hold, so it is all that a client can have sent before it left.
const maxReadAhead = 16 << 20

// checkConnectedAfterQueue returns an error if the client has given up while its request waited. It will probably try again,
// which must not have the same effect twice.
//
// Over HTTP/1.1, the end of the connection arrives behind the body. So that is read first, as far as there is memory for it.
func (req *request) checkConnectedAfterQueue() error {
	if req.outcome.waited == 0 {
		return nil
	}
	if err := req.prepareBody(); err != nil {
		return err
	}
	if req.ctx.Request.IsBodyStream() && !req.body.noMinRate && !req.conn.IsHTTP2() {
		if _, err := req.body.readAhead(maxReadAhead, req.reserveMemory); err != nil && !errors.Is(err, problem.Overloaded) {
			return err
		}
	}
	if req.conn.HasDisconnected() {
		return fmt.Errorf("%w while the request waited for its turn", context.Canceled)
	}
	return nil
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
