package middleware

import (
	"cmp"
	"errors"
	"io"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// showResponse lets the middleware see the response of the upstream, with the headers that it has set before.
func (call *Call) showResponse() {
	from := &call.response
	to := &call.ctx.Response
	copyHead(from, to)
	if from.IsBodyStream() {
		body := &call.responseBody
		body.reserve, body.source = call.req.Gateway.ReserveResponse, from.BodyStream().(io.ReadCloser)
		to.SetBodyStream(body, max(from.Header.ContentLength(), -1))
	} else if call.req.HasCache {
		to.SetBody(from.Body()) // a copy, because others get the stored response too
	} else {
		to.SetBodyRaw(from.Body())
	}
	setHeaders(&to.Header, call.headers)
}

var errAbandoned = problem.UpstreamTimeout.Because("a middleware abandoned a handler that is still running; use timeout_ms instead of Fiber's timeout")

// respond makes the result of the middleware the response.
func (call *Call) respond() error {
	if call.isAbandoned() {
		return errAbandoned
	}
	from := &call.ctx.Response
	to := &call.req.HTTP.Response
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
		to.SetBodyStream(handlerStream{call, stream}, size)
	}
	to.ImmediateHeaderFlush = true
	return nil
}

// result returns the error with which the chain has ended. It also sets AuthFailure.
func (call *Call) result() error {
	ctx := call.req.Context
	failure := cmp.Or(call.failure.Load(), &Error{err: call.err})
	// The middleware may have seen an incomplete body.
	err := cmp.Or(call.requestBody.err, call.responseBody.err, call.err)
	_, isOfGateway := errors.AsType[*gatewayError](err)
	isCancelled := ctx.Err() != nil && errors.Is(err, ctx.Err())
	switch {
	case call.timeLimit.isUp.Load() && (isCancelled || (err == nil && call.ctx.Response.IsBodyStream())):
		return problem.UpstreamTimeout.Because("%s is %d and counts the time of middleware %s", setting.OfRoute("timeout_ms"), call.req.Timeout.Milliseconds(), failure.name)
	case isOfGateway, isCancelled, call.requestBody.err != nil, call.responseBody.err != nil:
		return err
	}
	status := call.ctx.Response.StatusCode()
	if err != nil {
		rejection := &Error{name: failure.name, err: err}
		err, status = rejection, rejection.Problem().Status
	}
	if call.progress == notForwarded && (status == fasthttp.StatusUnauthorized || status == fasthttp.StatusForbidden) {
		call.AuthFailure = status
	}
	return err
}

// copyHead copies a response without its body.
func copyHead(from, to *fasthttp.Response) {
	from.Header.CopyTo(&to.Header)
	to.SkipBody = from.SkipBody
}
