package pipeline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/proxy"
)

// middlewareCall is a request on its way through the middleware of its route.
//
// The functions work on a copy of the request. A function that has timed out (middleware/timeout of Fiber) runs on while the client
// already gets a response, and after that. So it must not share anything with the gateway.
type middlewareCall struct {
	req       *request
	copy      *fasthttp.RequestCtx // request and response as the functions see them
	forwarded *fasthttp.RequestCtx // what c.Next forwards, and its response. Only the gateway uses it
	timeLimit *timeLimit
	memory    *memoryShare // for bodies that functions read

	requestBody  clientBody
	responseBody upstreamBody
	original     fasthttp.RequestHeader // as the functions have got it, if the route has a cache
	forwardCtx   context.Context        // while c.Next runs
	headers      []proxy.Header         // of the response, set before c.Next

	mu         sync.Mutex
	hasEnded   bool
	forwarding chan struct{}   // closed when c.Next has returned; nil: it was not called
	nextErr    error           // what it has returned
	err        error           // the result of all functions
	failure    middlewareError // the last new error of a function
	nested     time.Duration   // of the functions that the current one has called
	steps      []middlewareStep
}

// middlewareStep is the time in which a function ran, with those that it has called.
type middlewareStep struct {
	name       string
	start, end time.Time
}

type middlewareKey struct{}

// callOf returns the call to which a context belongs.
func callOf(c fiber.Ctx) *middlewareCall {
	return c.RequestCtx().UserValue(middlewareKey{}).(*middlewareCall)
}

func newMiddlewareCall(req *request) *middlewareCall {
	call := &middlewareCall{
		req: req, copy: new(fasthttp.RequestCtx), forwarded: new(fasthttp.RequestCtx),
		timeLimit: newTimeLimit(req.span.Context(), req.route.timeout),
	}
	call.forwarded.Init2(req.ctx.Conn(), nil, false)
	call.copy.Init2(newMiddlewareConn(req.ctx.Conn()), nil, false)
	call.copy.SetRemoteAddr(net.TCPAddrFromAddrPort(netip.AddrPortFrom(req.client.ip, 0)))
	call.memory = &memoryShare{budget: req.pipeline.bodyMemory, client: req.snapshot.LimitAddr(req.client.ip), refusals: req.snapshot.refusals}
	call.copy.SetUserValue(middlewareKey{}, call)
	call.copy.SetUserValue(identityKey{}, identity{user: req.client.principal.User})
	req.client.conn.AbortOnDisconnect(abortFunc(call.timeLimit.cancel), req.start)

	from, to := &req.ctx.Request, &call.copy.Request
	from.Header.CopyTo(&to.Header)
	proxy.RemoveConnectionOptions(&to.Header)
	to.SetRequestURI(req.path + queryOf(from.Header.RequestURI()))
	to.Header.Set("X-Request-Id", req.id)
	if host := from.Header.Peek("X-Forwarded-Host"); req.client.isProxied && len(host) > 0 {
		to.Header.SetHostBytes(host) // as the upstream sees it
	}
	to.Header.Del(fasthttp.HeaderContentEncoding) // otherwise Fiber decompresses the body, and a small one can fill the memory
	for _, name := range req.snapshot.identityHeaders {
		to.Header.Del(name)
	}
	for _, h := range req.client.principal.Headers {
		to.Header.Set(h.Name, h.Value)
	}
	if req.route.cache != nil {
		to.Header.CopyTo(&call.original)
	}
	if call.requestBody = (clientBody{call: call}); from.IsBodyStream() {
		call.requestBody.source = &req.body
		to.SetBodyStream(&call.requestBody, req.body.size)
	} else {
		call.requestBody.data = from.Body()
		to.SetBodyRaw(bytes.Clone(from.Body())) // the next request on the connection uses the same memory
	}
	return call
}

