package admin

import (
	"errors"
	"net/url"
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

// newApp returns the Fiber app with all endpoints. [document] describes them, and says how to add one.
func (s *Server) newApp() *fiber.App {
	app := fiber.New(fiber.Config{
		// Accept only one spelling of each path. Otherwise, /Keys or /keys/ could bypass a proxy's rule for /keys.
		CaseSensitive: true,
		StrictRouting: true,
		// Make Fiber copy the strings that it returns. By default they point into buffers that the next request reuses,
		// but API keys and the audit log keep such strings.
		Immutable: true,

		// Fiber would decode the cookie with flash messages before any middleware runs, and so before authentication.
		DisableFlashMessages: true,

		BodyLimit:    maxReceivedBytes,
		ErrorHandler: s.handleError,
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
	app.Get("/limits/:name/history", operator, s.oneExportAtATime, s.listHistory)
	app.Post("/blocks", operator, s.waitForStart, s.addBlock)
	app.Delete("/blocks", operator, s.waitForStart, s.requireLoaded, s.deleteBlock)
	app.Post("/overrides", operator, s.waitForStart, s.requireLoaded, s.setOverride)
	app.Delete("/overrides", operator, s.waitForStart, s.requireLoaded, s.deleteOverride)
	app.Post("/cache/purge", operator, s.purge)
	app.Post("/certificates/renew", operator, s.waitForStart, s.renewCertificate)
	app.Post("/auth/revocations", operator, s.waitForStart, s.revoke)
	app.Delete("/auth/revocations", operator, s.waitForStart, s.requireLoaded, s.deleteRevocation)
	app.Get("/debug/pprof/*", operator, rejectOtherSites, profile)

	app.Post("/keys", admin, s.waitForStart, s.requireLoaded, s.addKey)
	app.Patch("/keys/:name", admin, s.waitForStart, s.requireLoaded, s.updateKey)
	app.Post("/keys/:name/rotate", admin, s.waitForStart, s.requireLoaded, s.rotateKey)
	app.Delete("/keys/:name", admin, s.waitForStart, s.deleteKey)

	return app
}

// serveRequest responds to a request, or to readErr if it could not be read.
func (s *Server) serveRequest(from *conn, ctx *fasthttp.RequestCtx, readErr error) {
	ctx.SetUserValue(connKey{}, from)

	switch {
	case readErr != nil:
		s.reject(ctx, errorForUnreadable(readErr))
	case from.ctx.Err() != nil:
		// The client has already disconnected, and this is a pipelined request from the read buffer. Do not run it: it
		// could rotate an API key, and nobody would receive the new secret.
		s.reject(ctx, fiber.ErrServiceUnavailable)
	default:
		stop := server.ConnOf(ctx).WatchDisconnect(from.cancel)
		defer stop()

		// Fiber answers an unknown method with a bare 501, without running the middleware. Replace such a method with
		// TRACE, which Fiber knows and no route accepts, so that it is rejected like any other wrong method.
		if !slices.Contains(fiber.DefaultMethods, string(ctx.Method())) {
			ctx.Request.Header.SetMethod(fiber.MethodTrace)
		}
		s.route(ctx)
	}

	// Free a large request now. Its cookies and its form are parsed before authentication, and a client can delay the
	// response.
	header.TrimRequest(&ctx.Request)

	from.allowWriteFor(responseTimeout)
	server.ConnOf(ctx).Send()
}

// sendNow sends the response, or err if that is not nil, and returns when the client has read all but its end. It is
// for handlers that hold something until then. Other responses are sent by [Server.serveRequest].
func (s *Server) sendNow(c fiber.Ctx, err error) error {
	if err != nil {
		_ = s.handleError(c, err) // it never fails
	}
	setSecurityHeaders(c)
	header.TrimRequest(c.Request())

	connOf(c).allowWriteFor(responseTimeout)
	server.ConnOf(c.RequestCtx()).Send()

	return nil
}

// reject prepares an error response without running the middleware.
func (s *Server) reject(ctx *fasthttp.RequestCtx, err error) {
	c := s.app.AcquireCtx(ctx)
	defer s.app.ReleaseCtx(c)

	setSecurityHeaders(c)
	_ = s.handleError(c, err) // it never fails
}

// errorForUnreadable translates the error for a request that could not be read, see [server.HTTP1Handler].
func errorForUnreadable(err error) error {
	hasReason := errors.Unwrap(err) != nil

	switch {
	case errors.Is(err, problem.HeadersTooLarge):
		return fiber.ErrRequestHeaderFieldsTooLarge
	case errors.Is(err, problem.BodyTooLarge):
		return errBodyTooLarge
	case errors.Is(err, problem.RequestTimeout):
		return fiber.ErrRequestTimeout
	case errors.Is(err, problem.BadRequest) && !hasReason:
		return fiber.ErrBadRequest
	}

	return withStatus(fiber.StatusBadRequest, err)
}

// cancelOnDisconnect is the middleware that makes a disconnect cancel [fiber.Ctx.Context].
func cancelOnDisconnect(c fiber.Ctx) error {
	c.SetContext(connOf(c).ctx)
	return c.Next()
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
		defer func() { <-permits }()
	case <-c.Context().Done():
		return fiber.ErrServiceUnavailable // the client has disconnected
	}

	// Authenticate again, because the wait can take minutes, and a reload may have removed the account.
	return s.sendNow(c, s.auth.requireSameUser(c))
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
