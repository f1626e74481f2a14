package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// Forwarder forwards the requests of one route. It is safe for concurrent use. See
// [Proxy.Forwarder].
type Forwarder struct {
	backends    *Proxy
	upstreams   []routeUpstream // at least one, backups last
	hasBackups  bool
	config      UpstreamConfig
	timeout     time.Duration
	backoff     time.Duration
	idleTimeout time.Duration
	headers     rewrite.CompiledRules

	cachedCandidates atomic.Pointer[candidateSet]
	rrOffset         atomic.Uint32 // for round robin
}

// Name returns the host:port of the first upstream, with https:// if it uses TLS. It is the value
// of the upstream label in metrics.
func (u *Forwarder) Name() string { return u.upstreams[0].pool.name }

// IsOpen reports whether the breakers of all addresses are open, so that only probes are sent.
func (u *Forwarder) IsOpen() bool {
	all := u.loadCandidates().all
	return len(all) > 0 && !slices.ContainsFunc(all, func(c *candidate) bool { return !c.breaker.IsOpen() })
}

// HasBackend reports whether requests can go to a backend, by its name in [Proxy.Breakers].
func (u *Forwarder) HasBackend(name string) bool {
	return slices.ContainsFunc(u.loadCandidates().all, func(c *candidate) bool { return c.name == name })
}

// UsesHTTP2 reports whether the first upstream speaks HTTP/2.
func (u *Forwarder) UsesHTTP2() bool { return u.upstreams[0].pool.key.http2 }

// Forward sends ex.Request and fills ex.Response. A response with an error status is not an error:
// if no retry is left, the client receives it. On error, ex.Response is empty.
//
// The end of ctx ends everything: waiting for a free connection, an attempt, the backoff, and a streamed
// response after Forward has returned. timeout_ms only lasts until the response header, and is
// extended by the duration of an upload. For streamed bodies, idle_timeout_ms applies.
func (u *Forwarder) Forward(ctx context.Context, ex *Exchange) (Result, error) {
	f := forwardCall{Forwarder: u, ctx: ctx, ex: ex, began: time.Now()}
	f.deadline = u.deadline(ctx, ex, f.began)
	f.isUpload = ex.Request.IsBodyStream()
	f.retryable = !f.isUpload && slices.Contains(u.config.Retry.Methods, string(ex.Request.Header.Method()))
	if u.config.Balance == balanceHash {
		f.keyHash = u.hashKey(ex)
	}
	ex.ctx, ex.upstream, ex.outbound = ctx, u, fasthttp.AcquireRequest()
	defer fasthttp.ReleaseRequest(ex.outbound)
	u.rewriteRequest(ex)
	if err := f.run(); err != nil {
		ex.Response.Reset()
		return f.result, err
	}
	if len(ex.Response.Header.Peek("Date")) == 0 && !f.current.pool.key.http2 {
		rewrite.AddDate(&ex.Response.Header, u.backends.options.Now())
	}
	f.rewriteResponse()
	if ex.Tunnel != nil {
		setUpgrade(&ex.Response.Header)
	}
	return f.result, nil
}

func (u *Forwarder) deadline(ctx context.Context, ex *Exchange, now time.Time) time.Time {
	deadline := cmp.Or(ex.Deadline, now.Add(u.timeout))
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	return deadline
}

// forwardCall is the state of one call of Forward.
type forwardCall struct {
	*Forwarder
	ctx       context.Context
	ex        *Exchange
	began     time.Time
	deadline  time.Time
	retryable bool
	isUpload  bool   // the body is streamed, so it can be sent only once
	keyHash   uint64 // for Balance hash
	// onlyBackups means that the retry budget is used up, see switchToBackup.
	onlyBackups bool

	result       Result
	last         attemptResult
	scheme       string        // of the last attempt
	candidateSet *candidateSet // used by the last pick
	current      *candidate    // backend of the last attempt
	tried        [4]*backend   // ring buffer of the latest attempts
}

