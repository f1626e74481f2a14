package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

// minTimeFraction is the part of timeout_ms, or of a shorter retry.try_timeout_ms, that an attempt must have had before
// its timeout counts as a failure of the upstream: a tenth.
const minTimeFraction = 10

// Forward sends ex.Request and fills ex.Response. A response with an error status is not an error: if no retry is left,
// the client receives it. On error, ex.Response is empty.
//
// The end of ctx ends everything: waiting for a free connection, an attempt, the backoff, and a streamed response after
// Forward has returned. timeout_ms only lasts until the response header, and is extended by the duration of an upload.
// For streamed bodies, idle_timeout_ms applies.
func (f *Forwarder) Forward(ctx context.Context, ex *Exchange) (Result, error) {
	call := forwardCall{Forwarder: f, ctx: ctx, ex: ex, began: time.Now(), isUpload: ex.Request.IsBodyStream()}
	call.deadline = cmp.Or(ex.Deadline, call.began.Add(f.timeout))
	if end, ok := ctx.Deadline(); ok && end.Before(call.deadline) {
		call.deadline = end
	}
	call.retryable = !call.isUpload && slices.Contains(f.config.Retry.Methods, string(ex.Request.Header.Method()))
	call.out = transport.Request{
		Request:     fasthttp.AcquireRequest(),
		IdleTimeout: time.Duration(f.config.IdleTimeoutMS) * time.Millisecond,
		Client:      ex.Client.LimitAddr,
		ID:          ex.RequestID,
		Upgrade:     ex.Upgrade,
		Interim:     ex.Interim,
	}
	defer fasthttp.ReleaseRequest(call.out.Request)
	f.rewriteRequest(ex, &call.out)
	if err := call.run(); err != nil {
		ex.Response.Reset()
		return call.result, err
	}
	call.rewriteResponse()
	return call.result, nil
}

// forwardCall is the state of one call of Forward.
type forwardCall struct {
	*Forwarder
	ctx       context.Context
	ex        *Exchange
	out       transport.Request // what the upstream receives
	began     time.Time
	deadline  time.Time
	retryable bool // the method may be repeated, and the body is buffered
	isUpload  bool // the body is streamed, so it can be sent only once
	// onlyBackups means that the retry budget is used up, see waitForRetry.
	onlyBackups bool
	// isTranslated means that out was translated from gRPC-Web to gRPC.
	isTranslated bool
	// routeHeader is the header of out without the rules of the current upstream, or nil if that has none.
	routeHeader *fasthttp.RequestHeader

	result     Result
	sentAfter  time.Duration    // from began until the last attempt had left the queue for connections
	last       transport.Result // result of the last attempt
	candidates *candidateSet    // from which the last attempt was selected
	current    *candidate       // backend of the last attempt
	tried      [4]*pool.Backend // ring buffer of the latest attempts
}

// run makes attempts until one has a final result.
func (f *forwardCall) run() error {
	for {
		if err := cmp.Or(f.ex.Wanted, f.ctx).Err(); errors.Is(err, context.Canceled) {
			return fmt.Errorf("cannot forward to %s: %w", f.Name(), err)
		}
		if f.result.Tries == 0 && !f.began.Before(f.deadline) {
			return fmt.Errorf("cannot forward to %s before the first attempt: %w", f.Name(), f.timeoutError())
		}
		next, ticket, err := f.pick()
		if err != nil && f.result.Tries == 0 {
			return err
		} else if err != nil {
			return f.finalError() // no backend is left for a retry, so the last result stands
		}
		if addressChanged := f.attempt(next, ticket); !addressChanged && !f.waitForRetry() {
			return f.finalError()
		}
	}
}

