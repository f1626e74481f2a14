package pipeline

import (
	"errors"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/budget"
)

// This file decides which upstream a request counts for, so that a service which hangs leaves room for the other
// routes. Package budget has the rule.

// bulkheadAtAdmission returns the upstream that the request counts for from its admission on. That is usually the
// upstream of its route. If it were counted later, a flood of requests that are about to be rejected could take the
// room that the bulkhead has left.
//
// But a stored response needs no upstream, and is most welcome while that hangs. So a request for a route with a cache
// calls [request.enterBulkhead] only when it is about to wait: in a queue, for the cache's fetch, or for the upstream.
// Middleware can wait for anything, so its routes get no such exception.
func (req *request) bulkheadAtAdmission() string {
	mayNeverWait := req.route.Cache != nil && req.route.Access.Middleware == nil
	if mayNeverWait {
		return budget.NoUpstream
	}
	return req.group.Bulkhead
}

// enterBulkhead counts the request for the upstream of its route, unless it is counted already.
func (req *request) enterBulkhead() error {
	return req.admission.CountFor(budget.Requests.For(req.group.Bulkhead))
}

// countAsStream moves a WebSocket or an event stream to the share for the streams of its upstream, or replaces it with
// a 503 if that is full. Streams stay for hours, so they would otherwise leave their upstream no room for its pages.
//
// The response decides what a stream is. If the request did, clients of a service that hangs could fill both shares.
func (req *request) countAsStream() {
	resp := &req.response
	isWebSocket := resp.Header().StatusCode() == fasthttp.StatusSwitchingProtocols
	isEventStream := resp.HasBodyStream() && resp.IsEventStream()
	if !isWebSocket && !isEventStream {
		return
	}

	// A stream such as the output of a language model stays a request. The upstream has begun work that has effects or
	// costs money, so it is too late to refuse it.
	if req.Method != fasthttp.MethodGet || req.limits.HasCostInBody() {
		return
	}

	if err := req.admission.CountAsStream(); err != nil {
		req.outcome.isDiscarded = true
		req.respondWithError(err) // closes an event stream; startWebSocket closes a tunnel
	}
}

// culpritOf returns the [budget.BulkheadError.Culprit] in err, or the zero Share if a bulkhead has not caused it.
func culpritOf(err error) budget.Share {
	if full, ok := errors.AsType[*budget.BulkheadError](err); ok {
		return full.Culprit
	}
	return budget.Share{}
}

// AdmitBackground implements [cache.Admitter].
func (req *request) AdmitBackground() (release func(), ok bool) {
	return req.pipeline.budgets.AdmitBackground(req.route, req.group)
}
