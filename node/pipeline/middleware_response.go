package pipeline

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// showResponse lets the middleware see the response of the upstream, with the headers that it has set before.
func (call *middlewareCall) showResponse() {
	from, to := &call.response, &call.ctx.Response
	copyHead(from, to)
	if from.IsBodyStream() {
		body := &call.responseBody
		body.reserve, body.source = call.req.reserveMemory, from.BodyStream().(io.ReadCloser)
		to.SetBodyStream(body, max(from.Header.ContentLength(), -1))
		call.req.exchange.Response = to // gets the trailers if a middleware reads the body
	} else if call.req.route.cache != nil {
		to.SetBody(from.Body()) // a copy, because others get the stored response too
	} else {
		to.SetBodyRaw(from.Body())
	}
	setHeaders(&to.Header, call.headers)
}

var errAbandoned = fmt.Errorf("%w: a middleware has given up on a handler that still runs; use timeout_ms instead of Fiber's timeout", proxy.ErrTimeout)

// respond makes the result of the middleware the response.
func (call *middlewareCall) respond() error {
	if call.isAbandoned() {
		return errAbandoned
	}
	from, to := &call.ctx.Response, &call.req.ctx.Response
	if call.progress != forwarded {
		call.headers = keptHeaders(&from.Header)
	}
	upstream := call.responseBody.flow()
	if err := call.result(); err != nil {
		_ = from.CloseBodyStream()
		return err
	}
	copyHead(from, to)
	size := max(from.Header.ContentLength(), -1)
	switch stream := from.BodyStream(); stream {
	case nil:
		to.SetBodyRaw(from.Body())
		return nil
	case &call.responseBody:
		to.SetBodyStream(upstream, size) // which fasthttp can copy faster
	default:
		to.SetBodyStream(middlewareStream{call, stream}, size)
	}
	to.ImmediateHeaderFlush = true
	call.req.exchange.Response = to
	return nil
}

// result returns the error with which the chain has ended. If a middleware rejects the credentials of the client, that counts as
// a failed authentication.
func (call *middlewareCall) result() error {
	req, failure := call.req, cmp.Or(call.failure.Load(), &middlewareError{err: call.err})
	err := cmp.Or(call.requestBody.err, call.responseBody.err, call.err) // the middleware may have seen an incomplete body
	_, isOfGateway := errors.AsType[*gatewayError](err)
	isCancelled := req.context.Err() != nil && errors.Is(err, req.context.Err())
	switch {
	case call.timeLimit.isUp.Load() && (isCancelled || err == nil && call.ctx.Response.IsBodyStream()):
		return fmt.Errorf("%w, timeout_ms is %d and counts the time of middleware %s", proxy.ErrTimeout, call.timeLimit.timeout.Milliseconds(), failure.name)
	case isOfGateway, isCancelled, call.requestBody.err != nil, call.responseBody.err != nil:
		return err
	}
	status := call.ctx.Response.StatusCode()
	if err != nil {
		rejection := &middlewareError{name: failure.name, err: err}
		err, status = rejection, rejection.problem().Status
	}
	isRejected := call.progress == notForwarded && (status == fasthttp.StatusUnauthorized || status == fasthttp.StatusForbidden)
	if isRejected {
		return cmp.Or(req.limits.ChargeFailedAuth(req.context, nil, status), err)
	}
	return err
}

// copyHead copies a response without its body.
func copyHead(from, to *fasthttp.Response) {
	from.Header.CopyTo(&to.Header)
	to.SkipBody = from.SkipBody
}

// keptHeaders returns the headers that middleware has set. They are also in errors, and in the response of the upstream. Those that
// describe the body are not.
func keptHeaders(h *fasthttp.ResponseHeader) []proxy.Header {
	var kept []proxy.Header
	for name, value := range h.All() {
		switch string(name) {
		case "Content-Type", "Content-Length", "Content-Encoding", "Transfer-Encoding", "Trailer", "Connection", "Date", "Server":
		default:
			kept = append(kept, proxy.Header{Name: string(name), Value: string(value)})
		}
	}
	return kept
}

// setHeaders adds the headers of middleware to a response. They replace those of the upstream.
func setHeaders(h *fasthttp.ResponseHeader, own []proxy.Header) {
	for _, field := range own {
		if !isListHeader(field.Name) {
			h.Del(field.Name)
		}
	}
	for _, field := range own {
		h.Add(field.Name, field.Value)
	}
}

// setErrorHeaders adds the headers of middleware to an error. They do not replace those of the gateway, such as Cache-Control.
func (call *middlewareCall) setErrorHeaders(h *fasthttp.ResponseHeader) {
	setHeaders(h, slices.DeleteFunc(call.headers, func(own proxy.Header) bool {
		canReplace := isListHeader(own.Name) || own.Name == "Www-Authenticate"
		return header.ClassOf(own.Name).Has(header.Freshness) || !canReplace && len(h.Peek(own.Name)) > 0
	}))
}

// isListHeader reports whether a response can have values of the upstream and of middleware.
func isListHeader(name string) bool { return name == "Vary" || name == "Set-Cookie" }
