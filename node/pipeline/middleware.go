package pipeline

import (
	"cmp"
	"context"
	"fmt"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/setting"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/admission"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// checkMethodForMiddleware rejects a method that Fiber does not know, because the middleware could not run for such a
// request. The status is 405 and not 501. Otherwise, any scanner could raise a route's rate of 5xx errors by sending
// made-up methods.
func (req *request) checkMethodForMiddleware() error {
	for method := range middleware.Methods() {
		if method == req.Method {
			return nil
		}
	}

	var allowed []string
	for method := range middleware.Methods() {
		if _, err := req.snapshot.Match(method, req.Host, req.Path); err == nil {
			allowed = append(allowed, method)
		}
	}

	return setting.Errorf("%s supports only the methods that Fiber knows: %w",
		req.route.Setting("middleware"), &router.MethodError{Allow: allowed})
}

// runMiddleware runs the middleware of the route. The last one continues with [request.Next].
//
// Global limits and limits by address are checked before the middleware, because it may do expensive work, such as
// reading and verifying the body. The other limits are checked after it, because they can depend on the user that a
// middleware sets.
func (req *request) runMiddleware() (err error) {
	// An address that is locked out can still reach the middleware if the gateway has authenticated its user.
	isLoggedIn := func() bool { return req.principal.User != "" }
	if err := req.limits.CheckLockout(limits.External, isLoggedIn); err != nil {
		return err
	}
	if err := req.limits.ReserveByAddress(req.ctx); err != nil {
		return err
	}

	if err := req.prepareBody(); err != nil {
		req.outcome.hasFailed = true
		return err
	}
	req.limits.RemoveRepeatedKeys()

	start := req.pipeline.options.Now()
	req.middleware, err = req.route.Access.Middleware.Run(middleware.Request{
		Request:         req.Request,
		HTTP:            req.http,
		Context:         req.ctx,
		Cancel:          req.cancel,
		Timeout:         req.route.Timeout(),
		ID:              req.id,
		Span:            req.span,
		Principal:       req.principal,
		IdentityHeaders: req.settings.IdentityHeaders,
		HasCache:        req.route.Cache != nil,
		RouteName:       req.route.Label,
		Params:          req.route.Params.For(req.Path),
		Gateway:         req,
	})
	req.outcome.middlewareTime += req.pipeline.options.Now().Sub(start)

	// The trailers of a streamed body arrive later. They must now go to the client's response, and no longer to the
	// middleware's copy.
	req.exchange.Response = &req.http.Response

	if status := req.middleware.AuthFailure; status != 0 {
		err = cmp.Or(req.limits.ChargeFailedAuth(nil, status), err)
	}

	// Write the error response here instead of returning err, so that the headers that middleware has set can be added
	// to it.
	if err != nil {
		req.respondWithError(err)
		req.middleware.SetErrorHeaders(req.response.Header())
	}
	return nil
}

// Next implements [middleware.Gateway]. It runs the remaining steps with what the middleware has changed.
func (req *request) Next(ctx context.Context, h *middleware.Handoff) (err error) {
	if h.Identity != nil {
		req.principal, err = req.snapshot.Verifier.IdentifyAfterMiddleware(h.Identity.User, h.Identity.Claims)
		if err != nil {
			return fmt.Errorf("cannot use the user that a middleware has set: %w", err)
		}
	}

	requestCtx := req.ctx
	req.ctx = deadline.Inherit(requestCtx, ctx)
	req.response.DivertTo(h.Response)
	req.deadline = h.Deadline
	req.cacheVariant = h.Changes

	start := req.pipeline.options.Now()
	defer func() {
		req.outcome.middlewareTime -= req.pipeline.options.Now().Sub(start) // runMiddleware adds the whole chain
		req.ctx = requestCtx
		req.response.StopDiverting()
		req.exchange.Response = h.Copy
		h.Deadline = req.deadline
	}()

	return req.limitAndForward()
}

// CheckUser implements [middleware.Gateway].
func (req *request) CheckUser(id *middleware.Identity) error {
	err := req.checkUserBlock(id.User, req.snapshot.Verifier.ClaimSetOfUser(id.User, id.Claims))
	if err != nil {
		req.principal = auth.Principal{User: id.User} // for the access log
		req.outcome.hasFailed = true
	}
	return err
}

// ReadBody implements [middleware.Gateway].
func (req *request) ReadBody() ([]byte, error) { return req.body.ReadForMiddleware(&req.admission) }

// ReserveRequest implements [middleware.Gateway].
func (req *request) ReserveRequest(size int) error {
	err := req.admission.ReserveForRequest(size)
	if err != nil {
		req.outcome.hasFailed = true
	}
	return err
}

// ReserveResponse implements [middleware.Gateway]. If the response exceeds a client's whole share of
// server.max_buffered_bytes, the error is a 500 and not a 503, because a retry would not help.
func (req *request) ReserveResponse(size int) error {
	if size > req.admission.Reservable() {
		return problem.Internal.Because("a middleware reads a response that is too large; %s is %d, "+
			"and one client can use a quarter of it", admission.MaxBuffered, req.settings.Server.MaxBufferedBytes)
	}
	return req.admission.ReserveMemory(size)
}

// StopBody implements [middleware.Gateway].
func (req *request) StopBody() { req.body.Stop() }
