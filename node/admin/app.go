package admin

import (
	"errors"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

const (
	// maxHeaderBytes leaves room for the cookies of a single sign-on proxy.
	maxHeaderBytes = 20 << 10
	// maxReceivedBytes bounds the request body that fasthttp reads, which it does before authentication. It is larger
	// than the [maxBodyBytes] that handlers accept, because fasthttp closes the connection at its limit. Up to this
	// size, an unauthenticated client gets a proper 401 instead.
	maxReceivedBytes = 64 << 10

	// requestTimeout is how long a client may take to send a request. It keeps slow clients from occupying all
	// connections.
	requestTimeout = 5 * time.Second
	// responseTimeout is how long a client may take to read a response.
	responseTimeout = 45 * time.Second
	idleTimeout     = time.Minute
)

// newApp returns the Fiber app with all endpoints. [document] describes them, and says how to add one.
func (s *Server) newApp() *fiber.App {
	app := fiber.New(fiber.Config{
		// Accept only one spelling of each path. Otherwise, /Keys or /keys/ could bypass a proxy's rule for /keys.
		CaseSensitive: true,
		StrictRouting: true,
		// Make Fiber copy the strings that it returns. By default they point into buffers that the next request reuses,
		// but API keys and the audit log keep such strings.
		Immutable: true,

		ReadBufferSize:               maxHeaderBytes,
		BodyLimit:                    maxReceivedBytes,
		DisablePreParseMultipartForm: true,
		ReadTimeout:                  requestTimeout,
		WriteTimeout:                 responseTimeout,
		IdleTimeout:                  idleTimeout,

		// With ReduceMemoryUsage, idle connections keep no buffers. It also makes fasthttp flush each response before
		// the functions passed to [conn.afterResponse] run.
		ReduceMemoryUsage: true,

		// Fiber would decode the cookie with flash messages before any middleware runs, and so before authentication.
		DisableFlashMessages: true,

		DisableDefaultContentType: true,
		ErrorHandler:              s.handleError,
	})

	app.Use(secureHeaders, s.recoverPanic, cancelOnDisconnect, rejectAmbiguous)
	app.Use(s.auth.checkHost, s.auth.rejectStrangers, s.auth.requireUser)

	// Each route names the role that it requires. A Fiber group per role would not work: a group's middleware applies
	// to a whole path prefix, and routes with different roles share prefixes.
	viewer := s.auth.requireRole(config.RoleViewer)
	operator := s.auth.requireRole(config.RoleOperator)
	admin := s.auth.requireRole(config.RoleAdmin)

	app.Get(pagePath+":file", pageFile)
	app.Get("/login", page("login.html"))
	app.Post("/login", s.auth.login)

	app.Post("/logout", viewer, s.logout)
	app.Get("/whoami", viewer, whoami)
	app.Get("/api/openapi.json", viewer, s.limitResponses, s.openAPI)
	app.Get("/", viewer, page("page.html"))
	app.Get("/events", viewer, s.events)
	app.Get("/cluster", viewer, s.limitResponses, serveJSON(s.opts.Cluster))
	app.Get("/refusals", viewer, s.limitResponses, serveJSON(s.opts.Refusals))
	app.Get("/routes/:index", viewer, s.routeDetail)
	app.Get("/limits", viewer, s.limitResponses, s.callerLimits)
	app.Get("/limits/:name", viewer, s.showLimit)
	app.Get("/auth/revocations", viewer, s.waitForStart, s.requireLoaded, s.limitResponses,
		serveJSON(s.opts.Revoked.All))
	app.Get("/blocks", viewer, s.waitForStart, s.requireLoaded, s.limitResponses, serveJSON(s.opts.Exceptions.Blocks))
	app.Get("/overrides", viewer, s.waitForStart, s.requireLoaded, s.limitResponses, serveJSON(s.overrides))
	app.Post("/route", viewer, s.explainRoute)
	app.Get("/keys", viewer, s.waitForStart, s.requireLoaded, s.limitResponses, s.listKeys)
	for path, handler := range s.opts.Builtin {
		if config.IsHealthCheck(path) {
			app.Get(path, handler)
		} else {
			app.Get(path, viewer, handler)
		}
	}

	// Viewers may not read the configuration, because URLs in it can contain tokens.
	app.Get("/config", operator, s.limitResponses, serveJSON(s.redactedConfig))
	app.Post("/cluster/breakers", operator, s.override)
	app.Post("/limits/:name", operator, s.refundLimit)
	app.Get("/limits/:name/usage", operator, s.oneListingAtATime, s.listUsage)
	app.Post("/blocks", operator, s.waitForStart, s.addBlock)
	app.Delete("/blocks", operator, s.waitForStart, s.requireLoaded, s.deleteBlock)
	app.Post("/overrides", operator, s.waitForStart, s.requireLoaded, s.setOverride)
	app.Delete("/overrides", operator, s.waitForStart, s.requireLoaded, s.deleteOverride)
	app.Post("/cache/purge", operator, s.purge)
	app.Post("/auth/revocations", operator, s.waitForStart, s.revoke)
	app.Delete("/auth/revocations", operator, s.waitForStart, s.requireLoaded, s.deleteRevocation)
	app.Get("/debug/pprof/*", operator, rejectOtherSites, profile)

	app.Post("/keys", admin, s.waitForStart, s.requireLoaded, s.addKey)
	app.Patch("/keys/:name", admin, s.waitForStart, s.requireLoaded, s.updateKey)
	app.Post("/keys/:name/rotate", admin, s.waitForStart, s.requireLoaded, s.rotateKey)
	app.Delete("/keys/:name", admin, s.waitForStart, s.deleteKey)

	return app
}

// serverOf returns the app's fasthttp server, modified so that every valid request passes through the middleware, and
// every error through the error handler.
func serverOf(app *fiber.App) *fasthttp.Server {
	handler := app.Handler()
	engine := app.Server()

	engine.Handler = func(requestCtx *fasthttp.RequestCtx) {
		h := &requestCtx.Request.Header

		// Reject request smuggling as the data port does. A middleware could not do that, because Fiber drops the
		// trailers before it runs. See TestTrailerCannotNameAUser.
		if err := server.Validate(h); err != nil {
			rejectInvalid(app, requestCtx, withStatus(fiber.StatusBadRequest, err))
			return
		}

		// Fiber answers an unknown method with a bare 501, without running the middleware. Replace such a method with
		// TRACE, which Fiber knows and no route accepts, so that it is rejected like any other wrong method.
		if !slices.Contains(fiber.DefaultMethods, string(h.Method())) {
			h.SetMethod(fiber.MethodTrace)
		}

		handler(requestCtx)
		trim(requestCtx)
	}

	engine.ExpectHandler = func(requestCtx *fasthttp.RequestCtx) int {
		server.TrimAfterResponse(requestCtx)
		return fasthttp.StatusContinue
	}

	// Do not wait for the body of an invalid request, whose header may have thousands of lines. The hook cannot
	// reject a request, so it gets a 408 unless its body has arrived already.
	engine.HeaderReceived = func(h *fasthttp.RequestHeader) fasthttp.RequestConfig {
		if server.Validate(h) != nil {
			return fasthttp.RequestConfig{ReadTimeout: time.Nanosecond}
		}
		return fasthttp.RequestConfig{}
	}

	// fasthttp calls ErrorHandler for a request that it cannot parse. Replace Fiber's version, which would run the
	// middleware on that request, and quote the request in the response, including its token.
	engine.ErrorHandler = func(requestCtx *fasthttp.RequestCtx, err error) {
		rejectInvalid(app, requestCtx, errorForUnreadable(err))
	}

	return engine
}

// rejectInvalid responds with an error, without running the middleware. It closes the connection, because it is unclear
// where the next request begins.
func rejectInvalid(app *fiber.App, requestCtx *fasthttp.RequestCtx, err error) {
	c := app.AcquireCtx(requestCtx)
	defer app.ReleaseCtx(c)

	setSecurityHeaders(c)
	_ = app.ErrorHandler(c, err) // it never fails
	requestCtx.SetConnectionClose()
	trim(requestCtx)
}

// trim frees a large request at once, because its cookies and its form are parsed before authentication, and a client
// can delay the response.
func trim(requestCtx *fasthttp.RequestCtx) {
	if requestCtx.IsHead() {
		requestCtx.Response.SkipBody = true // fasthttp may no longer see the method
	}
	header.TrimRequest(&requestCtx.Request)
	server.TrimAfterResponse(requestCtx)
}

// errorForUnreadable returns the error for a request that fasthttp could not read.
func errorForUnreadable(err error) error {
	_, isHeaderTooLarge := errors.AsType[*fasthttp.ErrSmallBuffer](err)

	switch {
	case isHeaderTooLarge, errors.Is(err, problem.HeadersTooLarge):
		return fiber.ErrRequestHeaderFieldsTooLarge
	case errors.Is(err, fasthttp.ErrBodyTooLarge):
		return errBodyTooLarge
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, fasthttp.ErrTimeout):
		return fiber.ErrRequestTimeout
	}

	return fiber.ErrBadRequest
}

