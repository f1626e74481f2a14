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
	"github.com/go-api-gateway-pro/gateway/internal/panics"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

const (
	// maxHeaderBytes leaves room for the cookies of a single sign-on proxy.
	maxHeaderBytes = 20 << 10
	// maxReceivedBytes bounds a body, which fasthttp reads before anybody is authenticated. Handlers accept only
	// [maxBodyBytes], but up to this size an unauthenticated client gets a 401 rather than a broken connection.
	maxReceivedBytes = 64 << 10

	// requestTimeout keeps slow headers and bodies from occupying all connections.
	requestTimeout = 5 * time.Second
	// responseTimeout is how long a client may take to read a response.
	responseTimeout = 45 * time.Second
	idleTimeout     = time.Minute
)

// newApp returns the Fiber app with all endpoints. [document] describes them, and says how to add one.
func (s *Server) newApp() *fiber.App {
	app := fiber.New(fiber.Config{
		// A proxy in front may have rules by path, so each endpoint has only one spelling.
		CaseSensitive: true,
		StrictRouting: true,
		// Names from requests are kept in keys and in the audit log, so they must not point into reused buffers.
		Immutable: true,

		ReadBufferSize:               maxHeaderBytes,
		BodyLimit:                    maxReceivedBytes,
		DisablePreParseMultipartForm: true,
		ReadTimeout:                  requestTimeout,
		WriteTimeout:                 responseTimeout,
		IdleTimeout:                  idleTimeout,

		// With this, idle connections keep no buffers, and fasthttp flushes each response before the functions passed
		// to [conn.afterResponse] run.
		ReduceMemoryUsage: true,

		DisableDefaultContentType: true,
		ErrorHandler:              s.handleError,
	})

	app.Use(secureHeaders, s.recoverPanic, cancelOnDisconnect, rejectAmbiguous, s.auth.checkHost, s.auth.requireUser)

	// Each route names its role. A group would apply it to a prefix, and so to the routes of other roles.
	viewer := s.auth.requireRole(config.RoleViewer)
	operator := s.auth.requireRole(config.RoleOperator)
	admin := s.auth.requireRole(config.RoleAdmin)

	app.Get(pagePath+":file", pageFile)
	app.Get("/login", page("login.html"))
	app.Post("/login", s.auth.login)

	app.Post("/logout", viewer, logout)
	app.Get("/whoami", viewer, whoami)
	app.Get("/api/openapi.json", viewer, s.limitResponses, s.openAPI)
	app.Get("/", viewer, page("page.html"))
	app.Get("/events", viewer, s.events)
	app.Get("/cluster", viewer, s.limitResponses, serveJSON(s.opts.Cluster))
	app.Get("/refusals", viewer, s.limitResponses, serveJSON(s.opts.Refusals))
	app.Get("/routes/:index", viewer, s.routeDetail)
	app.Get("/limits/:name", viewer, s.limit)
	app.Get("/auth/revocations", viewer, s.afterStart, s.ifLoaded, s.limitResponses, serveJSON(s.opts.Revoked.All))
	app.Post("/route", viewer, s.explainRoute)
	app.Get("/keys", viewer, s.afterStart, s.ifLoaded, s.limitResponses, s.listKeys)
	for path, handler := range s.opts.Builtin {
		app.Get(path, viewer, handler)
	}

	app.Get("/config", operator, s.limitResponses, serveJSON(s.opts.Config)) // its URLs can contain tokens
	app.Post("/cluster/breakers", operator, s.override)
	app.Post("/limits/:name", operator, s.limit)
	app.Post("/cache/purge", operator, s.purge)
	app.Post("/auth/revocations", operator, s.afterStart, s.revoke)
	app.Delete("/auth/revocations", operator, s.afterStart, s.ifLoaded, s.deleteRevocation)
	app.Get("/debug/pprof/*", operator, rejectOtherSites, profile)

	app.Post("/keys", admin, s.afterStart, s.ifLoaded, s.addKey)
	app.Patch("/keys/:name", admin, s.afterStart, s.ifLoaded, s.updateKey)
	app.Post("/keys/:name/rotate", admin, s.afterStart, s.ifLoaded, s.rotateKey)
	app.Delete("/keys/:name", admin, s.afterStart, s.deleteKey)

	return app
}

