package pipeline

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Middleware has the functions that people have compiled into their gateway, by the names that routes use.
type Middleware map[string]fiber.Handler

// Names returns the names in the order of the alphabet, without those of nil.
func (m Middleware) Names() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(name string) bool { return m[name] == nil })
}

// middlewareChain runs the middleware of a route, one function after the other.
type middlewareChain struct{ handler fasthttp.RequestHandler }

// middlewareMethods are those of HTTP, WebDAV and CalDAV. Fiber rejects others.
const middlewareMethods = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE CONNECT QUERY COPY MOVE LOCK UNLOCK MKCOL PROPFIND PROPPATCH " +
	"SEARCH REPORT MKCALENDAR ACL BIND UNBIND REBIND LINK UNLINK ORDERPATCH VERSION-CONTROL CHECKIN CHECKOUT UNCHECKOUT MERGE PURGE"

// compileMiddleware compiles the middleware of each route. Routes with equal lists share it.
func (p *Pipeline) compileMiddleware(cfg *config.Config, access []accessRules) error {
	if err := cfg.CheckMiddleware(p.options.Middleware.Names()); err != nil {
		return err
	}
	known := map[string]*middlewareChain{}
	for i := range access {
		names := cfg.Routes[i].Middleware
		if len(names) == 0 {
			continue
		}
		key := strings.Join(names, "\n")
		if known[key] == nil {
			known[key] = p.newMiddlewareChain(names)
		}
		access[i].middleware = known[key]
	}
	return nil
}

func (p *Pipeline) newMiddlewareChain(names []string) *middlewareChain {
	app := fiber.New(fiber.Config{
		CaseSensitive: true, StrictRouting: true, RequestMethods: strings.Fields(middlewareMethods),
		ErrorHandler: func(c fiber.Ctx, err error) error {
			callOf(c).fail(err)
			return nil
		},
	})
	app.Use(func(c fiber.Ctx) error {
		c.SetContext(callOf(c).timeLimit.ctx)
		return c.Next()
	})
	for _, name := range names {
		app.Use(p.measure(name, p.options.Middleware[name]))
	}
	next := func(c fiber.Ctx) error { return callOf(c).next(c.Context()) }
	app.Use(next, next) // the second one returns an error, to a function that calls c.Next twice
	return &middlewareChain{handler: app.Handler()}
}

// measure adds the metrics of a function, and finds out which one has ended a request.
func (p *Pipeline) measure(name string, function fiber.Handler) fiber.Handler {
	duration := p.middlewareDuration.WithLabelValues(name)
	return func(c fiber.Ctx) error {
		call, start := callOf(c), p.options.Now()
		outer := call.beginFunction()
		err := function(c)
		end := p.options.Now()
		duration.Observe(call.endFunction(middlewareStep{name: name, start: start, end: end}, outer, err).Seconds())
		return err
	}
}

// runMiddleware runs the middleware of the route. The last function continues with [request.limitAndForward].
//
// Global limits and those by address come first, so that no client can make the node read and check bodies without a limit. The other
// limits can depend on the user that a function names.
func (req *request) runMiddleware() error {
	if req.client.principal.User == "" { // users who are logged in do not guess credentials
		if denied, err := req.checkAuthBlock(); err != nil {
			req.outcome.rateLimit = denied
			return err
		}
	}
	if err := req.checkRateLimits(req.route.limitsBefore, nil); err != nil {
		return err
	}
	req.reserved.beforeMiddleware = len(req.reserved.list)
	if err := req.prepareBody(); err != nil {
		return err
	}
	call := newMiddlewareCall(req)
	req.middleware = call
	err := call.run(req.route.access.middleware)
	if err == nil {
		err = call.respond()
	}
	if err != nil {
		_ = call.responseBody.Close() // the client gets an error instead
	}
	return err
}

// run calls the functions. It returns an error if one of them panics.
func (call *middlewareCall) run(chain *middlewareChain) (err error) {
	defer call.req.pipeline.recoverPanic(call.req.id, &err)
	defer call.end()
	chain.handler(call.copy)
	return nil
}

// next is what c.Next of the last function calls.
func (call *middlewareCall) next(ctx context.Context) (err error) {
	if err := call.beginForwarding(); err != nil {
		return err
	}
	req, start := call.req, call.req.pipeline.options.Now()
	defer func() { call.endForwarding(start, err) }()
	if err := call.prepareForwarding(); err != nil {
		return err
	}
	resume := call.timeLimit.pause() // the upstream has the rest of the time, see limitExchange
	if !call.forwarded.Request.IsBodyStream() {
		resume = call.timeLimit.start // only the time of an upload does not count
	}
	defer resume()
	server := req.ctx
	defer func() { req.ctx, call.forwardCtx = server, nil }()
	req.ctx, call.forwardCtx = call.forwarded, ctx
	if err := req.limitAndForward(); err != nil {
		return &gatewayError{err} // without a change of the response, which middleware/timeout may be writing at this moment
	}
	call.copyResponse()
	return nil
}

// identity is who sends the request, as the functions see it.
type identity struct {
	user   string
	claims map[string]string
	isSet  bool // by a function
}

type identityKey struct{}

// identityOf returns who sends a request, as the functions see it.
func identityOf(ctx *fasthttp.RequestCtx) identity {
	id, _ := ctx.UserValue(identityKey{}).(identity)
	return id
}

// User returns the name of the user who sends the request, or "".
func User(c fiber.Ctx) string { return identityOf(c.RequestCtx()).user }

// SetUser names the user who sends the request. The claims are treated like those of a token.
func SetUser(c fiber.Ctx, name string, claims map[string]string) {
	c.RequestCtx().SetUserValue(identityKey{}, identity{user: name, claims: claims, isSet: true})
}
