package pipeline

import (
	"context"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/proxy"
)

// forward sends the request to the upstream. The response may be complete, a stream, or a WebSocket.
func (req *request) forward() (err error) {
	if err := req.acquireOverloadPermit(); err != nil {
		return err
	}
	if req.permit.IsUnderLimit() {
		defer req.conn.WatchClosely()() // the tuner must learn that responses come too late for their clients
	}
	exchange := &req.exchange
	req.fillExchange(exchange, &req.http.Request, req.response.target)
	if req.acceptsInterim() && !req.isGuardedPreflight {
		exchange.Interim = req
	}
	exchange.Deadline = req.deadline
	if req.limits.HasCost() {
		exchange.OnBody = req.limits.MeterBody
	}
	if !req.limits.HasCostInBody() {
		req.outcome.upstream, err = req.permit.Forward(req.ctx, req.route.Upstream, exchange)
		req.limits.ReadCosts(req.response.target)
		return err
	}

	// The cost comes last in the body, and a client could disconnect just before. So once such a body has begun, the
	// call continues without the client. Errors contain no cost.
	askForPlainBody(exchange)
	ctx, cancel := req.detachedContext()
	detach := context.AfterFunc(req.ctx, cancel)
	req.outcome.upstream, err = req.permit.Forward(deadline.Inherit(ctx, req.ctx), req.route.Upstream, exchange)
	if req.limits.ReadCosts(req.response.target) && req.response.target.IsBodyStream() && req.response.target.StatusCode() < fasthttp.StatusBadRequest {
		exchange.ReadToEnd()
		detach()
	}
	return err
}

// askForPlainBody makes the upstream send the whole body without compression, so that its cost can be read.
func askForPlainBody(exchange *proxy.Exchange) {
	exchange.Remove = append(exchange.Remove, "Accept-Encoding", "Sec-WebSocket-Extensions", "Range")
}

// acceptsInterim reports whether the client gets 1xx responses. Over HTTP/1.1, many programs take one for the final
// response, and nginx before 1.29 hangs. So only browsers and other clients that follow the Fetch standard get them
// there, and not through a proxy.
func (req *request) acceptsInterim() bool {
	h := &req.http.Request.Header
	understands := len(h.Peek("Sec-Fetch-Mode")) > 0 && !req.HasProxyHeader
	return req.conn.IsHTTP2() || (understands && !req.response.isHTTP10 && !req.IsProxied)
}

// SendInterim implements [transport.InterimSender]. Middleware does not see 1xx responses.
func (req *request) SendInterim(h *fasthttp.ResponseHeader) {
	req.response.sendInterim(h, req.limits.HasHeaders())
}

// fillExchange lists what the upstream is to receive. For the cache, request and response are copies.
func (req *request) fillExchange(ex *proxy.Exchange, request *fasthttp.Request, response *fasthttp.Response) {
	removesToken := req.route.Access.Auth.Verifier != nil && !req.snapshot.Config.ForwardJWT
	target := req.route.Rewrite.For(req.Path)
	*ex = proxy.Exchange{
		Request:    request,
		Response:   response,
		Host:       req.Host,
		Path:       target.Path(req.Path),
		Query:      target.Query(req.Path, req.queryWithKey(req.snapshot.Config.APIKeyAuth.Forward), req),
		PublicPath: req.Path,
		Client:     req.proxyClient(),
		Upgrade:    proxy.IsWebSocketUpgrade(request),
		GRPC:       req.grpc,
		RequestID:  req.id,
		Trace:      req.pipeline.options.Tracing.Propagated(req.span),
		Injector:   req.pipeline.options.Tracing.Injector(),
		Remove:     req.headersToRemove(ex.Remove[:0], removesToken),
		Headers:    ex.Headers[:0],
		Values:     reqvalue.Capture(req, req.route.Upstream.Values),
		HashKey:    req.Value(req.route.Upstream.HashBy),
	}
	if removesToken || req.sent.hasUnverifiedCookie {
		ex.RemoveCookie = req.snapshot.Config.JWTCookie
	}
	if req.destination != "" {
		ex.Destination = req.route.Rewrite.For(req.destination).Path(req.destination)
	}
	for _, h := range req.principal.Headers {
		ex.Headers = append(ex.Headers, proxy.Header(h))
	}
	ex.Headers = append(ex.Headers, req.service.Headers...)
}

// proxyClient describes the client to package proxy.
func (req *request) proxyClient() proxy.Client {
	return proxy.Client{Forwarded: req.Client, LimitAddr: req.limitAddr}
}
