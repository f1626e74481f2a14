package pipeline

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"

	"github.com/gofiber/fiber/v3"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/proxy"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// middlewareCall is a request on its way through the middleware of its route.
//
// Middleware ends with its request. But a handler can keep its fiber.Ctx, as Fiber's sse and timeout do. So it gets a
// RequestCtx that is never used again, and reaches the gateway only through [middlewareCall.withRequest].
type middlewareCall struct {
	ctx       *fasthttp.RequestCtx // request and response as the middleware sees them
	timeLimit *timeLimit
	span      telemetry.Span
	log       *zerolog.Logger
	requestID string

	requestBody  clientBody
	response     fasthttp.Response // that c.Next gets
	responseBody upstreamBody
	headers      []proxy.Header // of the response, set before c.Next
	changes      string         // of the request header, if the route has a cache; see changedFields

	mu       sync.Mutex
	req      *request
	progress middlewareProgress
	hasEnded bool // the chain has returned

	err               error                           // the result of the chain
	failure           atomic.Pointer[middlewareError] // the last new error, with the middleware that has returned it
	inner             atomic.Int64                    // the duration of the last c.Next
	hasWriterPanicked atomic.Bool
}

// middlewareProgress is how far a request has come behind the last middleware.
type middlewareProgress uint8

const (
	notForwarded middlewareProgress = iota
	forwardFailed
	forwarded // response has the result
)

type middlewareKey struct{}

// callOf returns the call to which a context belongs.
func callOf(c fiber.Ctx) *middlewareCall {
	return c.RequestCtx().UserValue(middlewareKey{}).(*middlewareCall)
}

func newMiddlewareCall(req *request) *middlewareCall {
	call := &middlewareCall{
		req: req, ctx: new(fasthttp.RequestCtx), timeLimit: newTimeLimit(req.route.timeout, req.cancel),
		span: req.span, log: &req.pipeline.options.Log, requestID: req.id,
	}
	call.ctx.Init2(newMiddlewareConn(req.ctx.Conn(), req.Client.Scheme), nil, false)
	call.ctx.SetRemoteAddr(net.TCPAddrFromAddrPort(netip.AddrPortFrom(req.Client.IP, 0)))
	call.ctx.SetUserValue(middlewareKey{}, call)
	call.ctx.SetUserValue(identityKey{}, identity{user: req.principal.User})

	from, to := &req.ctx.Request, &call.ctx.Request
	req.headerForMiddleware(&to.Header)
	var uri fasthttp.URI // set in parts, because fasthttp would find another host in //a//b?://
	uri.SetScheme(req.Client.Scheme)
	uri.SetHost(req.Client.Authority())
	uri.SetPath(req.Path)
	uri.SetQueryString(strings.TrimPrefix(req.Query, "?"))
	to.SetURI(&uri)

	call.requestBody.call = call
	if !from.IsBodyStream() {
		call.requestBody.data = bytes.Clone(from.Body()) // the next request on the connection uses the same memory
	}
	if size := len(call.requestBody.data); from.IsBodyStream() || size > 0 && isEncoded(&to.Header) {
		to.SetBodyStream(&call.requestBody, from.Header.ContentLength())
	} else if size > 0 {
		to.SetBodyRaw(call.requestBody.data)
		to.Header.SetContentLength(size)
	}
	return call
}

// headerForMiddleware writes the request header as the middleware sees it: with the credentials and the public URL, and with
// what the gateway knows about the client instead of what the client claims.
func (req *request) headerForMiddleware(h *fasthttp.RequestHeader) {
	h.SetMethod(req.Method)
	h.SetRequestURI(req.Path + req.Query)
	h.SetProtocolBytes(req.ctx.Request.Header.Protocol())
	h.SetHost(req.Client.Authority())
	header.Copy(h, &req.ctx.Request.Header, func(name []byte, class header.Class) bool {
		return class.Has(header.Forwarding) || header.Same(name, "X-Request-Id") || header.IsOneOf(name, req.snapshot.identityHeaders)
	})
	parseAllCookies(h)
	req.Client.Set(h)
	h.Set("X-Request-Id", req.id)
	for _, field := range req.principal.Headers {
		h.Set(field.Name, field.Value)
	}
}

// parseAllCookies adds the cookies that fasthttp's parser drops, such as JSON. Otherwise, a middleware could neither see nor delete them.
func parseAllCookies(h *fasthttp.RequestHeader) {
	for pair := range bytes.SplitSeq(bytes.Clone(header.Cookies(h)), []byte(";")) {
		name, value, _ := bytes.Cut(pair, []byte("="))
		if name = bytes.TrimSpace(name); len(value) > 0 && h.CookieBytes(name) == nil {
			h.SetCookieBytesKV(name, value)
		}
	}
}

var errRequestEnded = errors.New("the request has ended")

// withRequest calls f unless the chain has returned. The request does not end while f runs.
func (call *middlewareCall) withRequest(f func(*request) error) error {
	call.mu.Lock()
	defer call.mu.Unlock()
	if call.hasEnded {
		return errRequestEnded
	}
	return f(call.req)
}

