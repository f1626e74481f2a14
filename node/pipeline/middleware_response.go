package pipeline

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// copyResponse lets the functions see the response of the upstream, with the headers that they have set before.
func (call *middlewareCall) copyResponse() {
	from, to := &call.forwarded.Response, &call.copy.Response
	copyHead(from, to)
	if from.IsBodyStream() {
		body := &call.responseBody
		body.call, body.isLimited, body.source = call, true, from.BodyStream().(io.ReadCloser)
		to.SetBodyStream(body, max(from.Header.ContentLength(), -1))
		call.req.exchange.Response = to // gets the trailers if a function reads the body
	} else if call.req.route.cache != nil {
		to.SetBody(from.Body()) // a copy, because others get the stored response too
	} else {
		to.SetBodyRaw(from.Body())
	}
	setHeaders(&to.Header, call.headers)
}

// respond makes the result of the functions the response.
func (call *middlewareCall) respond() error {
	if timedOut := call.copy.LastTimeoutErrorResponse(); timedOut != nil {
		timedOut.CopyTo(&call.req.ctx.Response)
		return nil
	}
	if call.forwarding == nil || call.nextErr != nil { // there is no response of an upstream
		call.headers = keptHeaders(&call.copy.Response.Header)
	}
	if err := call.result(); err != nil {
		return err
	}
	from, to := &call.copy.Response, &call.req.ctx.Response
	copyHead(from, to)
	if !from.IsBodyStream() {
		to.SetBodyRaw(from.Body())
		return nil
	}
	stream := from.BodyStream()
	if source := call.responseBody.flow(); stream == io.Reader(&call.responseBody) {
		stream = source // which fasthttp can copy faster
	}
	to.SetBodyStream(stream, max(from.Header.ContentLength(), -1))
	to.ImmediateHeaderFlush = true
	call.req.exchange.Response = to
	return nil
}

// result returns the error with which the functions have ended. A function that rejects the credentials of the client counts as a failed
// authentication.
func (call *middlewareCall) result() error {
	if err := cmp.Or(call.requestBody.err, call.responseBody.err); err != nil {
		return err // functions may have seen an incomplete body
	}
	status := call.copy.Response.StatusCode()
	if rejected, ok := errors.AsType[*middlewareError](call.err); ok {
		status = rejected.problem().Status
	}
	if call.forwarding != nil || status != fasthttp.StatusUnauthorized && status != fasthttp.StatusForbidden {
		return call.err
	}
	isCharged := func(r limiter.Reservation) bool { return r.Limit == call.req.route.failedAuthLimit }
	if !slices.ContainsFunc(call.req.reserved.list, isCharged) {
		if err := call.req.chargeFailedAuth(nil, status); err != nil {
			return err
		}
	}
	return call.err
}

// copyHead copies a response without its body.
func copyHead(from, to *fasthttp.Response) {
	from.Header.CopyTo(&to.Header)
	to.SkipBody = from.SkipBody
}

// keptHeaders returns the headers that functions have set. They are also in errors, and in the response of the upstream. Those that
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

// setHeaders adds the headers of functions to a response. They replace those of the upstream.
func setHeaders(h *fasthttp.ResponseHeader, own []proxy.Header) {
	for _, header := range own {
		if !isListHeader(header.Name) {
			h.Del(header.Name)
		}
	}
	for _, header := range own {
		h.Add(header.Name, header.Value)
	}
}

// setErrorHeaders adds the headers of functions to an error. They do not replace those of the gateway, such as Cache-Control.
func (call *middlewareCall) setErrorHeaders(h *fasthttp.ResponseHeader) {
	setHeaders(h, slices.DeleteFunc(call.headers, func(own proxy.Header) bool {
		canReplace := isListHeader(own.Name) || own.Name == "Www-Authenticate"
		return isCacheHeader(own.Name) || !canReplace && len(h.Peek(own.Name)) > 0
	}))
}

// isCacheHeader reports whether a header tells a cache in front of the gateway more than Cache-Control does.
func isCacheHeader(name string) bool {
	return strings.HasSuffix(name, "-Cache-Control") || name == "Surrogate-Control" || name == "X-Accel-Expires"
}

// isListHeader reports whether a response can have values of the upstream and of functions.
func isListHeader(name string) bool { return name == "Vary" || name == "Set-Cookie" }
