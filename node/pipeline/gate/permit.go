package gate

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// minClientTime is how long a request can wait for its client with a permit, however fast the upstream is.
const minClientTime = 25 * time.Millisecond

// Upload is the body stream of a request.
type Upload interface {
	// Waited reports whether the whole body has arrived, and if so, how long the gateway has waited for the client.
	// Any goroutine can call it.
	Waited() (waited time.Duration, isComplete bool)
}

// Permit takes one request through the gate of its upstream. Its owner calls Begin, Acquire, Forward and Release in
// this order, and Release in any case. The zero Permit has no gate, and only forwards.
type Permit struct {
	route   *Route
	caller  caller
	request overload.Request
	isHeld  bool
	started time.Duration // when the request got the permit

	decision chan bool // from the gate; nil: there was no limit

	// The timer takes the permit from a slow client. While it runs, isHeld and request belong to it.
	timer     *time.Timer
	timerDone sync.WaitGroup
}

// Begin reads who has sent the request. The later methods need nothing of the request, so they can outlive it.
func (p *Permit) Begin(r *Route, values reqvalue.Source, ip netip.Addr) {
	p.route, p.caller, p.request = r, caller{values.Value(r.fairBy), ip}, r.template
	p.request.Class = r.classOf(p.caller)
}

// Acquire returns when the request can start. If it must wait, it does so through the queue. The error comes from the
// queue, or is [problem.Overloaded].
func (p *Permit) Acquire(queue limits.Queue) error {
	r := p.route
	if r == nil || r.forwarder.ArePrimariesDown() { // a backup gets the request, or it fails at once
		return nil
	}
	now := r.set.now()
	if r.upstream.Gate.Pass(now, &p.request) {
		p.isHeld = true
		p.started = now
		return nil
	}
	decision := make(chan bool, 1)
	p.decision, p.request.Caller = decision, r.nameOf(p.caller)
	r.upstream.Gate.Enqueue(now, &p.request, func(admitted bool) { decision <- admitted })
	var err error
	select {
	case admitted := <-decision:
		err = p.follow(admitted)
	default:
		err = queue.Wait(waiter{p})
	}
	if errors.Is(err, limiter.ErrTooLong) {
		return r.errRejected
	}
	return err
}

// IsUnderLimit reports whether the upstream had a limit when Acquire was called.
func (p *Permit) IsUnderLimit() bool { return p.decision != nil }

// follow takes note of the decision of the gate.
func (p *Permit) follow(admitted bool) error {
	if !admitted {
		return limiter.ErrTooLong
	}
	p.isHeld, p.started = true, p.route.set.now()
	return nil
}

// waiter is a request in the queue of a gate.
type waiter struct{ *Permit }

// Wait implements [limiter.Waiter].
func (w waiter) Wait(ctx context.Context) error {
	var checkPrimaries <-chan time.Time
	if w.route.forwarder.HasBackups() {
		checkPrimaries = time.Tick(overload.TickInterval)
	}
	for {
		select {
		case admitted := <-w.decision:
			return w.follow(admitted)
		case <-ctx.Done():
			w.Leave()
			return ctx.Err()
		case <-w.route.set.stopping.Done():
			w.Leave()
			return limiter.ErrStops
		case <-checkPrimaries:
			if w.route.forwarder.ArePrimariesDown() {
				w.Leave()
				return nil
			}
		}
	}
}

// Leave implements [limiter.Waiter].
func (w waiter) Leave() {
	if !w.route.upstream.Gate.Leave(w.route.set.now(), &w.request) {
		_ = w.follow(<-w.decision) // the gate was faster
		w.Release()
	}
}

// Forward is [proxy.Forwarder.Forward] with all its retries. The permit is released with the header of the response,
// so a slow reader or a stream holds none.
func (p *Permit) Forward(ctx context.Context, f *proxy.Forwarder, ex *proxy.Exchange) (proxy.Result, error) {
	if !p.isHeld {
		return f.Forward(ctx, ex)
	}
	gate := &p.route.upstream.Gate
	set := p.route.set
	if p.IsUnderLimit() && gate.KeepsAbandoned() {
		var reattach func()
		ex.Wanted = ctx
		ctx, reattach = detach(ctx, set.stopping)
		defer reattach()
	}
	upload := p.watchUpload(ex.Request)
	result, err := f.Forward(ctx, ex)
	p.stopTimer()
	if !p.isHeld {
		return result, err
	}

	now := set.now()
	outcome := outcomeOf(result, err)
	if outcome == overload.Answered && ex.Wanted != nil && ex.Wanted.Err() != nil {
		outcome = overload.Lost // the response has come too late for its client
	}
	if upload != nil {
		if waited, isComplete := upload.Waited(); !isComplete || waited > (now-p.started)/10 {
			outcome = overload.Inconclusive // the latency is the client's
		}
	}
	p.release(outcome)
	return result, err
}

// detach returns a context that does not end with client until reattach is called, or until stopping ends.
func detach(client, stopping context.Context) (ctx context.Context, reattach func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(client))
	attach := func() { context.AfterFunc(client, cancel) }
	stop := context.AfterFunc(stopping, attach)
	return deadline.Inherit(ctx, client), func() { stop(); attach() }
}

// outcomeOf returns what a call says about the latency of the upstream.
func outcomeOf(result proxy.Result, err error) overload.Outcome {
	switch {
	case result.IsBackup || !result.WasSent:
		return overload.Inconclusive
	case errors.Is(err, proxy.ErrTimeout), errors.Is(err, context.Canceled):
		return overload.Lost
	case err != nil, result.Tries > 1, result.Status >= fasthttp.StatusBadRequest:
		return overload.Inconclusive
	}
	return overload.Answered
}

// clientTime returns how long a request can wait for its client before it loses its permit.
func (p *Permit) clientTime() time.Duration {
	return max(time.Duration(p.route.upstream.meanDuration.Load()), minClientTime)
}

// watchUpload returns the body of a request if it is still arriving. Such a request loses its permit if the body is
// not complete after the time of an average request. So a slow upload blocks others no longer than any request does,
// and a caller gets no more requests through the gate by making them look like uploads.
func (p *Permit) watchUpload(r *fasthttp.Request) Upload {
	upload, ok := r.BodyStream().(Upload)
	if !ok {
		return nil
	}
	isComplete := func() bool { _, isComplete := upload.Waited(); return isComplete }
	if isComplete() {
		return nil
	}
	p.startTimer(p.clientTime(), func() {
		if !isComplete() {
			p.release(overload.Inconclusive)
		}
	})
	return upload
}

func (p *Permit) startTimer(after time.Duration, f func()) {
	p.timerDone.Add(1)
	p.timer = time.AfterFunc(after, func() { defer p.timerDone.Done(); f() })
}

func (p *Permit) stopTimer() {
	if p.timer == nil {
		return
	}
	if p.timer.Stop() {
		p.timerDone.Done()
	}
	p.timerDone.Wait()
	p.timer = nil
}

// Release returns the permit if the request still holds it.
func (p *Permit) Release() {
	p.stopTimer()
	p.release(overload.Inconclusive)
}

func (p *Permit) release(outcome overload.Outcome) {
	if !p.isHeld {
		return
	}
	p.route.upstream.Gate.Release(p.route.set.now(), &p.request, outcome)
	p.isHeld = false
}
