package overload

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
	adaptive "github.com/go-api-gateway-pro/gateway/proxy/overload"
)

// minUploadTime is the least time for which a request can hold its permit while it waits for its client, however fast
// the upstream is.
const minUploadTime = 25 * time.Millisecond

// Upload is the body stream of a request.
type Upload interface {
	// Waited reports whether the whole body has arrived, and if so, how long the gateway has waited for the client.
	// Any goroutine can call it.
	Waited() (waited time.Duration, isComplete bool)
}

// Permit takes one request through the overload protection of its upstream. Its owner calls Begin, Acquire, Forward and
// Release in this order, and must call Release even after an error. Without Begin, a Permit only forwards.
type Permit struct {
	route   *Route
	caller  caller
	request adaptive.Request
	isHeld  bool
	started time.Duration // when the request got the permit

	// decision receives whether the queued request is admitted. It is nil if the upstream had no limit.
	decision chan bool

	// The timer takes the permit away from a slow upload. Until stopTimer has returned, only the timer's function may use
	// isHeld and request.
	timer     *time.Timer
	timerDone sync.WaitGroup
}

// Begin notes the route and who has sent the request. The other methods do not use values, so the Permit can outlive
// the request.
func (p *Permit) Begin(r *Route, values reqvalue.Source, ip netip.Addr) {
	p.route = r
	p.caller = caller{value: values.Value(r.fairBy), ip: ip}
	p.request = r.template
	p.request.Class = r.classOf(p.caller)
}

// Acquire returns when the request can start. If the request must wait, it does so through queue. The error comes from
// queue, or is [problem.Overloaded].
func (p *Permit) Acquire(queue limits.Queue) error {
	r := p.route
	if r == nil || r.forwarder.ArePrimariesDown() { // a backup gets the request, or it fails at once
		return nil
	}

	// Usually, there is no limit.
	now := r.set.now()
	if r.upstream.Gate.Pass(now, &p.request) {
		p.isHeld = true
		p.started = now
		return nil
	}

	decision := make(chan bool, 1)
	p.decision = decision
	p.request.Caller = r.nameOf(p.caller)
	r.upstream.Gate.Enqueue(now, &p.request, func(admitted bool) { decision <- admitted })

	var err error
	select {
	case admitted := <-decision:
		err = p.applyDecision(admitted)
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

// applyDecision takes the permit if the queued request is admitted, and returns [limiter.ErrTooLong] if it is rejected.
func (p *Permit) applyDecision(admitted bool) error {
	if !admitted {
		return limiter.ErrTooLong
	}

	p.isHeld = true
	p.started = p.route.set.now()
	return nil
}

// waiter is a request in the queue for an overloaded upstream.
type waiter struct{ *Permit }

// Wait implements [limiter.Waiter]. If the primary backends go down meanwhile, it returns nil without a permit, so that
// a backup gets the request.
func (w waiter) Wait(ctx context.Context) error {
	var checkPrimaries <-chan time.Time
	if w.route.forwarder.HasBackups() {
		checkPrimaries = time.Tick(adaptive.TickInterval)
	}

	for {
		select {
		case admitted := <-w.decision:
			return w.applyDecision(admitted)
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
	wasQueued := w.route.upstream.Gate.Leave(w.route.set.now(), &w.request)
	if wasQueued {
		return
	}

	// The request was admitted or rejected just before. If it got a permit, return it.
	_ = w.applyDecision(<-w.decision)
	w.Release()
}

// Forward calls [proxy.Forwarder.Forward], which includes all retries, and reports the outcome to the controller. It
// releases the permit when the response header has arrived, so a slow reader or a stream holds none.
func (p *Permit) Forward(ctx context.Context, f *proxy.Forwarder, ex *proxy.Exchange) (proxy.Result, error) {
	if !p.isHeld {
		return f.Forward(ctx, ex)
	}
	set := p.route.set

	// Most upstreams finish a request even if its client disconnects. Under a limit, that work must be published, so the
	// call continues until the response header.
	if p.IsUnderLimit() && p.route.upstream.Gate.KeepsAbandoned() {
		ex.Wanted = ctx

		var reattach func()
		ctx, reattach = detach(ctx, set.stopping)
		defer reattach()
	}

	upload := p.watchUpload(ex.Request)
	result, err := f.Forward(ctx, ex)
	p.stopTimer()
	if !p.isHeld { // the upload was too slow
		return result, err
	}

	now := set.now()
	outcome := outcomeOf(result, err)
	if outcome == adaptive.Answered && ex.Wanted != nil && ex.Wanted.Err() != nil {
		outcome = adaptive.Lost // the response has come too late for its client
	}
	if upload != nil {
		// If the client has taken more than a tenth of the time, the latency says little about the upstream.
		waited, isComplete := upload.Waited()
		if !isComplete || waited > (now-p.started)/10 {
			outcome = adaptive.Inconclusive
		}
	}

	p.release(outcome)
	return result, err
}

// detach returns a context with the values and the deadline of client. Canceling client has no effect on it until
// reattach is called or stopping is canceled.
func detach(client, stopping context.Context) (ctx context.Context, reattach func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(client))

	attach := func() { context.AfterFunc(client, cancel) }
	stopWatching := context.AfterFunc(stopping, attach)

	return deadline.Inherit(ctx, client), func() {
		stopWatching()
		attach()
	}
}

// outcomeOf returns what a call says about the latency of the upstream.
func outcomeOf(result proxy.Result, err error) adaptive.Outcome {
	switch {
	case result.IsBackup || !result.WasSent:
		return adaptive.Inconclusive
	case errors.Is(err, proxy.ErrTimeout), errors.Is(err, context.Canceled):
		return adaptive.Lost
	case err != nil, result.Tries > 1, result.Status >= fasthttp.StatusBadRequest:
		return adaptive.Inconclusive
	}
	return adaptive.Answered
}

// uploadTime returns how long a request can wait for its client before it loses its permit.
func (p *Permit) uploadTime() time.Duration {
	return max(time.Duration(p.route.upstream.meanDuration.Load()), minUploadTime)
}

// watchUpload returns the body of a request if it is still arriving, and nil otherwise.
//
// Such a request loses its permit if the body is not complete after the time of an average request. So a slow upload
// blocks others no longer than any request does, and a caller cannot start more requests by making them look like
// uploads.
func (p *Permit) watchUpload(r *fasthttp.Request) Upload {
	upload, ok := r.BodyStream().(Upload)
	if !ok {
		return nil
	}

	isComplete := func() bool {
		_, isComplete := upload.Waited()
		return isComplete
	}
	if isComplete() {
		return nil
	}

	p.startTimer(p.uploadTime(), func() {
		if !isComplete() {
			p.release(adaptive.Inconclusive)
		}
	})
	return upload
}

// startTimer calls f in its own goroutine after the given time, unless stopTimer is called first.
func (p *Permit) startTimer(after time.Duration, f func()) {
	p.timerDone.Add(1)
	p.timer = time.AfterFunc(after, func() {
		defer p.timerDone.Done()
		f()
	})
}

// stopTimer stops the timer, if there is one. If its function has already started, stopTimer waits for it to return.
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

// Release returns the permit if the request still holds it. It can be called more than once.
func (p *Permit) Release() {
	p.stopTimer()
	p.release(adaptive.Inconclusive)
}

func (p *Permit) release(outcome adaptive.Outcome) {
	if !p.isHeld {
		return
	}

	p.route.upstream.Gate.Release(p.route.set.now(), &p.request, outcome)
	p.isHeld = false
}