// end is called when the chain has returned. If a handler still runs, it can only use its own RequestCtx afterwards.
func (call *middlewareCall) end() {
	if call.isAbandoned() { // it may be waiting for the client or the upstream
		call.req.cancel()
		call.req.body.Stop()
	}
	call.mu.Lock()
	defer call.mu.Unlock()
	call.hasEnded = true
	call.timeLimit.timer.Stop()
}

// isAbandoned reports whether Fiber's timeout middleware has given up on a handler that still runs.
func (call *middlewareCall) isAbandoned() bool { return call.ctx.LastTimeoutErrorResponse() != nil }

// release frees what the middleware has used. The context of the request must have ended.
func (call *middlewareCall) release() {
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

func (call *middlewareCall) catchPanic(f func() error) error {
	return panics.Catch(call.log, call.requestID, f)
}

// next is what c.Next of the last middleware calls. ctx is its c.Context.
func (call *middlewareCall) next(ctx context.Context) error {
	return call.withRequest(func(req *request) error {
		if call.progress != notForwarded {
			return errors.New("c.Next was called a second time")
		}
		call.progress = forwardFailed
		start := req.pipeline.options.Now()
		defer func() { call.inner.Store(int64(req.pipeline.options.Now().Sub(start))) }()
		if err := call.applyChanges(req); err != nil {
			return &gatewayError{err}
		}
		resume := call.timeLimit.pause() // the upstream has the rest of the time, see [request.forward]
		if !req.ctx.Request.IsBodyStream() {
			resume = call.timeLimit.start // only the time of an upload does not count
		}
		defer resume()
		// A context of the middleware ends when that returns, but the response may be a stream. So only its deadline counts.
		own := req.context
		req.context, req.response = deadline.Inherit(own, ctx), &call.response
		defer func() { req.context, req.response = own, &req.ctx.Response }()
		call.response.Header.SetNoDefaultContentType(true)
		if err := req.limitAndForward(); err != nil {
			return &gatewayError{err}
		}
		call.progress = forwarded
		call.showResponse()
		return nil
	})
}

// applyChanges gives the request what the middleware may have changed: the headers, the body and the user.
func (call *middlewareCall) applyChanges(req *request) (err error) {
	if call.timeLimit.isUp.Load() {
		return fmt.Errorf("%w before the request was forwarded, timeout_ms is %d and counts the time of the middleware",
			proxy.ErrTimeout, call.timeLimit.timeout.Milliseconds())
	}
	if err := call.requestBody.readError(); err != nil {
		return err
	}
	from, to := &call.ctx.Request, &req.ctx.Request
	if req.route.cache != nil {
		var before fasthttp.RequestHeader
		req.headerForMiddleware(&before)
		call.changes = changedFields(&before, &from.Header)
	}
	if id := identityOf(call.ctx); id.isSet {
		if req.principal, err = req.snapshot.verifier.Identify(id.user, id.claims); err != nil {
			return fmt.Errorf("cannot use the user that a middleware has set: %w", err)
		}
	}
	call.headers = keptHeaders(&call.ctx.Response.Header)

	cookies, size, protocol := cookiesToForward(&to.Header, &from.Header), bodySize(to), string(to.Header.Protocol())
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
		return errors.New("a middleware has replaced the request body by a stream; it must use SetBody")
	case call.requestBody.isRead: // as a form, which Fiber would write differently
		to.SetBodyRaw(call.requestBody.data)
		size = len(call.requestBody.data)
	}
	to.Header.SetContentLength(size)
	return nil
}

// cookiesToForward returns the cookies as the client has sent them, unless a middleware has changed them. fasthttp would write
// them differently, for example without quotes.
func cookiesToForward(original, afterMiddleware *fasthttp.RequestHeader) []byte {
	sent, now := bytes.Clone(header.Cookies(original)), header.Cookies(afterMiddleware)
	if len(sent) == 0 || bytes.Equal(sent, now) {
		return now
	}
	var parsed fasthttp.RequestHeader
	header.Add(&parsed, []byte(fasthttp.HeaderCookie), sent)
	parseAllCookies(&parsed)
	if bytes.Equal(header.Cookies(&parsed), now) {
		return sent
	}
	return now
}

// changedFields returns the request headers that were added, changed or removed, each with all its values. Comparing single
// lines would let a client pass off one of its own as the change of a middleware, see TestCacheKeyHasChangesOfMiddleware.
func changedFields(original, afterMiddleware *fasthttp.RequestHeader) string {
	before, after := linesByName(original), linesByName(afterMiddleware)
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

// linesByName parses the cookies of a copy, so that they compare equal whether or not a middleware has read one.
func linesByName(h *fasthttp.RequestHeader) map[string][]byte {
	var copied fasthttp.RequestHeader
	h.CopyTo(&copied)
	lines := map[string][]byte{}
	for name, value := range copied.All() {
		lines[string(name)] = fmt.Appendf(lines[string(name)], "\n%s=%s", name, value)
	}
	return lines
}