// end waits until nothing of the gateway is used any more. If a function still runs, it can only use its own copy.
func (call *middlewareCall) end() {
	call.mu.Lock()
	call.hasEnded = true
	forwarding := call.forwarding
	call.mu.Unlock()
	if call.isAbandoned() {
		call.timeLimit.cancel() // ends c.Next
	}
	if forwarding != nil {
		<-forwarding
	}
	call.timeLimit.timer.Stop()
	call.requestBody.stop()
	if call.isAbandoned() && forwarding != nil {
		call.req.exchange.Abort() // a function may still read the body, and Close waits for that
		_ = call.responseBody.Close()
	}
	for _, step := range call.steps {
		call.req.span.Step("middleware "+step.name, step.start, step.end, "")
	}
}

// isAbandoned reports whether a function may still run.
func (call *middlewareCall) isAbandoned() bool { return call.copy.LastTimeoutErrorResponse() != nil }

// release frees what the functions have used. If one still runs, that happens after its end.
func (call *middlewareCall) release() {
	call.timeLimit.cancel() // not before, because a function may have sent a stream that uses c.Context
	memory := call.memory
	release := func(ctx *fasthttp.RequestCtx) {
		ctx.Request.RemoveMultipartFormFiles()
		ctx.ResetUserValues() // closes what functions have stored with c.Locals
		memory.release()
	}
	if !call.isAbandoned() {
		release(call.copy)
		return
	}
	runtime.SetFinalizer(call.copy, release)
	call.copy = nil // it refers to the call, and finalizers need an end of the circle
}

// beginFunction returns the time that others have taken so far.
func (call *middlewareCall) beginFunction() (outer time.Duration) {
	call.mu.Lock()
	defer call.mu.Unlock()
	outer, call.nested = call.nested, 0
	return outer
}

// endFunction returns the time that the function itself has taken, without those that it has called.
func (call *middlewareCall) endFunction(step middlewareStep, outer time.Duration, err error) time.Duration {
	call.mu.Lock()
	defer call.mu.Unlock()
	total := step.end.Sub(step.start)
	own := total - call.nested
	call.nested = outer + total
	if call.hasEnded {
		return own
	}
	call.steps = append(call.steps, step)
	if err != nil && !errors.Is(err, call.nextErr) && !errors.Is(err, call.failure.err) {
		call.failure = middlewareError{name: step.name, err: err}
	}
	return own
}

// fail ends the request with an error.
func (call *middlewareCall) fail(err error) {
	call.mu.Lock()
	defer call.mu.Unlock()
	switch {
	case call.nextErr != nil && errors.Is(err, call.nextErr):
		call.err = err
	case call.timeLimit.isUp.Load() && errors.Is(err, context.Canceled):
		call.err = fmt.Errorf("%w, timeout_ms is %d and counts the time of middleware %s", proxy.ErrTimeout, call.timeLimit.timeout.Milliseconds(), call.failure.name)
	case call.timeLimit.ctx.Err() != nil && errors.Is(err, context.Canceled):
		call.err = err // the client has disconnected
	default:
		call.err = &middlewareError{name: call.failure.name, err: err}
	}
}

func (call *middlewareCall) beginForwarding() error {
	call.mu.Lock()
	defer call.mu.Unlock()
	switch {
	case call.hasEnded:
		return errors.New("the request has ended")
	case call.forwarding != nil:
		return errors.New("c.Next was called a second time")
	}
	call.forwarding = make(chan struct{})
	return nil
}

func (call *middlewareCall) endForwarding(start time.Time, err error) {
	call.mu.Lock()
	defer call.mu.Unlock()
	call.nested += call.req.pipeline.options.Now().Sub(start)
	call.nextErr = err
	close(call.forwarding)
}

