// Package middleware runs the Fiber handlers that users compile into their gateway. Only they bring Fiber into the
// path of a proxied request.
//
// [Chain.Run] gives the handlers a copy of the request. When the last one calls c.Next, their changes to the headers,
// the body and the user are applied to the real request, and [Gateway.Next] takes it through the remaining steps. The
// handlers then see the response, and what they leave behind goes to the client.
//
// Bodies are read lazily: one that no handler asks for is streamed as on any other route. The price of the copy is an
// allocated RequestCtx for each request. In return, a handler that outlives its request cannot touch another one.
package middleware

import (
	"errors"
	"iter"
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
	Log        zerolog.Logger // for panics
	Registerer prometheus.Registerer
	// ProblemOf returns what clients learn about an error of [Gateway.Next].
	ProblemOf func(error) *problem.Problem
}

// Registry has the middleware of a node, and builds chains of it.
type Registry struct {
	Options

	duration *prometheus.HistogramVec
}

// NewRegistry returns a Registry and registers its metrics.
func NewRegistry(o Options) *Registry {
	return &Registry{o, metric.HistogramVec(o.Registerer, "gateway_middleware_duration_seconds",
		"Time spent in a middleware, excluding later middleware and the upstream.", []float64{.0001, .001, .01, .1, 1, 10}, "middleware")}
}

// Chain runs the middleware of a route, one after the other. It is safe for concurrent use.
type Chain struct {
	Names    []string
	Settings []any // for each name, see [Set.NewSettings]

	registry *Registry
	handler  fasthttp.RequestHandler
}

// methods lists the methods of HTTP, and the common ones of WebDAV and CalDAV.
const methods = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE CONNECT QUERY COPY MOVE LOCK UNLOCK MKCOL PROPFIND PROPPATCH " +
	"SEARCH REPORT MKCALENDAR ACL BIND UNBIND REBIND LINK UNLINK ORDERPATCH VERSION-CONTROL CHECKIN CHECKOUT UNCHECKOUT MERGE PURGE"

// Methods returns the methods for which a [Chain] can run. Fiber answers any other with a bare 501.
func Methods() iter.Seq[string] { return strings.SplitSeq(methods, " ") }

// Chain returns the chain of these handlers, which must all exist, with their decoded settings.
func (r *Registry) Chain(names []string, settings []any) *Chain {
	newCtx := func(app *fiber.App) fiber.CustomCtx { return &fiberCtx{DefaultCtx: fiber.NewDefaultCtx(app)} }
	app := fiber.NewWithCustomCtx(newCtx, fiber.Config{
		CaseSensitive:  true,
		StrictRouting:  true,
		RequestMethods: strings.Fields(methods),
		ErrorHandler: func(c fiber.Ctx, err error) error {
			callOf(c).err = err
			return nil
		},
	})
	app.Use(func(c fiber.Ctx) error {
		c.SetContext(callOf(c).req.Context)
		return c.Next()
	})
	for i, name := range names {
		app.Use(r.measure(name, r.Handlers.bind(name, settings[i])))
	}
	next := func(c fiber.Ctx) error { return callOf(c).next(c) }
	app.Use(next, next) // the second one returns an error, to a middleware that calls c.Next twice
	return &Chain{Names: names, Settings: settings, registry: r, handler: app.Handler()}
}

// measure adds the metrics and the span of a middleware, and finds out which one has ended a request.
func (r *Registry) measure(name string, handler fiber.Handler) fiber.Handler {
	duration := r.duration.WithLabelValues(name)
	return func(c fiber.Ctx) error {
		call := callOf(c)
		start := r.Now()
		err := handler(c)
		end := r.Now()
		inner := call.inner.Swap(int64(end.Sub(start)))
		duration.Observe((end.Sub(start) - time.Duration(inner)).Seconds())
		call.req.Span.Step("middleware "+name, start, end, "")
		if last := call.failure.Load(); err != nil && (last == nil || !errors.Is(err, last.err)) {
			call.failure.Store(&Error{name: name, err: err})
		}
		return err
	}
}

// Identity is who sends a request, as a middleware has named it with [SetUser].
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

// Claims returns a copy of the claims of the user, or nil.
func Claims(c fiber.Ctx) map[string]any {
	if id, isSet := c.RequestCtx().UserValue(identityKey{}).(*Identity); isSet {
		claims := map[string]any{"sub": id.User}
		for name, value := range id.Claims {
			claims[name] = value
		}
		return claims
	}
	return requestOf(c).Principal.Claims()
}

// RouteName returns the name of the route in logs and metrics.
func RouteName(c fiber.Ctx) string { return requestOf(c).RouteName }

// requestOf returns an empty request if a test runs a handler without a gateway.
func requestOf(c fiber.Ctx) *Request {
	if call, ok := c.RequestCtx().UserValue(callKey{}).(*Call); ok {
		return &call.req
	}
	return &Request{}
}

// SetUser names the user who sends the request. The claims are treated like a token's claims.
func SetUser(c fiber.Ctx, name string, claims map[string]string) {
	c.RequestCtx().SetUserValue(identityKey{}, &Identity{User: name, Claims: claims})
}
