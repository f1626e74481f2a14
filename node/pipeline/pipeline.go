// Package pipeline is what happens to a request, in order. Start reading at [request.process].
//
// Each request works with one [Snapshot] of the configuration from start to end. Reloading the configuration
// compiles a new snapshot and replaces the pointer; requests in progress are not affected.
//
// To add a step, write a method of request that returns an error of package problem to reject the request, and call
// it in process. [problemOf] translates the errors of other packages. Unknown errors become a 500.
// If a setting causes the error, add a refusal that names it: see refusal.go.
package pipeline

import (
	"runtime/debug"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/httpserver"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// handle fills in the response to one request. fasthttp sends it afterwards. Whatever happens, the request is logged,
// counted and traced.
func (p *Pipeline) handle(ctx *fasthttp.RequestCtx) {
	req := p.newRequest(ctx)
	if err := req.process(); err != nil {
		req.respondWithError(err)
	}
	if req.exchange.Tunnel != nil {
		req.startWebSocket()
	}
	req.setResponseHeaders()
	if req.needsHTTP10Stream() {
		req.streamToHTTP10()
	}
	if req.isStreaming() {
		req.finishAfterLastByte()
		return
	}
	req.finish()
}

// process takes a request through all steps, from top to bottom. A step that returns an error ends the request; the
// comments name the statuses that the client gets.
func (req *request) process() (err error) {
	defer req.pipeline.recoverPanic(req.id, &err) // 500

	if req.isPreflight() {
		return req.respondToPreflight() // 204
	}
	if httpserver.IsServerOptions(&req.ctx.Request.Header) {
		return req.respondToServerOptions() // 204
	}
	// One canonical path decides about routing, authentication and forwarding.
	if req.path, err = router.CanonicalPath(req.ctx.URI().PathOriginal()); err != nil {
		return err // 400
	}
	if builtin := req.findBuiltin(); builtin != nil {
		return req.respondBuiltin(builtin) // 200, 405
	}
	if err := req.findRoute(); err != nil {
		return err // 400, 404, 405
	}
	if err := req.checkAdmission(); err != nil {
		return err // 403, 413, 429, 503
	}
	if err := req.reserveGuess(); err != nil {
		return err // 429
	}
	if err := req.authenticate(); err != nil {
		return err // 400, 401, 403, 503; 429 if the limit for failed logins is exceeded
	}
	if denied, err := req.askAuthService(); denied || err != nil {
		return err // the status of the service; 503 if it does not respond
	}
	if req.route.access.middleware != nil {
		return req.runMiddleware() // whatever the functions respond; the last one continues with the next step
	}
	return req.limitAndForward()
}

// limitAndForward has the steps after authentication, and after the middleware if the route has any.
func (req *request) limitAndForward() error {
	if req.route.respond != nil && req.route.respond.RateLimitService {
		return req.respondToEnvoy() // 200, 400
	}
	limits := req.route.Limits
	if req.middleware != nil {
		limits = req.route.limitsAfter
	}
	if err := req.checkRateLimits(limits, req.snapshot.planLimits(&req.client.principal)); err != nil {
		return err // 429
	}
	req.reserved.isAdmitted = true
	if req.route.respond != nil {
		return req.respondItself() // the status in the configuration
	}
	if err := req.prepareBody(); err != nil {
		return err // 400, 408, 413
	}
	if req.usesCache() {
		return req.respondThroughCache() // as forward; 504 if the client wants only a stored response, and there is none
	}
	// The response of the upstream, or 502 if it failed, 503 if no address is available, 504 if it was too slow. A streamed
	// body can still cause a 400, 408 or 413.
	return req.forward()
}

// findRoute selects the route by method, host, path and headers.
func (req *request) findRoute() error {
	req.host = string(req.ctx.Request.Header.Host())
	route, err := req.snapshot.match(req.method, req.host, req.path)
	if err != nil {
		return err
	}
	if !route.allowAmbiguousPath && req.snapshot.isAmbiguous(req, route) {
		return route.refusals.ambiguousPath
	}
	if err := req.checkDestination(route); err != nil {
		return err
	}
	route = route.variantFor(&req.ctx.Request.Header)
	req.route, req.label = route, route.Label
	if route.cors != nil {
		req.cors = route.cors
	}
	return nil
}

// checkAdmission rejects a request if the client address is not allowed, if the client has cancelled too many requests, if the body is
// too large, or if too many requests are in progress. That happens before anything is charged to the client.
func (req *request) checkAdmission() error {
	if req.client.conn.IsBlocked() {
		return errCancelledTooMany
	}
	if err := req.route.checkAddress(req.client.ip); err != nil {
		return err
	}
	if bodySize(&req.ctx.Request) > req.route.maxBodySize(req.grpc()) {
		return req.route.refusals.bodyTooLarge
	}
	return req.acquireInflight()
}

// recoverPanic turns a panic into a 500.
func (p *Pipeline) recoverPanic(requestID string, err *error) {
	if cause := recover(); cause != nil {
		p.options.Log.Error().Str("request_id", requestID).Any("panic", cause).
			Bytes("stack", debug.Stack()).Msg("panic in request handler")
		*err = problem.Internal
	}
}
