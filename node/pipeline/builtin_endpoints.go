package pipeline

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/prometheus/common/expfmt"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/response"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// builtinHandlers returns the built-in endpoints whose paths are at or below one of the roots, by path. Both the data
// port and the admin port serve them as Fiber routes.
func (p *Pipeline) builtinHandlers(roots []string) map[string]fiber.Handler {
	all := map[string]fiber.Handler{
		"/health":       health,
		"/ready":        p.ready,
		"/metrics":      p.metrics,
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

// builtinCall is what a built-in endpoint knows about a request. It is stored in the locals of the [fiber.Ctx].
type builtinCall struct {
	query    url.Values // parsed once, so the access check and the endpoint select the same document
	snapshot *routes.Snapshot
	request  server.Request // is the zero value on the admin port
	isAdmin  bool           // the request has arrived on the admin port

	err     error           // what the endpoint has returned on the data port
	evicted context.Context // is set by /metrics; see [scrape]
}

type builtinCallKey struct{}

func builtinCallOf(c fiber.Ctx) *builtinCall { return fiber.Locals[*builtinCall](c, builtinCallKey{}) }

// document returns the entry of /docs that the query names, or nil.
func (call *builtinCall) document() *routes.Document {
	return call.snapshot.FindDocument(call.query.Get("api"))
}

// AdminHandlers returns the endpoints that the configuration moves to the admin port, by path. Their errors have the
// type [*fiber.Error].
func (p *Pipeline) AdminHandlers() map[string]fiber.Handler {
	handlers := p.builtinHandlers(p.Snapshot().Config.Server.Builtin.AdminPaths())

	for path, handler := range handlers {
		handlers[path] = func(c fiber.Ctx) error {
			call := &builtinCall{snapshot: p.Snapshot(), isAdmin: true}
			call.query, _ = url.ParseQuery(string(c.Request().URI().QueryString())) // omits malformed parameters
			fiber.Locals(c, builtinCallKey{}, call)

			err := handler(c)
			if err == nil {
				return nil
			}

			visible := response.ProblemOf(err)
			if visible.Status >= fiber.StatusInternalServerError {
				p.options.Log.Error().Err(err).Str("path", path).Msg("built-in endpoint failed")
			}

			return fiber.NewError(visible.Status, visible.Title)
		}
	}

	return handlers
}

// sendShared responds with a body that many readers share, without copying it. encoding can be empty.
func sendShared(c fiber.Ctx, contentType, encoding string, body []byte) error {
	c.Set(fiber.HeaderContentType, contentType)
	if encoding != "" {
		c.Set(fiber.HeaderContentEncoding, encoding)
		c.Vary(fiber.HeaderAcceptEncoding)
	}

	return c.Send(body)
}

// serveAsset returns the handler for a file of Swagger UI.
func serveAsset(asset openapi.Asset) fiber.Handler {
	return func(c fiber.Ctx) error {
		var hosts []string
		if doc := builtinCallOf(c).document(); doc != nil {
			hosts = doc.Hosts
		}
		c.Set(fiber.HeaderContentSecurityPolicy, openapi.Policy(hosts))

		return sendShared(c, asset.ContentType, asset.Encoding, asset.Body)
	}
}

// health responds with 200 as long as the process is running.
func health(c fiber.Ctx) error { return c.JSON(fiber.Map{"status": "ok"}, fiber.MIMEApplicationJSON) }

// maxLoadingTime is how long a new node waits for the API keys and revocations before it reports ready without them. A
// node with the wrong cluster.secret_key never stops waiting. It thus never becomes ready, which stops a rolling update
// before it replaces the working nodes.
const maxLoadingTime = 30 * time.Second

// ready responds with 503 while the node is starting or draining. Starting includes waiting for the public keys of its
// JWT issuers, and for the API keys, revocations, blocks and overrides.
//
// During a Redis outage, the status is "degraded", but still 200. Otherwise, the load balancer would remove all nodes
// at once.
func (p *Pipeline) ready(c fiber.Ctx) error {
	notReady := func(status string) error {
		return c.Status(fiber.StatusServiceUnavailable).JSON(fiber.Map{"status": status}, fiber.MIMEApplicationJSON)
	}

	if p.IsDraining() {
		return notReady("draining")
	}

	select {
	case <-p.options.Started:
	default:
		return notReady("starting")
	}

	isLoaded := p.options.Revocations.IsLoaded() && p.options.APIKeys.IsLoaded() && p.options.Exceptions.IsLoaded()
	mustLoad := p.options.Now().Sub(p.started) < maxLoadingTime || p.options.Store.HasWrongKey()
	if !p.options.Keys.IsReady() || (!isLoaded && mustLoad) {
		return notReady("starting")
	}

	status := "ready"
	mode := p.options.Limits.Mode()
	hasLostRedis := mode == limiter.ModeLocal && p.Snapshot().Config.Redis.Enabled()
	if !isLoaded || hasLostRedis {
		status = "degraded"
	}

	return c.JSON(fiber.Map{"status": status, "limits": mode}, fiber.MIMEApplicationJSON)
}

// Anybody can request /metrics on the data port and leave the response unread, which keeps it in memory. To bound that
// memory, all readers share one rendered response (a scrape) per format for scrapeTTL, and the node keeps at most
// maxScrapes of them. maxScrapes is more than the number of formats, so a client cannot force out an unexpired scrape
// by asking for other formats.
const (
	scrapeTTL  = time.Second
	maxScrapes = 8
)

// scrape is a rendered response to /metrics.
type scrape struct {
	format string // the content type and the encoding that were asked for
	header http.Header
	body   []byte

	expiry time.Time
	// evict cancels evicted when the scrape is dropped, which disconnects the clients that are still reading it. Both
	// are nil on the admin port.
	evicted context.Context
	evict   context.CancelFunc
}

// send responds with the scrape.
func (s *scrape) send(c fiber.Ctx) error {
	builtinCallOf(c).evicted = s.evicted

	return sendShared(c, s.header.Get(fiber.HeaderContentType), s.header.Get(fiber.HeaderContentEncoding), s.body)
}

// metrics responds to /metrics. It renders one response at a time, so that scrapes cannot keep all CPUs busy. On the
// data port, it reuses a recent scrape. The admin port always gets a fresh one.
func (p *Pipeline) metrics(c fiber.Ctx) error {
	contentType, encoding := negotiateMetrics(c)
	format := contentType + encoding
	isShared := !builtinCallOf(c).isAdmin

	p.scraping.Lock()
	defer p.scraping.Unlock()

	for _, s := range p.scrapes {
		if isShared && s.format == format && p.options.Now().Before(s.expiry) {
			return s.send(c)
		}
	}

	header, body, err := telemetry.Scrape(p.options.Registry, contentType, encoding)
	if err != nil {
		return err
	}

	s := scrape{
		format: format,
		header: header,
		body:   body,
		expiry: p.options.Now().Add(scrapeTTL),
	}
	if isShared {
		s.evicted, s.evict = context.WithCancel(context.Background())
		p.scrapes = append(p.scrapes, s)
	}
	if len(p.scrapes) > maxScrapes {
		p.scrapes[0].evict()
		p.scrapes = slices.Delete(p.scrapes, 0, 1)
	}

	return s.send(c)
}

// negotiateMetrics selects the format of /metrics from the client's Accept and Accept-Encoding headers. The content
// type is OpenMetrics, protobuf or plain text, and the encoding is "gzip" or "".
func negotiateMetrics(c fiber.Ctx) (contentType, encoding string) {
	header := http.Header{fiber.HeaderAccept: {c.Get(fiber.HeaderAccept)}}
	accepted := expfmt.NegotiateAccept(header, expfmt.DefaultOpenMetricsAcceptedFormats()...).FormatType()
	if accepted != expfmt.TypeOpenMetrics && accepted != expfmt.TypeProtoDelim {
		accepted = expfmt.TypeTextPlain
	}

	if c.Request().Header.HasAcceptEncoding("gzip") {
		encoding = "gzip"
	}

	return string(expfmt.NewFormat(accepted)), encoding
}

// describeAPIs serves /openapi.json. By default, it responds with the generated document of all routes. With ?api=NAME,
// it responds with one of the documents that /docs shows, and with ?index, it lists their names.
func describeAPIs(c fiber.Ctx) error {
	call := builtinCallOf(c)

	load := call.snapshot.OpenAPI
	switch doc := call.document(); {
	case doc != nil:
		load = doc.Load
	case call.query.Has("api"):
		return problem.NoRoute.Because("api must be a name that /openapi.json?index lists")
	case call.query.Has("index"):
		return listAPIs(c)
	}

	body, err := load()
	if err != nil {
		return err
	}

	return sendShared(c, fiber.MIMEApplicationJSON, "", body)
}

// listAPIs responds with the names of the entries of /docs that the client's address may read.
func listAPIs(c fiber.Ctx) error {
	call := builtinCallOf(c)

	client := call.request.Client.IP
	relayedFor := call.request.RelayedFor

	names := []string{}
	for _, doc := range call.snapshot.Documents() {
		if call.isAdmin || doc.Route == nil || doc.Route.CheckAddresses(client, relayedFor) == nil {
			names = append(names, doc.Name)
		}
	}

	// Swagger UI's "Try it out" button is disabled on the admin port. Its requests would go to the admin API, with the
	// reader's session.
	return c.JSON(fiber.Map{"apis": names, "try_it_out": !call.isAdmin}, fiber.MIMEApplicationJSON)
}
