// Package pipeline takes a request through all steps, from routing to the access log. Start reading at
// [request.process].
//
// Each request works with one [routes.Snapshot] of the configuration from start to end. Reloading the configuration
// compiles a new snapshot and replaces the pointer; requests in progress are not affected.
//
// To add a step, write a method of request that returns an error of package problem to reject the request, and call
// it in process. [problemOf] translates the errors of other packages. Unknown errors become a 500.
// If a setting causes the error, name it and its value with [problem.Problem.Because].
// If the step needs the network or changes the node, guard that part with [request.assumes] for dry runs.
package pipeline

import (
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

// Handle fills in the response to one request. fasthttp sends it afterwards. Whatever happens, the request is logged,
// counted and traced. invalid is why package server rejects the request, or nil.
func (p *Pipeline) Handle(httpCtx *fasthttp.RequestCtx, r server.Request, invalid error) {
	req := p.newRequest(httpCtx, r)
	if invalid != nil {
		req.respondWithError(explainReadError(invalid, &req.snapshot.Config.Server)) // 400, 408, 429, 431, 505
	} else if err := req.catchPanic(req.process); err != nil { // 500
		req.respondWithError(err)
	}
	req.reserveOwnBody()
	if req.exchange.Tunnel != nil {
		req.startWebSocket()
	}
	req.setResponseHeaders()
	if req.route != nil && req.route.Config.Compress && !req.isDocument {
		req.compressResponse()
	}
	if req.needsHTTP10Stream() {
		req.streamToHTTP10()
	}
	if req.isStreaming() {
		req.finishAfterLastByte()
		return
	}
	if len(httpCtx.Response.Body()) > server.MaxBufferedBody {
		req.holdInflightUntilSent()
	}
	req.finish()
}

// process takes a request through all steps, from top to bottom. A step that returns an error ends the request; the
// comments name the statuses that the client gets.
func (req *request) process() error {
	if req.isPreflight() {
		return req.respondToPreflight() // 204
	}
	if req.Path == "*" {
		return req.respondToServerOptions() // 204
	}
	if responded, err := req.respondOnHTTPPort(); responded {
		return err // 308; 200 or 404 for an ACME challenge
	}
	if req.isForBuiltin() {
		return req.respondBuiltin() // 200, 405, 429, 503
	}
	if err := req.findRoute(); err != nil {
		return err // 400, 404, 405
	}
	if err := req.checkAdmission(); err != nil {
		return err // 403, 413, 429, 503
	}
	if err := req.limits.ReserveLogin(); err != nil {
		return err // 429
	}
	if err := req.authenticate(); err != nil {
		return err // 400, 401, 403, 503; 429 if the limit for failed logins is exceeded
	}
	if denied, err := req.askAuthService(); denied || err != nil {
		return err // the status of the service; 503 if it does not respond
	}
	if req.route.Access.Middleware != nil {
		if err := req.checkMethodForMiddleware(); err != nil {
			return err // 405
		}
		if !req.assumes("the middleware passes the request on unchanged") {
			return req.runMiddleware() // whatever the middleware responds; the last one continues with the next step
		}
	}
	return req.limitAndForward()
}

// respondItself responds with the redirect or the fixed response of the route. It returns false if there is none.
func (req *request) respondItself() bool {
	if !req.redirect() {
		if req.route.Response == nil {
			return false
		}
		req.route.Response.Write(req.response, req)
	}
	req.limits.SettleLogin(limits.Result{Err: errNotALogin}) // whatever the status is
	return true
}

// limitAndForward has the steps after authentication, and after the middleware if the route has any.
func (req *request) limitAndForward() (err error) {
	// A middleware can replace the error, so note it for the quotas here.
	defer func() { req.outcome.hasFailed = err != nil }()

	if err := req.checkIdentityInRewrite(); err != nil {
		return err // 403
	}
	if err := req.limits.Reserve(req.ctx); err != nil {
		return err // 429; 499 or 503 in a queue
	}
	if err := req.checkConnectedAfterQueue(); err != nil {
		return err // 499; 400, 408, 413 because of the body
	}
	req.limits.Admit()
	if req.respondItself() {
		return nil // 308, or the status in the configuration
	}
	if err := req.prepareBody(); err != nil {
		return err // 400, 408, 413
	}
	if err := req.keepBodyForRetries(); err != nil {
		return err // 400, 408, 413
	}
	if req.dryRun != nil {
		req.preview()
		return nil
	}
	if req.isGuardedPreflight {
		return req.refundIfOverloaded(req.forwardGuardedPreflight())
	}
	if req.usesCache() {
		// As forward; 504 if the client wants only a stored response, and there is none.
		return req.refundIfOverloaded(req.respondThroughCache())
	}
	// The response of the upstream, or 502 if it failed, 503 if it is overloaded or no address is available, 504 if it
	// was too slow. A streamed body can still cause a 400, 408 or 413.
	return req.refundIfOverloaded(req.forward())
}

// catchPanic turns a panic into an error, which is a 500.
func (req *request) catchPanic(f func() error) error {
	return panics.Catch(&req.pipeline.options.Log, req.id, f)
}
