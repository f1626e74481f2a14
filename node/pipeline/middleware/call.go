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

	HTTP            *fasthttp.RequestCtx // the real request; a small body is complete, a large one is a stream
	Context         context.Context
	Cancel          context.CancelFunc // cancels Context; it may be called after the request has finished
	Timeout         time.Duration      // for the middleware and the upstream together; see [timeLimit]
	ID              string
	RouteName       string
	Params          router.Params
	Span            telemetry.Span
	Principal       auth.Principal
	IdentityHeaders []string // the gateway sets these headers, so middleware does not see the client's values
	HasCache        bool     // the route has a cache, so bodies are shared and [Handoff.Changes] is needed
	Gateway         Gateway
}

// Gateway is how a chain calls back into the request pipeline. It is not used after [Chain.Run] has returned.
type Gateway interface {
	// ReadBody reads a streamed request body completely, and reserves the memory that Fiber needs for it.
	ReadBody() ([]byte, error)
	// ReserveRequest reserves memory for the parsed fields of a query or a form.
	ReserveRequest(bytes int) error
	// StopBody interrupts a read of the request body. It may be called concurrently with the other methods.
	StopBody()
	// ReserveResponse reserves memory for bytes of the response that a handler has read.
	ReserveResponse(bytes int) error
	// CheckUser returns an error if a user whom a middleware has set is blocked, by name or by a claim.
	CheckUser(id *Identity) error
	// Next runs the steps after the middleware. It uses the deadline of ctx but ignores its cancellation, because a
	// handler cancels its context when it returns, and the response may still be streaming then.
	Next(ctx context.Context, h *Handoff) error
}

// Handoff is what the chain passes to [Gateway.Next] when the last middleware calls c.Next. The middleware's changes to
// the header and the body are already in [Request.HTTP].
type Handoff struct {
	// Identity is the user that a middleware has set, or nil.
	Identity *Identity
	// Changes describes the request headers that middleware has added, changed or removed. The upstream's response can
	// depend on them, so Changes must be part of the cache key.
	Changes string
	// Deadline is when [Request.Timeout] expires. Next postpones it by the time that the request waits in queues.
	Deadline time.Time
	// Response is the response that Next fills in.
	Response *fasthttp.Response
	// Copy is the copy of Response that handlers see. If the body is a stream, its trailers arrive later, and the
	// gateway must add them to Copy.
	Copy *fasthttp.Response
}

// Call is a request on its way through a [Chain].
//
// A handler can keep using its fiber.Ctx after the request has finished; Fiber's sse and timeout middleware do so. To
// make that harmless, handlers get their own RequestCtx, which is never reused. They reach the gateway only through
// [Call.whileRunning], which fails once the chain has returned.
type Call struct {
	// AuthFailure is 401 or 403 if a middleware has rejected the request with this status before it was forwarded.
	// Otherwise it is zero.
	AuthFailure int

	registry  *Registry
	req       Request
	view      *fasthttp.RequestCtx // the request and the response as the middleware sees them
	timeLimit *timeLimit

	requestBody  clientBody
	response     fasthttp.Response // see [Handoff.Response]
	responseBody upstreamBody
	headers      []field // response headers that middleware has set before c.Next

	mu          sync.Mutex // held by whileRunning
	progress    progress
	hasReturned bool // the chain has returned

	err               error                 // the result of the chain
	failure           atomic.Pointer[Error] // the latest new error, with the middleware that returned it
	nextDuration      atomic.Int64          // how long the latest c.Next took, in nanoseconds
	hasWriterPanicked atomic.Bool           // the function passed to SendStreamWriter has panicked
}

// progress says what has happened to a request after the last middleware.
type progress uint8

const (
	notForwarded  progress = iota // the last middleware has not called c.Next
	forwardFailed                 // c.Next has failed, or is still running
	forwarded                     // Call.response holds the result
)

type callKey struct{}

// callOf returns the call to which a context belongs.
func callOf(c fiber.Ctx) *Call {
	return c.RequestCtx().UserValue(callKey{}).(*Call)
}

