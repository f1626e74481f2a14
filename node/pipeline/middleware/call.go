package middleware

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// Request is a request that enters a [Chain].
type Request struct {
	server.Request

	HTTP            *fasthttp.RequestCtx // a small body is complete, a large one is a stream
	Context         context.Context
	Cancel          context.CancelFunc // ends Context; it can be called after the request has ended
	Timeout         time.Duration      // for the middleware and the upstream together
	ID              string
	RouteName       string
	Params          router.Params
	Span            telemetry.Span
	Principal       auth.Principal
	IdentityHeaders []string // the gateway sets these, so the client's are hidden
	HasCache        bool     // the route has a cache, which shares response bodies and needs [Handoff.Changes]
	Gateway         Gateway
}

// Gateway is what a chain needs from the steps around it. It is not used after [Chain.Run] has returned.
type Gateway interface {
	// ReadBody reads a streamed request body completely, and reserves the memory that Fiber needs for it.
	ReadBody(isForm bool) ([]byte, error)
	// StopBody interrupts a read of the request body. It is called while other methods run.
	StopBody()
	// ReserveResponse accounts for bytes of the response that a handler reads.
	ReserveResponse(bytes int) error
	// Next runs the steps after the middleware. Only the deadline of ctx counts: a handler cancels its context when
	// it returns, but the response may be a stream.
	Next(ctx context.Context, h *Handoff) error
}

// Handoff is a request that has passed the middleware. Its header and body in [Request.HTTP] have been updated.
type Handoff struct {
	Identity *Identity // nil: no middleware has named a user
	// Changes describes the request headers that middleware has added, changed or removed. It belongs in the cache key.
	Changes string
	// Deadline is the end of [Request.Timeout]. Next postpones it by the time in queues.
	Deadline time.Time
	// Response is the response that Next fills in. Handlers see a copy, which must get the trailers of a streamed body.
	Response, Copy *fasthttp.Response
}

// Call is a request on its way through a [Chain].
//
// Middleware ends with its request. But a handler can keep its fiber.Ctx, as Fiber's sse and timeout do. So it gets a
// RequestCtx that is never used again, and reaches the gateway only through [Call.whileRunning].
type Call struct {
	// AuthFailure is 401 or 403 if a middleware has rejected the request with this status before it was
	// forwarded, else 0.
	AuthFailure int

	registry  *Registry
	req       Request
	ctx       *fasthttp.RequestCtx // request and response as the middleware sees them
	uri       fasthttp.URI         // before the middleware
	timeLimit *timeLimit

	requestBody  clientBody
	response     fasthttp.Response // see [Handoff.Response]
	responseBody upstreamBody
	headers      []field // response headers set before c.Next

	mu       sync.Mutex
	progress progress
	hasEnded bool // the chain has returned

	err               error                 // the result of the chain
	failure           atomic.Pointer[Error] // the last new error, with the middleware that has returned it
	inner             atomic.Int64          // the duration of the last c.Next
	hasWriterPanicked atomic.Bool
}

// progress is how far a request has come behind the last middleware.
type progress uint8

const (
	notForwarded progress = iota
	forwardFailed
	forwarded // response has the result
)

type callKey struct{}

// callOf returns the call to which a context belongs.
func callOf(c fiber.Ctx) *Call {
	return c.RequestCtx().UserValue(callKey{}).(*Call)
}

// Run takes a request through the chain, and writes the response to [Request.HTTP] unless it returns an error. That is
// an [*Error], an error of the [Gateway], or a timeout. Call [Call.Release] when the response has been sent.
func (chain *Chain) Run(req Request) (*Call, error) {
	call := &Call{
		registry:  chain.registry,
		req:       req,
		ctx:       new(fasthttp.RequestCtx),
		timeLimit: newTimeLimit(req.Timeout, req.Cancel),
	}
	call.copyRequest()
	err := call.catchPanic(func() error { chain.handler(call.ctx); return nil })
	if call.isAbandoned() { // the handler may be waiting for the client or the upstream, and holds the lock
		req.Cancel()
		req.Gateway.StopBody()
	}
	call.mu.Lock()
	call.hasEnded = true
	call.timeLimit.timer.Stop()
	call.mu.Unlock()
	if err == nil {
		err = call.catchPanic(call.respond) // it calls methods of the errors and streams of the middleware
	}
	if err != nil {
		_ = call.responseBody.Close() // before the request is settled, because its cost can be in that body
	}
	return call, err
}

// copyRequest writes the request as the middleware sees it.
func (call *Call) copyRequest() {
	req := &call.req
	call.ctx.Init2(newClientConn(req.HTTP.Conn(), req.Client.Scheme), nil, false)
	call.ctx.SetRemoteAddr(net.TCPAddrFromAddrPort(netip.AddrPortFrom(req.Client.IP, 0)))
	call.ctx.SetUserValue(callKey{}, call)

	from := &req.HTTP.Request
	to := &call.ctx.Request
	req.writeHeader(&to.Header)
	req.writeURI(&call.uri)
	to.SetURI(&call.uri)

	call.requestBody.call = call
	if !from.IsBodyStream() {
		call.requestBody.data = bytes.Clone(from.Body()) // the next request on the connection uses the same memory
	}
	if size := len(call.requestBody.data); from.IsBodyStream() || (size > 0 && isEncoded(&to.Header)) {
		to.SetBodyStream(&call.requestBody, from.Header.ContentLength())
	} else if size > 0 {
		to.SetBodyRaw(call.requestBody.data)
		to.Header.SetContentLength(size)
	}
}