// attempt sends the request to one backend, and records the result. addressChanged means that no connection could be
// opened, and that the upstream has other addresses now. The request is then sent to one of them at once.
func (f *forwardCall) attempt(c *candidate, ticket pool.Ticket) (addressChanged bool) {
	if f.last.Body != nil {
		_ = f.ex.Response.CloseBodyStream() // discard the response that is being retried
		f.ex.Output = Output{}              // otherwise the next response would count as cut short
	}
	if f.result.Tries == 0 {
		c.upstream.Retries.Deposit(f.config.Retry.BudgetRatio)
	} else {
		f.sentAfter = time.Since(f.began)
		c.upstream.Metrics.Retries.Inc()
		// A client whose requests fail everywhere must not take the idle backup away from others.
		ticket.IgnoreFailure = c.upstream.isBackup
	}
	ticket.IgnoreFailure = ticket.IgnoreFailure || f.ignoresFailures
	f.current, f.tried[f.result.Tries%len(f.tried)] = c, c.Backend
	f.result.Tries++
	f.result.Upstream = c.Addr
	f.result.IsBackup = c.upstream.isBackup
	f.last = transport.Result{Outcome: transport.Aborted} // in case of a panic
	defer f.recordAttempt(c, ticket)

	f.undoUpstreamRules()
	f.setURL(f.ex, &f.out.Header, c.upstream.url)
	span := f.startSpan(c)
	f.send(c)
	f.result.Status, f.result.HasUpstreamFailed = f.last.Status, f.last.Outcome.IsUpstreamFailure()
	if f.last.Status == fasthttp.StatusTooManyRequests && c.upstream.hasSharedAccount {
		f.recordAccountLimit(c)
	}
	c.upstream.Metrics.CountAttempt(&f.last)
	endSpan(span, &f.last)
	addressChanged = f.last.Outcome == transport.DialFailed && !slices.Contains(*c.upstream.Backends(), c.Backend)
	f.last.Inconclusive = f.last.Inconclusive || addressChanged
	return addressChanged
}

// send waits for a free connection, makes the round trip and sets f.last. If a pooled connection turns out to be
// closed, it tries once more. This does not count as a retry.
func (f *forwardCall) send(c *candidate) {
	ex, client := f.ex, f.ex.Client.LimitAddr
	var timeLeft time.Duration
	f.out.Deadline, timeLeft = f.tryDeadline()
	waited, err := c.Conns.Acquire(f.ctx, client, timeLeft)
	f.result.Waited += waited
	f.sentAfter += waited
	if err != nil {
		f.last = transport.Result{Outcome: transport.NoFreeConn, Err: err}
		if errors.Is(err, budget.ErrPerClient) {
			f.last.Outcome = transport.ClientLimited
		} else if errors.Is(f.ctx.Err(), context.Canceled) {
			f.last.Err = context.Canceled
		}
		return
	}
	isHandedOver := false // a body or tunnel releases the connection at its end
	defer func() {
		if !isHandedOver {
			c.Conns.Release(client)
		}
	}()

	f.adaptTo(c.upstream)
	f.roundTrip(c)
	if f.last.StaleConn && f.canResend() {
		f.roundTrip(c)
	}
	f.excuse(timeLeft)

	body := f.last.Body
	if f.isTranslated && c.upstream.Address.HTTP2 && f.last.Outcome == transport.Answered {
		body = translateGRPCWebResponse(ex.GRPC, ex.Response, body)
	}
	ex.Tunnel = f.last.Tunnel
	if body == nil && ex.Tunnel == nil {
		return
	}
	// WebSockets and event streams stay open without work for the backend, so they no longer count as connections to
	// it; server.max_in_flight_per_client bounds them. The response to a POST request, or one with a cost, is work,
	// such as the output of a language model.
	staysOpen := ex.Tunnel != nil || bytes.HasPrefix(ex.Response.Header.ContentType(), []byte("text/event-stream"))
	release := func() {}
	isHandedOver = !staysOpen || !f.out.Header.IsGet() || ex.OnBody != nil
	if isHandedOver {
		release = func() { c.Conns.Release(client) }
	}
	if ex.Tunnel != nil {
		ex.Tunnel.OnClose = release
		return
	}
	size := max(ex.Response.Header.ContentLength(), -1)
	ex.Response.SetBodyStream(&responseBody{
		ctx:         f.ctx,
		ex:          ex,
		source:      body,
		size:        size,
		idleTimeout: f.out.IdleTimeout,
		release:     release,
	}, size)
	ex.Response.ImmediateHeaderFlush = true // the first byte of the body may take long
}