// Run takes a request through the chain, and writes the response to [Request.HTTP] unless it returns an error. The
// error is an [*Error], an error from the [Gateway], or a timeout.
//
// The Call is never nil. The caller must call [Call.Release] after the response is sent.
func (chain *Chain) Run(req Request) (*Call, error) {
	call := &Call{
		registry:  chain.registry,
		req:       req,
		view:      new(fasthttp.RequestCtx),
		timeLimit: newTimeLimit(req.Timeout, req.Cancel),
	}
	call.copyRequest()
	req.HTTP.Response.ReleaseBody(0) // the body will come from the view, so an earlier response's buffer is of no use

	// If the body is a stream, its fields are counted when a middleware reads it.
	parsed := parsedHeaderSize(&req) + parsedFormSize(&call.view.Request.Header, call.requestBody.data)
	if err := call.reserveParsed(parsed); err != nil {
		call.timeLimit.timer.Stop()
		return call, err
	}

	handler := chain.handler
	if header.IsEncoded(&call.view.Request.Header) {
		handler = chain.encodedHandler
	}
	err := call.catchPanic(func() error {
		handler(call.view)
		return nil
	})

	// If Fiber's timeout middleware has given up on a handler, that handler still runs. It may hold call.mu while it
	// waits for the client or the upstream. Interrupt both waits, so that the Lock below does not block.
	if call.isAbandoned() {
		req.Cancel()
		req.Gateway.StopBody()
	}

	// A middleware may have set a user, and then responded itself.
	if !call.isAbandoned() && call.err == nil {
		call.err = call.checkUser()
	}

	call.mu.Lock()
	call.hasReturned = true
	call.timeLimit.timer.Stop()
	call.mu.Unlock()

	if err == nil {
		// respond can panic too, because it calls methods of the middleware's errors and streams.
		err = call.catchPanic(call.respond)
	}
	if err != nil {
		// Close the upstream's body now, before the caller finishes the request. If a limit reads the request's cost
		// from that body, closing reads it to the end, and the limit needs the cost when the request finishes.
		_ = call.responseBody.Close()
	}
	return call, err
}

// copyRequest fills call.view from the real request.
func (call *Call) copyRequest() {
	req := &call.req

	const reduceMemoryUsage = false
	var noLogger fasthttp.Logger
	call.view.Init2(newClientConn(req.HTTP.Conn(), req.Client.Scheme), noLogger, reduceMemoryUsage)
	call.view.SetRemoteAddr(net.TCPAddrFromAddrPort(netip.AddrPortFrom(req.Client.IP, 0)))
	call.view.SetUserValue(callKey{}, call)

	from := &req.HTTP.Request
	to := &call.view.Request
	req.writeHeader(&to.Header)

	var uri fasthttp.URI
	req.writeURI(&uri)
	to.SetURI(&uri)

	call.requestBody.call = call
	if !from.IsBodyStream() {
		call.requestBody.data = bytes.Clone(from.Body()) // the next request on the connection uses the same memory
	}

	// A body with a Content-Encoding is presented as a stream even if it is small. Reads then go through clientBody,
	// which rejects them, so Fiber never decompresses the body.
	size := len(call.requestBody.data)
	if from.IsBodyStream() || (size > 0 && header.IsEncoded(&to.Header)) {
		to.SetBodyStream(&call.requestBody, from.Header.ContentLength())
	} else if size > 0 {
		to.SetBodyRaw(call.requestBody.data)
		to.Header.SetContentLength(size)
	}
}

var errRequestEnded = errors.New("the request has ended")

// whileRunning calls f, and keeps [Chain.Run] from returning meanwhile. If the chain has already returned, it returns
// errRequestEnded instead.
func (call *Call) whileRunning(f func() error) error {
	call.mu.Lock()
	defer call.mu.Unlock()

	if call.hasReturned {
		return errRequestEnded
	}
	return f()
}

// isAbandoned reports whether Fiber's timeout middleware has given up on a handler that still runs.
func (call *Call) isAbandoned() bool { return call.view.LastTimeoutErrorResponse() != nil }

// Release frees what the middleware has used. The request context must already be canceled. Release does nothing if
// call is nil.
func (call *Call) Release() {
	if call == nil {
		return
	}

	_ = call.responseBody.Close()
	if call.isAbandoned() {
		return // the handler may still use call.view
	}

	_ = call.catchPanic(func() error {
		call.view.Request.RemoveMultipartFormFiles()
		call.view.ResetUserValues() // closes what the middleware has stored with c.Locals
		return nil
	})
}

