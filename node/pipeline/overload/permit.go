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

// minUploadTime is the lower bound of [Permit.uploadTime], for upstreams that respond very quickly.
const minUploadTime = 25 * time.Millisecond

// Upload is the body stream of a request.
type Upload interface {
	// Waited reports whether the whole body has arrived, and if so, how long the gateway has waited for the client.
	// Any goroutine can call it.
	Waited() (waited time.Duration, isComplete bool)
}

// Permit takes one request through the overload protection of its upstream. Its owner calls Begin, Acquire, Forward and
// Release in this order, and must call Release even after an error. On a route without overload protection, skip Begin:
// Forward then just forwards, and the other methods do nothing.
type Permit struct {
	route   *Route
	caller  caller
	request adaptive.Request
	isHeld  bool
	started time.Duration // when the request got the permit

	// decision receives true when the queued request is admitted, and false when it is rejected. It is nil if the
	// upstream had no concurrency limit, so that the request was never queued.
	decision chan bool

	// timer releases the permit if an upload is too slow, see [Permit.watchUpload]. Its function runs in another
	// goroutine and uses isHeld and request, so nothing else may touch these fields until stopTimer has returned.
	timer     *time.Timer
	timerDone sync.WaitGroup
}

// Begin records the route and the caller. It does not keep a reference to values, so the Permit can outlive the
// request.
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

	// Fast path: unless the upstream is overloaded, it has no concurrency limit, and the request gets a permit at once.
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

// WasLimited reports whether Acquire has checked the request against a concurrency limit of the upstream.
func (p *Permit) WasLimited() bool { return p.decision != nil }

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

	// The request is no longer queued, because it was admitted or rejected at the same moment. If it got a permit,
	// release that.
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

	// Most upstreams keep working on a request after its client has disconnected. If the call were canceled then, its
	// permit would go to the next request, and the upstream would have more work than the limit allows. So let the call
	// continue until the response header arrives. ex.Wanted still prevents retries for a client that has left.
	if p.WasLimited() && p.route.upstream.Gate.KeepsAbandoned() {
		ex.Wanted = ctx

		var reattach func()
		ctx, reattach = detach(ctx, set.stopping)
		defer reattach()
	}

	upload := p.watchUpload(ex.Request)
	result, err := f.Forward(ctx, ex)
	p.stopTimer()
	if !p.isHeld { // the timer of watchUpload has already released the permit
		return result, err
	}

	now := set.now()
	outcome := outcomeOf(result, err)
	if outcome == adaptive.Answered && ex.Wanted != nil && ex.Wanted.Err() != nil {
		outcome = adaptive.Lost // the response has come too late for its client
	}
	if upload != nil {
		// If the gateway has waited for the upload for more than a tenth of the time, the latency reflects the client's
		// speed, so do not use it as a sample.
		waited, isComplete := upload.Waited()
		if !isComplete || waited > (now-p.started)/10 {
			outcome = adaptive.Inconclusive
		}
	}

	p.release(outcome)
	return result, err
}

// detach returns a context with the values and the deadline of client, which at first is not canceled with client. Once
// reattach is called or stopping is canceled, it follows the cancellation of client again.
func detach(client, stopping context.Context) (ctx context.Context, reattach func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(client))

	attach := func() { context.AfterFunc(client, cancel) }
	stopWatching := context.AfterFunc(stopping, attach)

	return deadline.Inherit(ctx, client), func() {
		stopWatching()
		attach()
	}
}

// outcomeOf classifies a finished call for the controller: as a valid latency sample, as lost to a timeout or a
// disconnect, or as inconclusive. Errors, retries and backups are inconclusive, because their latency does not reflect
// the load on the upstream.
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

// uploadTime returns how long a request may keep its permit while its body is still arriving: as long as an average
// request holds a permit, but at least minUploadTime.
func (p *Permit) uploadTime() time.Duration {
	return max(time.Duration(p.route.upstream.meanDuration.Load()), minUploadTime)
}

// watchUpload starts a timer that releases the permit if the request body is still incomplete after
// [Permit.uploadTime]. It returns the body, and the caller must call stopTimer. If the body is already complete, it
// starts no timer and returns nil.
//
// The request itself continues without the permit. So a slow upload blocks other requests no longer than an average
// request does. It does not free its permit sooner either, so a caller cannot get more requests through by disguising
// them as uploads.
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
