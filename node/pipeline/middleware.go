package pipeline

import (
	"bufio"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/limits"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Middleware has the handlers that people have compiled into their gateway, by the names that routes use.
type Middleware map[string]fiber.Handler

// Names returns the names in the order of the alphabet, without those of nil.
func (m Middleware) Names() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(name string) bool { return m[name] == nil })
}

// middlewareChain runs the middleware of a route, one after the other.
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
	newCtx := func(app *fiber.App) fiber.CustomCtx { return &middlewareCtx{DefaultCtx: fiber.NewDefaultCtx(app)} }
	app := fiber.NewWithCustomCtx(newCtx, fiber.Config{
		CaseSensitive: true, StrictRouting: true, RequestMethods: strings.Fields(middlewareMethods),
		ErrorHandler: func(c fiber.Ctx, err error) error {
			callOf(c).err = err
			return nil
		},
	})
	app.Use(func(c fiber.Ctx) error {
		c.SetContext(callOf(c).req.context)
		return c.Next()
	})
	for _, name := range names {
		app.Use(p.measure(name, p.options.Middleware[name]))
	}
	next := func(c fiber.Ctx) error { return callOf(c).next(c.Context()) }
	app.Use(next, next) // the second one returns an error, to a middleware that calls c.Next twice
	return &middlewareChain{handler: app.Handler()}
}

// middlewareCtx is Fiber's context with a recover for the one goroutine that it starts. The methods that return a context must return this
// one, as in c.Status(200).SendStreamWriter(f).
type middlewareCtx struct{ *fiber.DefaultCtx }

// Status implements [fiber.Ctx].
func (c *middlewareCtx) Status(status int) fiber.Ctx {
	c.DefaultCtx.Status(status)
	return c
}

// Type implements [fiber.Ctx].
func (c *middlewareCtx) Type(extension string, charset ...string) fiber.Ctx {
	c.DefaultCtx.Type(extension, charset...)
	return c
}

// Res implements [fiber.Ctx].
func (c *middlewareCtx) Res() fiber.Res { return middlewareRes{c.DefaultCtx.Res(), c} }

// middlewareRes leads the same methods back to the context.
type middlewareRes struct {
	fiber.Res
	ctx *middlewareCtx
}

// Status implements [fiber.Res].
func (r middlewareRes) Status(status int) fiber.Ctx { return r.ctx.Status(status) }

// Type implements [fiber.Res].
func (r middlewareRes) Type(ext string, charset ...string) fiber.Ctx {
	return r.ctx.Type(ext, charset...)
}

// SendStreamWriter implements [fiber.Res].
func (r middlewareRes) SendStreamWriter(f func(*bufio.Writer)) error {
	return r.ctx.SendStreamWriter(f)
}

// SendStreamWriter implements [fiber.Ctx]. After a panic, the client sees an incomplete body.
func (c *middlewareCtx) SendStreamWriter(write func(*bufio.Writer)) error {
	call := callOf(c)
	return c.DefaultCtx.SendStreamWriter(func(w *bufio.Writer) {
		call.hasWriterPanicked.Store(call.catchPanic(func() error { write(w); return nil }) != nil)
	})
}

// measure adds the metrics and the span of a middleware, and finds out which one has ended a request.
func (p *Pipeline) measure(name string, handler fiber.Handler) fiber.Handler {
	duration := p.middlewareDuration.WithLabelValues(name)
	return func(c fiber.Ctx) error {
		call, start := callOf(c), p.options.Now()
		err := handler(c)
		end := p.options.Now()
		inner := call.inner.Swap(int64(end.Sub(start)))
		duration.Observe((end.Sub(start) - time.Duration(inner)).Seconds())
		call.span.Step("middleware "+name, start, end, "")
		if last := call.failure.Load(); err != nil && (last == nil || !errors.Is(err, last.err)) {
			call.failure.Store(&middlewareError{name: name, err: err})
		}
		return err
	}
}

// runMiddleware runs the middleware of the route. The last one continues with [request.limitAndForward].
//
// Global limits and those by address come first, so that no client can make the node read and check bodies without a limit. The other
// limits can depend on the user that a middleware names.
func (req *request) runMiddleware() error {
	if err := req.limits.CheckLockout(limits.External, func() bool { return req.principal.User != "" }); err != nil {
		return err
	}
	if err := req.limits.ReserveByAddress(req.context); err != nil {
		return err
	}
	if err := req.prepareBody(); err != nil {
		return err
	}
	call := newMiddlewareCall(req)
	req.middleware = call
	err := call.catchPanic(func() error { req.route.access.middleware.handler(call.ctx); return nil })
	call.end()
	if err == nil {
		err = call.respond()
	}
	if err != nil {
		_ = call.responseBody.Close() // before the request is settled, because its cost can be in that body
	}
	return err
}

// identity is who sends the request, as the middleware sees it.
type identity struct {
	user   string
	claims map[string]string
	isSet  bool // by a middleware
}

type identityKey struct{}

// identityOf returns who sends a request, as the middleware sees it.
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