// prepareForwarding copies what the functions may have changed: headers, the body and the user.
func (call *middlewareCall) prepareForwarding() error {
	if call.timeLimit.isUp.Load() {
		return fmt.Errorf("%w before the request was forwarded, timeout_ms is %d and counts the time of the middleware",
			proxy.ErrTimeout, call.timeLimit.timeout.Milliseconds())
	}
	if err := call.requestBody.err; err != nil {
		return err
	}
	req, from, to := call.req, &call.copy.Request, &call.forwarded.Request
	if id := identityOf(call.copy); id.isSet {
		var err error
		if req.client.principal, err = req.snapshot.verifier.Identify(id.user, id.claims); err != nil {
			return fmt.Errorf("cannot use the user that a function has set: %w", err)
		}
	}
	call.headers = keptHeaders(&call.copy.Response.Header)

	original := &req.ctx.Request
	proxy.RemoveAliases(&from.Header)
	// CopyTo would keep fasthttp's flag for parsed cookies. With that flag, PeekAll misses the cookies of setCookies, although the upstream gets
	// them. See TestFunctionsHideNoCookies.
	for name, value := range from.Header.All() {
		if string(name) != fasthttp.HeaderCookie {
			to.Header.AddBytesKV(name, value)
		}
	}
	setCookies(&to.Header, cookiesToForward(&original.Header, &from.Header))
	to.Header.SetMethodBytes(original.Header.Method())
	to.SetRequestURIBytes(original.Header.RequestURI())
	to.Header.SetHostBytes(original.Header.Host())
	if encoding := original.Header.ContentEncoding(); !call.setForwardedBody() && len(encoding) > 0 {
		to.Header.SetContentEncodingBytes(encoding)
	}
	call.forwarded.Response.Header.SetNoDefaultContentType(true)
	return nil
}

// cookiesToForward returns the cookies as the client has sent them, unless a function has changed them. When a function reads a cookie, fasthttp
// parses them all, and loses what it does not understand, such as JSON.
func cookiesToForward(original, afterFunctions *fasthttp.RequestHeader) []byte {
	sent, now := bytes.Join(original.PeekAll(fasthttp.HeaderCookie), []byte("; ")), afterFunctions.Peek(fasthttp.HeaderCookie)
	if len(sent) == 0 {
		return now
	}
	var parsed fasthttp.RequestHeader
	parsed.SetBytesV(fasthttp.HeaderCookie, sent)
	if bytes.Equal(parsed.Peek(fasthttp.HeaderCookie), now) {
		return sent
	}
	return now
}

// setForwardedBody forwards the body of the client, unless a function has replaced it. Fiber changes the parts of forms when it
// parses them, so their original is always sent.
func (call *middlewareCall) setForwardedBody() (isReplaced bool) {
	from, to, body := &call.copy.Request, &call.forwarded.Request, &call.requestBody
	isForm := bytes.HasPrefix(from.Header.ContentType(), []byte("multipart/"))
	switch {
	case !isForm && !from.IsBodyStream() && !bytes.Equal(from.Body(), body.data):
		to.SetBodyRaw(from.Body())
		to.Header.SetContentLength(len(from.Body()))
		return true
	case body.source == nil: // it was small
		to.SetBodyRaw(body.data)
	case body.isRead:
		to.SetBodyRaw(body.data)
		to.Header.SetContentLength(len(body.data))
	default:
		to.SetBodyStream(body.source, body.source.size)
	}
	return false
}

// changedHeaders returns the request headers that functions have added, changed or removed, each with all its values. Comparing single lines
// would let a client pass off one of its own as the change of a function, see TestCacheKeyHasChangesOfFunctions.
func (call *middlewareCall) changedHeaders() string {
	before, after := linesByName(&call.original), linesByName(&call.copy.Request.Header)
	var changed []string
	for name, lines := range after {
		if !bytes.Equal(lines, before[name]) {
			changed = append(changed, string(lines))
		}
	}
	for name := range before {
		if after[name] == nil {
			changed = append(changed, "\n"+name)
		}
	}
	slices.Sort(changed)
	return strings.Join(changed, "")
}

func linesByName(h *fasthttp.RequestHeader) map[string][]byte {
	lines := make(map[string][]byte, h.Len())
	for name, value := range h.All() {
		lines[string(name)] = append(append(append(append(lines[string(name)], '\n'), name...), '='), value...)
	}
	return lines
}