// roundTrip sets f.last. Quotas depend on WasSent, so it is noted before excuse or a second round trip replaces the
// outcome.
func (f *forwardCall) roundTrip(c *candidate) {
	f.last = c.transport.RoundTrip(f.ctx, f.out, f.ex.Response)
	f.result.WasSent = f.result.WasSent || f.last.WasSent()
}

// excuse marks a failure that the client has caused, so that it does not count against the backend. timeLeft is the
// time that the attempt had.
func (f *forwardCall) excuse(timeLeft time.Duration) {
	last := &f.last
	hasFailed := last.Outcome != transport.Answered
	if hasFailed && errors.Is(f.ctx.Err(), context.Canceled) {
		last.Outcome = transport.Aborted
	}
	if end, ok := f.ctx.Deadline(); ok && !time.Now().Before(end) {
		last.Inconclusive = true // the client has chosen the deadline
		if hasFailed {
			// The context has closed the connection, or a gRPC server has ended the call.
			last.Outcome = transport.TimedOut
		}
	}
	if last.Status == fasthttp.StatusBadGateway && f.ex.Destination != "" {
		last.Inconclusive = true // the server thinks that Destination names another server (RFC 4918 section 9.8.5)
	}
	tryTimeout := cmp.Or(time.Duration(f.config.Retry.TryTimeoutMS)*time.Millisecond, f.timeout)
	if last.Outcome == transport.TimedOut && timeLeft < min(f.timeout, tryTimeout)/minTimeFraction {
		last.Inconclusive = true
	}
}

// finalError converts the result of the last attempt to the error of Forward.
func (f *forwardCall) finalError() error {
	kind := ErrUpstream
	switch f.last.Outcome {
	case transport.Answered:
		return nil
	case transport.TimedOut:
		kind = f.timeoutError()
	case transport.NoFreeConn:
		limits := f.current.Conns.Config()
		kind = setting.Errorf("%w, %s is %d, connections.wait_ms is %d", ErrNoBackend, setting.OfRoute("connections.max"), limits.Max, limits.WaitMS)
		if time.Until(f.deadline) <= 0 {
			kind = f.timeoutError()
		}
	case transport.ClientLimited:
		limit := f.current.Conns.Config().MaxPerClient
		return setting.Errorf("cannot forward to %s: %w, %s is %d", f.result.Upstream, ErrClientLimit, setting.OfRoute("connections.max_per_client"), limit)
	case transport.ClientBodyFailed, transport.RequestTooLarge:
		return fmt.Errorf("cannot forward to %s: %w", f.result.Upstream, f.last.Err)
	case transport.Aborted:
		kind = context.Canceled
	}
	return fmt.Errorf("cannot forward to %s: %w (%s): %w", f.result.Upstream, kind, f.last.Outcome, f.last.Err)
}

// timeoutError returns [ErrTimeout] with the setting whose time has passed.
func (f *forwardCall) timeoutError() error {
	now := time.Now()
	if end, ok := f.ctx.Deadline(); ok && !now.Before(end) && end.Before(cmp.Or(f.ex.Deadline, f.began.Add(f.timeout))) {
		return fmt.Errorf("%w, grpc-timeout of the client or the deadline of a middleware is shorter than timeout_ms", ErrTimeout)
	}
	switch {
	case f.config.Retry.TryTimeoutMS > 0 && !f.isUpload && now.Before(f.deadline):
		return setting.Errorf("%w, %s is %d", ErrTimeout, setting.OfRoute("retry.try_timeout_ms"), f.config.Retry.TryTimeoutMS)
	case f.isUpload:
		return setting.Errorf("%w, %s is %d, and idle_timeout_ms is %d during the upload", ErrTimeout, setting.OfRoute("timeout_ms"), f.config.TimeoutMS, f.config.IdleTimeoutMS)
	}
	return setting.Errorf("%w, %s is %d", ErrTimeout, setting.OfRoute("timeout_ms"), f.config.TimeoutMS)
}
