// Package builtin has the endpoints that the gateway serves itself: /health, /ready, /metrics, /openapi.json and /docs.
// They are Fiber handlers, so that the data port and the admin port can both serve them.
//
// Anybody may reach them on the data port, without a rate limit. So readers share the large bodies instead of getting
// copies. Package pipeline decides which requests come here, and who may read the document of an upstream.
//
// Most of its tests are in tests/node/operations.
package builtin

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/rs/zerolog"
	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/replicated"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/response"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

// Options are the parts of the node that the endpoints report on.
type Options struct {
	routes.Options

	Log    zerolog.Logger
	Limits *limits.Enforcer
	Store  *replicated.Store // can be nil

	Started    <-chan struct{}         // is closed when the node has caught up with the cluster
	Snapshot   func() *routes.Snapshot // returns the configuration in use
	IsDraining func() bool
}

// Endpoints are the built-in endpoints of one node. They are safe for concurrent use.
type Endpoints struct {
	options Options
	started time.Time

	paths   []string // on the data port
	handler fasthttp.RequestHandler

	scraping sync.Mutex // guards scrapes, and is held while metrics are rendered
	scrapes  []scrape   // recent responses to /metrics, oldest first
}

// New returns the endpoints. The data port serves those whose paths are at or below one of dataPaths.
func New(o Options, dataPaths []string) *Endpoints {
	e := &Endpoints{options: o, started: o.Now()}

	handlers := e.handlers(dataPaths)
	e.paths = slices.Collect(maps.Keys(handlers))
	e.handler = newApp(handlers).Handler()
	return e
}

// Paths returns the paths of the endpoints on the data port. The caller must not modify them.
func (e *Endpoints) Paths() []string { return e.paths }

// IsProbePath reports whether load balancers and orchestrators use a path for health checks.
func IsProbePath(path string) bool { return path == "/health" || path == "/ready" }

// handlers returns the built-in endpoints whose paths are at or below one of the roots, by path. Both the data
// port and the admin port serve them as Fiber routes.
func (e *Endpoints) handlers(roots []string) map[string]fiber.Handler {
	all := map[string]fiber.Handler{
		"/health":       health,
		"/ready":        e.ready,
		"/metrics":      e.metrics,
		"/openapi.json": describeAPIs,
	}
	for _, asset := range openapi.Assets() {
		all[asset.Path] = serveAsset(asset)
	}

	selected := map[string]fiber.Handler{}
	for path, handler := range all {
		isBelow := func(root string) bool { return path == root || strings.HasPrefix(path, root+"/") }
		if slices.ContainsFunc(roots, isBelow) {
			selected[path] = handler
		}
	}

	return selected
}

// newApp returns a Fiber app that serves these handlers, by path.
func newApp(handlers map[string]fiber.Handler) *fiber.App {
	app := fiber.New(fiber.Config{
		CaseSensitive: true,
		StrictRouting: true,
		// Only store the error. The pipeline writes the error response, as it does for any other request.
		ErrorHandler: func(c fiber.Ctx, err error) error {
			callOf(c).err = err
			return nil
		},
	})

	app.Use(func(c fiber.Ctx) error {
		c.Set(fiber.HeaderCacheControl, "no-store")
		c.Set(fiber.HeaderXContentTypeOptions, "nosniff")
		return c.Next()
	})
	for path, handler := range handlers {
		app.Get(path, handler)
	}

	return app
}

// Get runs the endpoint at a path, and returns its response. sent is the client's request header. Fiber gets a new
// request with only Accept and Accept-Encoding, so it never parses the client's request target or cookies.
func (e *Endpoints) Get(path string, sent *fasthttp.RequestHeader, call *Call) (*fasthttp.Response, error) {
	httpCtx := new(fasthttp.RequestCtx)
	httpCtx.Request.SetRequestURI(path)
	for _, name := range []string{fiber.HeaderAccept, fiber.HeaderAcceptEncoding} {
		httpCtx.Request.Header.SetBytesV(name, sent.Peek(name))
	}
	httpCtx.SetUserValue(callKey{}, call)

	e.handler(httpCtx)

	return &httpCtx.Response, call.err
}

// AdminHandlers returns the endpoints that the configuration moves to the admin port, by path. Their errors have the
// type [*fiber.Error].
func (e *Endpoints) AdminHandlers() map[string]fiber.Handler {
	handlers := e.handlers(e.options.Snapshot().Config.Server.Builtin.AdminPaths())

	for path, handler := range handlers {
		handlers[path] = func(c fiber.Ctx) error {
			call := &Call{snapshot: e.options.Snapshot(), isAdmin: true}
			call.query, _ = url.ParseQuery(string(c.Request().URI().QueryString())) // omits malformed parameters
			fiber.Locals(c, callKey{}, call)

			err := handler(c)
			if err == nil {
				return nil
			}

			visible := response.ProblemOf(err)
			if visible.Status >= fiber.StatusInternalServerError {
				e.options.Log.Error().Err(err).Str("path", path).Msg("built-in endpoint failed")
			}

			return fiber.NewError(visible.Status, visible.Title)
		}
	}

	return handlers
}

// Call is what a built-in endpoint knows about a request. It is stored in the locals of the [fiber.Ctx].
type Call struct {
	query    url.Values // parsed once, so the access check and the endpoint select the same document
	snapshot *routes.Snapshot
	request  server.Request // is the zero value on the admin port
	isAdmin  bool           // the request has arrived on the admin port

	err     error           // what the endpoint has returned on the data port
	evicted context.Context // is set by /metrics; see [scrape]
}

// NewCall returns the Call for a request on the data port.
func NewCall(s *routes.Snapshot, r server.Request) *Call {
	call := &Call{snapshot: s, request: r}
	call.query, _ = url.ParseQuery(strings.TrimPrefix(r.Query, "?")) // omits malformed parameters
	return call
}

type callKey struct{}

func callOf(c fiber.Ctx) *Call { return fiber.Locals[*Call](c, callKey{}) }

// Document returns the entry of /docs that the query names, or nil.
func (call *Call) Document() *routes.Document {
	return call.snapshot.FindDocument(call.query.Get("api"))
}

// Evicted returns a context that is canceled when the node drops the body of the response, which other readers share.
// It is nil if the body never has to be dropped.
func (call *Call) Evicted() context.Context { return call.evicted }
