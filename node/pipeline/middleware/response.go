package middleware

import (
	"cmp"
	"errors"
	"io"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// exposeResponse copies the upstream's response to call.view, where the middleware sees it after c.Next. It adds the
// response headers that the middleware has set before c.Next.
func (call *Call) exposeResponse() {
	from := &call.response
	to := &call.view.Response
	copyHead(from, to)

	switch {
	case from.IsBodyStream():
		body := &call.responseBody
		body.reserve = call.req.Gateway.ReserveResponse
		body.source = from.BodyStream().(io.ReadCloser)
		body.size = streamSize(from)
		to.SetBodyStream(body, body.size)
	case call.req.HasCache:
		to.SetBody(from.Body()) // makes a copy, because other requests share the stored response
	default:
		to.SetBodyRaw(from.Body())
	}

	setHeaders(&to.Header, call.headers)
	from.Header = fasthttp.ResponseHeader{} // from now on, only the copy is used
}

var errAbandoned = problem.UpstreamTimeout.Because(
	"a middleware abandoned a handler that is still running; use timeout_ms instead of Fiber's timeout")

// respond copies the response that the middleware has left in call.view to the real response. If the chain has failed,
// it returns the error instead.
func (call *Call) respond() error {
	if call.isAbandoned() {
		return errAbandoned
	}

	from := &call.view.Response
	to := &call.req.HTTP.Response
	if call.progress != forwarded {
		call.headers = middlewareHeaders(&from.Header) // for SetErrorHeaders
	}

	upstream := call.responseBody.unwrap()
	if err := call.result(); err != nil {
		_ = from.CloseBodyStream()
		return err
	}

	copyHead(from, to)
	size := streamSize(from)
	switch stream := from.BodyStream(); stream {
	case nil:
		to.SetBodyRaw(from.Body())
		return nil
	case &call.responseBody:
		to.SetBodyStream(upstream, size) // fasthttp copies the unwrapped stream faster
	default:
		to.SetBodyStream(handlerStream{call, stream}, size)
	}
	to.ImmediateHeaderFlush = true
	return nil
}

// result returns the error that the client should get, or nil if the middleware's response can be sent. It also sets
// AuthFailure.
func (call *Call) result() error {
	ctx := call.req.Context
	failure := cmp.Or(call.failure.Load(), &Error{err: call.err})

	// An error from reading a body comes first, because the middleware has then seen an incomplete body.
	bodyErr := cmp.Or(call.requestBody.err, call.responseBody.err)
	err := cmp.Or(bodyErr, call.err)
	_, isFromGateway := errors.AsType[*gatewayError](err)
	isCanceled := ctx.Err() != nil && errors.Is(err, ctx.Err())

	// When timeout_ms expires, the timer cancels the request context. Report a timeout if that cancellation has caused
	// the error. Also report one for a streamed response, which the canceled context would cut off.
	if call.timeLimit.isUp.Load() {
		hasStream := err == nil && call.view.Response.IsBodyStream()
		if isCanceled || hasStream {
			return problem.UpstreamTimeout.Because("%s is %d and counts the time of middleware %s",
				setting.OfRoute("timeout_ms"), call.req.Timeout.Milliseconds(), failure.name)
		}
	}

	// These errors come from the gateway or the client, so do not attribute them to a middleware.
	if isFromGateway || isCanceled || bodyErr != nil {
		return err
	}

	// The middleware has decided, either by returning an error or by setting a status.
	status := call.view.Response.StatusCode()
	if err != nil {
		rejection := &Error{name: failure.name, err: err}
		status = rejection.Problem().Status
		err = rejection
	}

	isAuthStatus := status == fasthttp.StatusUnauthorized || status == fasthttp.StatusForbidden
	if call.progress == notForwarded && isAuthStatus {
		call.AuthFailure = status
	}
	return err
}

// streamSize returns the size to pass to SetBodyStream: the Content-Length, or -1 if the size is unknown.
func streamSize(response *fasthttp.Response) int { return max(response.Header.ContentLength(), -1) }

// copyHead copies a response without its body.
func copyHead(from, to *fasthttp.Response) {
	from.Header.CopyTo(&to.Header)
	to.SkipBody = from.SkipBody
}
