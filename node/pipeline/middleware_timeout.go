package pipeline

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/go-api-gateway-pro/gateway/proxy"
)

// timeLimit is the time that the functions and the upstream have together.
type timeLimit struct {
	ctx      context.Context // ends with the time, with the response, or when the client has disconnected
	cancel   context.CancelFunc
	timeout  time.Duration
	deadline time.Time
	timer    *time.Timer
	isUp     atomic.Bool
}

func newTimeLimit(parent context.Context, timeout time.Duration) *timeLimit {
	t := &timeLimit{timeout: timeout, deadline: time.Now().Add(timeout)}
	t.ctx, t.cancel = context.WithCancel(parent)
	t.timer = time.AfterFunc(timeout, func() {
		t.isUp.Store(true)
		t.cancel()
	})
	return t
}

// pause stops the clock until the result is called, for example while the client sends the body.
func (t *timeLimit) pause() (resume func()) {
	start := time.Now()
	t.timer.Stop()
	return func() {
		t.deadline = t.deadline.Add(time.Since(start))
		t.start()
	}
}

func (t *timeLimit) start() { t.timer.Reset(time.Until(t.deadline)) }

// limitExchange gives an exchange the time that the functions have left, and aborts it when they end before it. The result must be called
// after the exchange.
func (call *middlewareCall) limitExchange(exchange *proxy.Exchange) (stop func()) {
	exchange.Deadline = call.timeLimit.deadline
	call.req.client.conn.AbortOnDisconnect(abortFunc(func() {
		exchange.Abort()
		call.timeLimit.cancel() // functions that run after c.Next use it
	}), call.req.start)
	aborted := make(chan struct{})
	stopAborting := context.AfterFunc(call.timeLimit.ctx, func() {
		exchange.Abort()
		close(aborted)
	})
	return func() {
		if !stopAborting() {
			<-aborted // the exchange will be used for another request
		}
	}
}