func (f *forwardCall) run() error {
	for {
		next, ticket, err := f.pickNext()
		if err != nil {
			return err
		}
		if next == nil {
			return f.finalError()
		}
		f.attempt(next, ticket)
		if !f.last.staleAddress && !f.waitForRetry() {
			return f.finalError()
		}
	}
}

// pickNext selects a backend. If there is none, that is an error before the first attempt. Later it returns nil without an error,
// and the result of the last attempt stands.
func (f *forwardCall) pickNext() (*candidate, breaker.Ticket, error) {
	if err := f.ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, breaker.Ticket{}, fmt.Errorf("cannot forward to %s: %w", f.Name(), err)
	}
	if f.result.Tries == 0 && !f.began.Before(f.deadline) {
		return nil, breaker.Ticket{}, fmt.Errorf("cannot forward to %s before the first attempt: %w", f.Name(), f.timeoutError())
	}
	set, err := f.waitForCandidates(f.ctx, f.deadline)
	f.candidateSet = set
	if err == nil {
		if next, ticket, ok := f.pick(set); ok {
			return next, ticket, nil
		}
		err = f.openError(set)
	}
	if f.result.Tries > 0 {
		err = nil
	}
	return nil, breaker.Ticket{}, err
}

// openError returns the error for open breakers, with the time of the next probe.
func (u *Forwarder) openError(set *candidateSet) error {
	wait := time.Duration(1<<63 - 1)
	for _, c := range set.all {
		wait = min(wait, c.breaker.RetryAt().Sub(u.backends.options.Now()))
	}
	return &OpenError{Upstream: u.Name(), RetryAfter: max(wait, time.Second), settings: u.upstreams[0].pool.currentSettings().breaker}
}

func (f *forwardCall) wasTried(b *backend) bool {
	return slices.Contains(f.tried[:min(f.result.Tries, len(f.tried))], b)
}

// attempt sends the request once and records the result.
func (f *forwardCall) attempt(c *candidate, t breaker.Ticket) {
	if f.last.connInUse {
		_ = f.ex.Response.CloseBodyStream() // discard the response that is being retried
	}
	if f.result.Tries > 0 {
		c.pool.metrics.retries.Inc()
	} else {
		c.pool.retryBudget.deposit(f.config.Retry.BudgetRatio)
	}
	f.current, f.tried[f.result.Tries%len(f.tried)] = c, c.backend
	f.result.Tries++
	f.result.Upstream, f.scheme = c.addr, c.pool.key.scheme()
	f.last = attemptResult{outcome: aborted}
	successes := c.clients.successes.Load()
	defer func() {
		if f.last.outcome == timedOut && c.clients.successes.Load() > successes {
			f.last.inconclusive = true // only this request takes long
		}
		now := f.backends.options.Now()
		f.last.inconclusive = f.last.inconclusive || c.isSheddingLoad(f.last, now)
		result := f.last.breakerResult()
		if result == breaker.Success {
			c.noteSuccess(now, time.Since(f.began))
		}
		if f.last.outcome != dialFailed { // which no client can cause
			if result == breaker.Failure && f.result.Tries > 1 && c.upstream.isBackup {
				result = breaker.Neutral // a client whose requests fail everywhere must not take the idle backup away from others
			}
			result = c.clients.add(f.ex.Client.LimitAddr, result, now)
		}
		c.breaker.Done(t, result)
	}()
	f.setURL(f.ex, c.upstream.address)
	span := f.startSpan(c)
	f.last = f.acquireAndSend(c)
	f.result.WasSent = f.result.WasSent || f.last.outcome.wasSent()
	if f.last.status == fasthttp.StatusTooManyRequests && f.hasBackups {
		f.recordAccountLimit(c)
	}
	c.pool.metrics.count(f.last)
	endSpan(span, f.last)
}