func (call *Call) catchPanic(f func() error) error {
	return panics.Catch(&call.registry.Log, call.req.ID, f)
}

// checkUser returns an error if a middleware has set a blocked user, and the request has not been forwarded.
func (call *Call) checkUser() error {
	identity, isSet := call.view.UserValue(identityKey{}).(*Identity)
	if !isSet {
		return nil
	}

	return call.whileRunning(func() error {
		if call.progress != notForwarded {
			return nil
		}
		if err := call.req.Gateway.CheckUser(identity); err != nil {
			return &gatewayError{err, call.registry.ProblemOf(err)}
		}
		return nil
	})
}

// next runs when the last middleware calls c.Next.
func (call *Call) next(c fiber.Ctx) error {
	if err := call.checkUser(); err != nil {
		return err
	}

	return call.whileRunning(func() error {
		if call.progress != notForwarded {
			return errors.New("c.Next was called a second time")
		}
		call.progress = forwardFailed

		start := call.registry.Now()
		defer func() { call.nextDuration.Store(int64(call.registry.Now().Sub(start))) }()

		if err := call.forward(c); err != nil {
			return &gatewayError{err, call.registry.ProblemOf(err)}
		}

		call.progress = forwarded
		call.exposeResponse()
		return nil
	})
}

// forward hands the request back to the gateway, with what the middleware has changed.
func (call *Call) forward(c fiber.Ctx) error {
	if err := call.checkTarget(c); err != nil {
		return err
	}
	if call.timeLimit.isUp.Load() {
		return problem.UpstreamTimeout.Because(
			"timed out before the request was forwarded, %s is %d and counts the time of the middleware",
			setting.OfRoute("timeout_ms"), call.req.Timeout.Milliseconds())
	}
	if err := call.requestBody.readError(); err != nil {
		return err
	}

	handoff := &Handoff{
		Deadline: call.timeLimit.deadline,
		Response: &call.response,
		Copy:     &call.view.Response,
	}
	handoff.Identity, _ = call.view.UserValue(identityKey{}).(*Identity)
	if call.req.HasCache {
		var before fasthttp.RequestHeader
		call.req.writeHeader(&before)
		handoff.Changes = changedFields(&before, &call.view.Request.Header)
	}

	call.headers = middlewareHeaders(&call.view.Response.Header)
	if err := call.applyChanges(); err != nil {
		return err
	}

	// Stop the timer during Next, because the gateway enforces the deadline itself. Afterwards, restart it. If the body
	// is a stream, Next includes the client's upload, so the deadline moves by the time spent in Next. Otherwise, the
	// deadline stays where Next has left it.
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
	from := &call.view.Request
	to := &req.HTTP.Request

	// Save what is still needed from the real header, before it is reset.
	cookies := cookiesToForward(&to.Header, &from.Header)
	size := to.Header.ContentLength()
	protocol := string(to.Header.Protocol())

	to.Header.Reset()
	to.Header.SetMethod(req.Method)
	to.Header.SetHost(req.Host)
	to.Header.SetProtocol(protocol)
	header.Import(&to.Header, &from.Header, func(name []byte, _ header.Class) (skip bool) {
		// Some servers treat X_Tenant and X-Tenant as one header. If both are present, drop the unusual spelling, so
		// that a client cannot override a header that a middleware has set. Cookies are added below.
		isAlias := header.MayBeAlias(name) && len(from.Header.PeekBytes(header.AppendNormalized(nil, name))) > 0
		return isAlias || string(name) == fasthttp.HeaderCookie
	})
	if len(cookies) > 0 {
		header.Add(&to.Header, []byte(fasthttp.HeaderCookie), cookies)
	}

	// If no case applies, no middleware has touched the body, and the real request keeps it.
	switch stream := from.BodyStream(); {
	case stream == nil: // the body is small, was read, or was replaced
		to.SetBodyRaw(from.Body())
		size = len(from.Body())
	case stream != &call.requestBody:
		return errors.New("a middleware replaced the request body with a stream; it must use SetBody")
	case call.requestBody.isRead:
		// The body was read as a form. Forward the original bytes, because Fiber would write the form differently.
		to.SetBodyRaw(call.requestBody.data)
		size = len(call.requestBody.data)
	}
	to.Header.SetContentLength(size)
	return nil
}