// recoverPanic keeps a panic in a handler from stopping the node.
func (s *Server) recoverPanic(c fiber.Ctx) error { return panics.Catch(&s.opts.Log, "", c.Next) }

// rejectAmbiguous is the middleware that checks that the path used for routing is the path that was sent. Otherwise, a
// target such as /keys#x could bypass a proxy's rule for /keys.
func rejectAmbiguous(c fiber.Ctx) error {
	sentPath, _, _ := strings.Cut(c.OriginalURL(), "?")
	if sentPath != c.Path() {
		return fiber.NewError(fiber.StatusBadRequest, "the request target must be a path with an optional query")
	}

	return c.Next()
}

// maxStartTime bounds the wait in waitForStart. It is longer than a starting node waits for Redis and for other
// members.
const maxStartTime = 15 * time.Second

// waitForStart is the middleware that delays a request until the node has started. Before that, the node knows no API
// keys and no other members, so its response would be wrong.
func (s *Server) waitForStart(c fiber.Ctx) error {
	select {
	case <-s.opts.Started:
		return s.auth.requireSameUser(c)
	case <-time.After(maxStartTime):
		return fiber.NewError(fiber.StatusServiceUnavailable, "the node is starting")
	}
}

// requireLoaded is the middleware that responds with 503 until the node has loaded the stored API keys, revocations,
// blocks and overrides. Otherwise, the handler would act as if there were none.
func (s *Server) requireLoaded(c fiber.Ctx) error {
	if !s.opts.Keys.IsLoaded() || !s.opts.Revoked.IsLoaded() || !s.opts.Exceptions.IsLoaded() {
		return withStatus(fiber.StatusServiceUnavailable, auth.ErrNotLoaded)
	}

	return c.Next()
}