// acquireAndSend waits for a free connection and sends the request. If a pooled connection turns
// out to be closed, it tries once more. This does not count as a retry.
func (f *forwardCall) acquireAndSend(c *candidate) attemptResult {
	deadline := f.tryDeadline()
	timeLeft, client := time.Until(deadline), f.ex.Client.LimitAddr
	if err := c.conns.acquire(f.ctx, client, min(time.Duration(c.pool.acquireTimeout.Load()), timeLeft)); err != nil {
		if errors.Is(err, errTooManyOfClient) {
			return attemptResult{outcome: clientLimited, err: err}
		}
		if errors.Is(f.ctx.Err(), context.Canceled) {
			return attemptResult{outcome: noFreeConn, err: context.Canceled}
		}
		return attemptResult{outcome: noFreeConn, err: err}
	}
	last := attemptResult{outcome: aborted}
	defer func() {
		if !last.connInUse { // otherwise the connection is released at the end of the stream
			c.conns.release(client)
		}
	}()
	last = c.roundTrip(f.ex, deadline)
	if last.staleConn && f.ctx.Err() == nil && (f.canResend() || last.outcome == failedBeforeWrite && !f.isUpload) {
		c.client.CloseIdleConnections()
		last = c.roundTrip(f.ex, deadline)
	}
	f.excuse(&last, timeLeft)
	last.staleAddress = last.outcome == dialFailed && !c.isInUse()
	return last
}

// excuse marks a failure that the client has caused, so that it does not count against the backend. timeLeft is what the attempt had.
func (f *forwardCall) excuse(last *attemptResult, timeLeft time.Duration) {
	if last.outcome != answered && errors.Is(f.ctx.Err(), context.Canceled) {
		last.outcome = aborted
	}
	if end, ok := f.ctx.Deadline(); ok && !time.Now().Before(end) {
		last.inconclusive = true // the client has chosen the deadline
		if last.outcome != answered {
			last.outcome = timedOut // the context has closed the connection, or a gRPC server that knows the deadline
		}
	}
	if last.status == fasthttp.StatusBadGateway && f.ex.Destination != "" {
		last.inconclusive = true // the server takes the Destination for that of another one (RFC 4918 section 9.8.5)
	}
	if last.outcome == timedOut && timeLeft < f.timeout/minTimeFraction {
		last.inconclusive = true
	}
}

// finalError converts the result of the last attempt to the error of Forward.
func (f *forwardCall) finalError() error {
	kind := ErrUpstream
	switch f.last.outcome {
	case answered:
		return nil
	case timedOut:
		kind = f.timeoutError()
	case noFreeConn:
		limits := f.current.pool.currentSettings().connections
		kind = fmt.Errorf("%w, connections.max is %d, connections.wait_ms is %d", ErrNoBackend, limits.Max, limits.WaitMS)
		if time.Until(f.deadline) <= 0 {
			kind = f.timeoutError()
		}
	case clientLimited:
		limit := f.current.pool.currentSettings().connections.maxPerClient()
		return fmt.Errorf("cannot forward to %s: %w, connections.max_per_client is %d", f.result.Upstream, ErrClientLimit, limit)
	case clientBodyFailed, requestTooLarge:
		return fmt.Errorf("cannot forward to %s: %w", f.result.Upstream, f.last.err)
	case aborted:
		kind = context.Canceled
	}
	return fmt.Errorf("cannot forward to %s: %w (%s): %w", f.result.Upstream, kind, f.last.outcome, f.last.err)
}

// timeoutError returns [ErrTimeout] with the setting whose time has passed.
func (f *forwardCall) timeoutError() error {
	now := time.Now()
	if end, ok := f.ctx.Deadline(); ok && !now.Before(end) && end.Before(cmp.Or(f.ex.Deadline, f.began.Add(f.timeout))) {
		return fmt.Errorf("%w, grpc-timeout of the client or the deadline of a middleware is shorter than timeout_ms", ErrTimeout)
	}
	switch {
	case f.config.Retry.TryTimeoutMS > 0 && !f.isUpload && now.Before(f.deadline):
		return fmt.Errorf("%w, retry.try_timeout_ms is %d", ErrTimeout, f.config.Retry.TryTimeoutMS)
	case f.isUpload:
		return fmt.Errorf("%w, timeout_ms is %d, and idle_timeout_ms is %d during the upload", ErrTimeout, f.config.TimeoutMS, f.config.IdleTimeoutMS)
	}
	return fmt.Errorf("%w, timeout_ms is %d", ErrTimeout, f.config.TimeoutMS)
}