var errRequestEnded = errors.New("the request has ended")

// whileRunning calls f unless the chain has returned. The request does not end while f runs.
func (call *Call) whileRunning(f func() error) error {
	call.mu.Lock()
	defer call.mu.Unlock()
	if call.hasEnded {
		return errRequestEnded
	}
	return f()
}

// isAbandoned reports whether Fiber's timeout middleware has given up on a handler that still runs.
func (call *Call) isAbandoned() bool { return call.ctx.LastTimeoutErrorResponse() != nil }

// Release frees what the middleware has used. The context of the request must have ended. call can be nil.
func (call *Call) Release() {
	if call == nil {
		return
	}
	_ = call.responseBody.Close()
	if call.isAbandoned() {
		return
	}
	_ = call.catchPanic(func() error {
		call.ctx.Request.RemoveMultipartFormFiles()
		call.ctx.ResetUserValues() // closes what the middleware has stored with c.Locals
		return nil
	})
}

func (call *Call) catchPanic(f func() error) error {
	return panics.Catch(&call.registry.Log, call.req.ID, f)
}

// next is what c.Next of the last middleware calls.
func (call *Call) next(c fiber.Ctx) error {
	return call.whileRunning(func() error {
		if call.progress != notForwarded {
			return errors.New("c.Next was called a second time")
		}
		call.progress = forwardFailed
		start := call.registry.Now()
		defer func() { call.inner.Store(int64(call.registry.Now().Sub(start))) }()
		if err := call.forward(c); err != nil {
			return &gatewayError{err, call.registry.ProblemOf(err)}
		}
		call.progress = forwarded
		call.showResponse()
		return nil
	})
}

// forward hands the request back to the gateway, with what the middleware has changed.
func (call *Call) forward(c fiber.Ctx) error {
	if err := call.checkTarget(c); err != nil {
		return err
	}
	if call.timeLimit.isUp.Load() {
		return problem.UpstreamTimeout.Because("timed out before the request was forwarded, %s is %d and counts the time of the middleware",
			setting.OfRoute("timeout_ms"), call.req.Timeout.Milliseconds())
	}
	if err := call.requestBody.readError(); err != nil {
		return err
	}
	handoff := &Handoff{Deadline: call.timeLimit.deadline, Response: &call.response, Copy: &call.ctx.Response}
	handoff.Identity, _ = call.ctx.UserValue(identityKey{}).(*Identity)
	if call.req.HasCache {
		var before fasthttp.RequestHeader
		call.req.writeHeader(&before)
		handoff.Changes = changedFields(&before, &call.ctx.Request.Header)
	}
	call.headers = keptHeaders(&call.ctx.Response.Header)
	if err := call.applyChanges(); err != nil {
		return err
	}

	// The gateway enforces the deadline itself. The time of an upload does not count.
	resume := call.timeLimit.pause()
	if !call.req.HTTP.Request.IsBodyStream() {
		resume = call.timeLimit.start
	}
	defer resume()
	call.response.Header.SetNoDefaultContentType(true)
	err := call.req.Gateway.Next(c.Context(), handoff)
	call.timeLimit.deadline = handoff.Deadline
	return err
}

// applyChanges copies the header and the body back to the real request.
func (call *Call) applyChanges() error {
	req := &call.req
	from := &call.ctx.Request
	to := &req.HTTP.Request
	cookies := cookiesToForward(&to.Header, &from.Header)
	size := to.Header.ContentLength()
	protocol := string(to.Header.Protocol())
	to.Header.Reset()
	to.Header.SetMethod(req.Method)
	to.Header.SetHost(req.Host)
	to.Header.SetProtocol(protocol)
	header.Copy(&to.Header, &from.Header, func(name []byte, _ header.Class) bool {
		// A client must not add X_Tenant to the X-Tenant of a middleware.
		isAlias := header.MayBeAlias(name) && len(from.Header.PeekBytes(header.AppendNormalized(nil, name))) > 0
		return isAlias || string(name) == fasthttp.HeaderCookie
	})
	if len(cookies) > 0 {
		header.Add(&to.Header, []byte(fasthttp.HeaderCookie), cookies)
	}

	switch stream := from.BodyStream(); {
	case stream == nil: // the body is small, was read, or was replaced
		to.SetBodyRaw(from.Body())
		size = len(from.Body())
	case stream != &call.requestBody:
		return errors.New("a middleware replaced the request body with a stream; it must use SetBody")
	case call.requestBody.isRead: // as a form, which Fiber would write differently
		to.SetBodyRaw(call.requestBody.data)
		size = len(call.requestBody.data)
	}
	to.Header.SetContentLength(size)
	return nil
}