// maxResponses is how many large responses, such as lists, one user may receive at the same time. Each can keep
// megabytes in memory until the client has read it.
const maxResponses = 4

// limitResponses is the middleware that makes a request wait while its user has maxResponses responses in flight.
func (s *Server) limitResponses(c fiber.Ctx) error {
	stored, _ := s.responses.LoadOrStore(userOf(c), make(chan struct{}, maxResponses))
	return s.continueWithPermit(c, stored.(chan struct{}))
}

// continueWithPermit waits for room in a semaphore, and then calls the next handler. The request keeps its permit until
// the client has read the response.
func (s *Server) continueWithPermit(c fiber.Ctx, permits chan struct{}) error {
	select {
	case permits <- struct{}{}:
		connOf(c).afterResponse(func() { <-permits })
	case <-c.Context().Done():
		return fiber.ErrServiceUnavailable // the client has disconnected
	}

	// Authenticate again, because the wait can take minutes, and a reload may have removed the account.
	return s.auth.requireSameUser(c)
}

// pathParam returns a path parameter, percent-decoded. Fiber's UnescapePath option is not used, because it decodes
// before routing. The name of a limit can contain slashes, as in %2Fapi%2F*|user, and would become several path
// segments.
func pathParam(c fiber.Ctx, name string) (string, error) {
	value, err := url.PathUnescape(c.Params(name))
	if err != nil {
		return "", withStatus(fiber.StatusBadRequest, check.Section(name, err))
	}

	return value, nil
}

// redactedConfig returns the response of GET /config.
func (s *Server) redactedConfig() map[string]any { return s.opts.Snapshot().Config.Redacted() }
