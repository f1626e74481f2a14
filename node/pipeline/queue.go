package pipeline

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Wait implements [limits.Queue]. It waits until an admitted request can start.
func (req *request) Wait(waiter limiter.Waiter) error {
	p := req.pipeline
	c := req.snapshot.Config
	if most := maxQueued(&c.Server); p.inflight.queued.Add(1) > int64(most) {
		p.inflight.queued.Add(-1)
		waiter.Leave()
		return problem.Overloaded.Because("too many requests are queued; %d can wait, because %w", most, explainCapacity(c))
	}
	defer p.inflight.queued.Add(-1)
	defer req.conn.WatchWhileQueued()()

	start := p.options.Now()
	err := waiter.Wait(req.ctx)
	waited := p.options.Now().Sub(start)
	req.outcome.waited += waited
	req.postponeDeadline(waited)
	switch {
	case errors.Is(err, limiter.ErrTooLong):
		return err
	case errors.Is(err, limiter.ErrStops):
		return problem.Overloaded.Because("the node began to shut down while the request was queued; %s is %d",
			setting.Path("server.drain_timeout_ms"), c.Server.DrainTimeoutMS)
	case err != nil:
		return fmt.Errorf("%w while the request was queued", context.Canceled)
	}
	return nil
}

// passGate queues the request while the upstream is overloaded, until it gets a permit.
func (req *request) passGate() error {
	if req.route.Protection == nil {
		return nil
	}
	before := req.outcome.waited
	req.permit.Begin(req.route.Protection, req, req.Client.IP)
	err := req.permit.Acquire(req)
	// Unlike checkConnectedAfterQueue, this reads no body: a slow client would hold the permit meanwhile.
	if err == nil && req.outcome.waited > before && req.conn.HasDisconnected() {
		err = fmt.Errorf("%w while the request was queued", context.Canceled)
	}
	if err != nil {
		req.permit.Release()
	}
	return err
}

// refundIfOverloaded returns err. A request that was rejected at the gate of its upstream costs its caller nothing.
func (req *request) refundIfOverloaded(err error) error {
	if errors.Is(err, problem.Overloaded) {
		req.limits.RevokeAdmission()
	}
	return err
}

// postponeDeadline excludes time spent queued or uploading from timeout_ms.
func (req *request) postponeDeadline(by time.Duration) {
	if !req.deadline.IsZero() {
		req.deadline = req.deadline.Add(by)
	}
}

// maxReadAhead is more than the socket buffers of both sides hold, so it is all that a client can have sent
// before it left.
const maxReadAhead = 16 << 20

// checkConnectedAfterQueue returns an error if the client has given up while its request waited. It will probably try
// again, which must not have the same effect twice.
//
// Over HTTP/1.1, the end of the connection arrives after the body. So the body is read first, as far as memory allows.
func (req *request) checkConnectedAfterQueue() error {
	if req.outcome.waited == 0 {
		return nil
	}
	if err := req.prepareBody(); err != nil {
		return err
	}
	if req.http.Request.IsBodyStream() && !req.body.noMinRate && !req.conn.IsHTTP2() {
		before := req.body.waited
		if _, err := req.body.readAhead(maxReadAhead, req.ReserveMemory); err != nil && !errors.Is(err, problem.Overloaded) {
			return err
		}
		req.postponeDeadline(req.body.waited - before)
	}
	if req.conn.HasDisconnected() {
		return fmt.Errorf("%w while the request was queued", context.Canceled)
	}
	return nil
}