// serverOf returns the app's fasthttp server, modified so that every request passes through the middleware, and every
// error through the error handler.
func serverOf(app *fiber.App) *fasthttp.Server {
	handler := app.Handler()
	engine := app.Server()

	engine.Handler = func(requestCtx *fasthttp.RequestCtx) {
		header := &requestCtx.Request.Header

		// Fiber answers an unknown method with a bare 501. TRACE is a method that it knows and that no route accepts.
		if !slices.Contains(fiber.DefaultMethods, string(header.Method())) {
			header.SetMethod(fiber.MethodTrace)
		}
		// Fiber decodes this cookie before any middleware runs.
		header.DelCookie(fiber.FlashCookieName)

		handler(requestCtx)
	}

	// Fiber's own handler would run the middleware on an unreadable request, and quote the request in the response,
	// including its token.
	engine.ErrorHandler = func(requestCtx *fasthttp.RequestCtx, err error) {
		c := app.AcquireCtx(requestCtx)
		defer app.ReleaseCtx(c)

		setSecurityHeaders(c)
		_ = app.ErrorHandler(c, explainUnreadable(err)) // it never fails
	}

	return engine
}

// explainUnreadable returns the error for a request that fasthttp could not read.
func explainUnreadable(err error) error {
	_, isHeaderTooLarge := errors.AsType[*fasthttp.ErrSmallBuffer](err)

	switch {
	case isHeaderTooLarge:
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

// rejectAmbiguous is the middleware that rejects requests that a proxy in front may have read differently.
func rejectAmbiguous(c fiber.Ctx) error {
	// The data port does the same check. Here it also keeps a client from naming a user in a trailer, which fasthttp
	// returns as if it were a header. See TestTrailerCannotNameAUser.
	if err := server.Validate(&c.Request().Header); err != nil {
		c.Response().SetConnectionClose() // the next bytes may be a body
		return withStatus(fiber.StatusBadRequest, err)
	}

	// fasthttp reads //a/keys?:// as the path /keys.
	sentPath, _, _ := strings.Cut(c.OriginalURL(), "?")
	if sentPath != c.Path() {
		return fiber.NewError(fiber.StatusBadRequest, "the request target must be a path with an optional query")
	}

	return c.Next()
}

// maxStartTime bounds the wait in afterStart. It is longer than a starting node waits for Redis and for other members.
const maxStartTime = 15 * time.Second

// afterStart delays a request that arrives while the node starts, because it would see no keys and no members.
func (s *Server) afterStart(c fiber.Ctx) error {
	select {
	case <-s.opts.Started:
		return s.auth.requireSameUser(c)
	case <-time.After(maxStartTime):
		return fiber.NewError(fiber.StatusServiceUnavailable, "the node is starting")
	}
}

// ifLoaded answers 503 while the keys and revocations are not loaded, because they would look empty.
func (s *Server) ifLoaded(c fiber.Ctx) error {
	if !s.opts.Keys.IsLoaded() || !s.opts.Revoked.IsLoaded() {
		return withStatus(fiber.StatusServiceUnavailable, auth.ErrNotLoaded)
	}

	return c.Next()
}

// maxResponses is how many large responses, such as lists, one user may receive at the same time. Each can keep
// megabytes in memory until the client has read it.
const maxResponses = 4

// limitResponses is the middleware that blocks while the user has maxResponses responses in flight.
func (s *Server) limitResponses(c fiber.Ctx) error {
	stored, _ := s.responses.LoadOrStore(userOf(c), make(chan struct{}, maxResponses))
	permits := stored.(chan struct{})

	select {
	case permits <- struct{}{}:
		connOf(c).afterResponse(func() { <-permits })
	case <-c.Context().Done():
		return fiber.ErrServiceUnavailable // the client has disconnected
	}

	return s.auth.requireSameUser(c) // the wait can take minutes
}

// pathParam returns a parameter of the route, percent-decoded. Fiber's UnescapePath decodes before routing, which would
// split the name of a limit such as %2Fapi%2F*|user.
func pathParam(c fiber.Ctx, name string) (string, error) {
	value, err := url.PathUnescape(c.Params(name))
	if err != nil {
		return "", withStatus(fiber.StatusBadRequest, check.Section(name, err))
	}

	return value, nil
}
