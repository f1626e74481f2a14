// Package middleware runs the Fiber handlers that users compile into their gateway. On a route without them, a proxied
// request never passes through Fiber.
//
// [Chain.Run] gives the handlers a copy of the request. When the last one calls c.Next, their changes to the headers,
// the body and the user are applied to the real request, and [Gateway.Next] takes it through the remaining steps. The
// handlers then see the response and can change it, before it goes to the client.
//
// Bodies are read lazily: a body that no handler asks for is streamed as on any other route. Copying the request costs
// one allocated RequestCtx. It is never reused, so a handler that outlives its request cannot touch another request.
//
// Most of its tests are in node/gateway, where they use it as a program would.
package middleware

import (
	"errors"
	"iter"
	"math"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/metric"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// Options configure a [Registry].
type Options struct {
	Handlers   Set
	Now        func() time.Time
	Log        zerolog.Logger // receives the panics of handlers
	Registerer prometheus.Registerer
	// ProblemOf returns the problem that the client gets for an error from [Gateway.Next].
	ProblemOf func(error) *problem.Problem
}

// Registry holds the middleware of a node, and builds the chains for routes.
type Registry struct {
	Options

	duration *prometheus.HistogramVec
}

// NewRegistry returns a Registry and registers its metrics.
func NewRegistry(opts Options) *Registry {
	duration := metric.HistogramVec(opts.Registerer, "gateway_middleware_duration_seconds",
		"Time spent in a middleware, excluding later middleware and the upstream.",
		[]float64{.0001, .001, .01, .1, 1, 10}, "middleware")

	return &Registry{Options: opts, duration: duration}
}

// Chain runs the middleware of a route, one after the other. It is safe for concurrent use.
type Chain struct {
	Names    []string
	Settings []any // one entry for each name, see [Set.NewSettings]

	registry       *Registry
	handler        fasthttp.RequestHandler
	encodedHandler fasthttp.RequestHandler // for requests with a Content-Encoding
}

// methods lists the methods of HTTP, and the common ones of WebDAV and CalDAV.
const methods = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE CONNECT QUERY " +
	"COPY MOVE LOCK UNLOCK MKCOL PROPFIND PROPPATCH SEARCH REPORT MKCALENDAR ACL BIND UNBIND REBIND LINK UNLINK " +
	"ORDERPATCH VERSION-CONTROL CHECKIN CHECKOUT UNCHECKOUT MERGE PURGE"

// Methods returns the methods for which a [Chain] can run. Fiber answers any other with a bare 501.
func Methods() iter.Seq[string] { return strings.SplitSeq(methods, " ") }

// Chain returns the chain of the named middleware, which must all exist. settings[i] holds the decoded settings for
// names[i].
func (r *Registry) Chain(names []string, settings []any) *Chain {
	// The gateway limits and counts the bodies that middleware reads, so Fiber needs no limit. But Fiber also uses its
	// limit for decompression, which the gateway cannot count.
	const noLimit = math.MaxInt - 1 // Fiber adds one, and takes 0 for its default

	return &Chain{
		Names:          names,
		Settings:       settings,
		registry:       r,
		handler:        r.newHandler(names, settings, noLimit),
		encodedHandler: r.newHandler(names, settings, fiber.DefaultBodyLimit),
	}
}

// newHandler returns the handler of a Fiber app that runs the named middleware. bodyLimit is in bytes.
func (r *Registry) newHandler(names []string, settings []any, bodyLimit int) fasthttp.RequestHandler {
	newCtx := func(app *fiber.App) fiber.CustomCtx { return &fiberCtx{DefaultCtx: fiber.NewDefaultCtx(app)} }
	app := fiber.NewWithCustomCtx(newCtx, fiber.Config{
		CaseSensitive:        true,
		StrictRouting:        true,
		RequestMethods:       strings.Fields(methods),
		BodyLimit:            bodyLimit,
		DisableFlashMessages: true, // their cookie belongs to the upstream
		ErrorHandler: func(c fiber.Ctx, err error) error {
			callOf(c).err = err // the gateway writes the error response, not Fiber
			return nil
		},
	})

	app.Use(func(c fiber.Ctx) error {
		c.SetContext(callOf(c).req.Context)
		return c.Next()
	})
	for i, name := range names {
		app.Use(unlessBlocked(r.measure(name, r.Handlers.bind(name, settings[i]))))
	}

	// next hands the request back to the gateway. It is registered twice, because each c.Next advances to the following
	// handler. A middleware that wrongly calls c.Next twice thus reaches next again, which returns a clear error.
	next := func(c fiber.Ctx) error { return callOf(c).next(c) }
	app.Use(next, next)

	return app.Handler()
}

// unlessBlocked wraps a middleware, so that it does not run if an earlier one has set a blocked user.
func unlessBlocked(handler fiber.Handler) fiber.Handler {
	return func(c fiber.Ctx) error {
		if err := callOf(c).checkUser(); err != nil {
			return err
		}
		return handler(c)
	}
}

// measure wraps a middleware to record its duration and its span, and to find out which middleware an error comes from.
func (r *Registry) measure(name string, handler fiber.Handler) fiber.Handler {
	duration := r.duration.WithLabelValues(name)

	return func(c fiber.Ctx) error {
		call := callOf(c)
		start := r.Now()
		err := handler(c)
		end := r.Now()

		// Record only this middleware's own time. nextDuration holds the time that it has spent in c.Next. Replace that
		// with its total time, which is what the preceding middleware has spent in c.Next.
		total := end.Sub(start)
		inNext := time.Duration(call.nextDuration.Swap(int64(total)))
		duration.Observe((total - inNext).Seconds())

		const noErrorType = ""
		call.req.Span.Step("middleware "+name, start, end, noErrorType)

		// Record which middleware has caused the error. One that only returns or wraps the error from c.Next is not the
		// cause.
		last := call.failure.Load()
		isNewError := err != nil && (last == nil || !errors.Is(err, last.err))
		if isNewError {
			call.failure.Store(&Error{name: name, err: err})
		}
		return err
	}
}

// Identity is the user that a middleware has set with [SetUser].
type Identity struct {
	User   string
	Claims map[string]string
}

type identityKey struct{}

// User returns the name of the user who sends the request, or "".
func User(c fiber.Ctx) string {
	if id, isSet := c.RequestCtx().UserValue(identityKey{}).(*Identity); isSet {
		return id.User
	}
	return requestOf(c).Principal.User
}

// Claims returns a copy of the user's claims, or nil.
func Claims(c fiber.Ctx) map[string]any {
	id, isSet := c.RequestCtx().UserValue(identityKey{}).(*Identity)
	if !isSet {
		return requestOf(c).Principal.Claims()
	}

	claims := map[string]any{"sub": id.User}
	for name, value := range id.Claims {
		claims[name] = value
	}
	return claims
}

// RouteName returns the name of the route in logs and metrics.
func RouteName(c fiber.Ctx) string { return requestOf(c).RouteName }

// requestOf returns the request that c belongs to. If a test runs a handler without a gateway, the request is empty.
func requestOf(c fiber.Ctx) *Request {
	if call, ok := c.RequestCtx().UserValue(callKey{}).(*Call); ok {
		return &call.req
	}
	return &Request{}
}

// SetUser names the user who sends the request. The claims are treated like a token's claims.
func SetUser(c fiber.Ctx, name string, claims map[string]string) {
	name = strings.Clone(name) // Fiber reuses the memory of c.Path, while a stream is still checked for blocks
	c.RequestCtx().SetUserValue(identityKey{}, &Identity{User: name, Claims: claims})
}
