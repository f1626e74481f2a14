package pipeline

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/openapi"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/node/server"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// builtin is an endpoint of the gateway itself.
type builtin func(builtinRequest) (builtinResponse, error)

// builtinRequest is a request for a built-in endpoint on either port.
type builtinRequest struct {
	types       string // the Accept header
	acceptsGzip bool
	query       url.Values
	snapshot    *routes.Snapshot
	client      netip.Addr
	isAdmin     bool // it is on the admin port
}

// document returns the entry of /docs that the query names, or nil.
func (r builtinRequest) document() *routes.Document {
	return r.snapshot.FindDocument(r.query.Get("api"))
}

// builtinResponse is the response of a built-in endpoint.
type builtinResponse struct {
	status                int
	contentType           string
	contentEncoding       string
	contentSecurityPolicy string
	body                  []byte
	evicted               context.Context // ends when the readers of body must be closed; can be nil
}

func (p *Pipeline) allBuiltins() map[string]builtin {
	all := map[string]builtin{
		"/health":       health,
		"/ready":        p.ready,
		"/metrics":      p.metrics,
		"/openapi.json": describeAPIs,
	}
	for _, asset := range openapi.Assets() {
		all[asset.Path] = func(r builtinRequest) (builtinResponse, error) {
			var hosts []string
			if d := r.document(); d != nil {
				hosts = d.Hosts
			}
			return builtinResponse{
				status: http.StatusOK, contentType: asset.ContentType, contentEncoding: asset.Encoding,
				contentSecurityPolicy: openapi.Policy(hosts), body: asset.Body,
			}, nil
		}
	}
	all["/docs/"] = all["/docs"] // a common way to type it
	return all
}

// selectBuiltins returns the endpoints at these paths and below.
func (p *Pipeline) selectBuiltins(paths []string) map[string]builtin {
	selected := map[string]builtin{}
	for path, endpoint := range p.allBuiltins() {
		if slices.ContainsFunc(paths, func(root string) bool { return path == root || strings.HasPrefix(path, root+"/") }) {
			selected[path] = endpoint
		}
	}
	return selected
}

// findBuiltin returns the built-in endpoint at the path, unless an application has this path.
func (req *request) findBuiltin() builtin {
	endpoint := req.pipeline.builtins[req.Path]
	if endpoint == nil {
		return nil
	}
	if route, err := req.snapshot.Match(req.Method, req.Host, req.Path); err == nil && route.Config.ReplacesBuiltin(req.Path) {
		return nil
	}
	return endpoint
}

// respondBuiltin responds on the data port.
func (req *request) respondBuiltin(endpoint builtin) error {
	req.label = req.Path
	req.span = req.span.WithoutRecording() // health checks and scrapes would hide the requests of clients
	if req.Method != http.MethodGet && req.Method != http.MethodHead {
		return problem.MethodNotAllowed.Because("built-in endpoints allow only GET and HEAD")
	}
	h := &req.ctx.Request.Header
	r := builtinRequest{
		types: string(h.Peek("Accept")), acceptsGzip: h.HasAcceptEncoding("gzip"),
		snapshot: req.snapshot, client: req.Client.IP,
	}
	r.query, _ = url.ParseQuery(strings.TrimPrefix(req.Query, "?")) // malformed parameters are left out
	if req.Path == "/openapi.json" {
		if denied, err := req.authorizeReader(r.document()); denied || err != nil {
			return err
		}
	}
	if req.assumes("the built-in endpoint succeeds") {
		return nil
	}
	isProbe := req.Path == "/health" || req.Path == "/ready"
	if !isProbe {
		if err := req.admitBuiltin(); err != nil {
			return err
		}
	}
	resp, err := endpoint(r)
	if err != nil {
		return err
	}
	if resp.evicted != nil {
		stop := context.AfterFunc(resp.evicted, req.conn.Abort)
		req.afterSend(func() { stop() })
	}
	req.outcome.isProbe = resp.status == http.StatusOK && (isProbe || req.Path == "/metrics")
	resp.setHeaders(req.ctx.Response.Header.Set)
	req.ctx.Response.SetStatusCode(resp.status)
	req.ctx.Response.SetBodyRaw(resp.body)
	return nil
}

var errNotALogin = errors.New("the upstream has not seen the credentials")

// authorizeReader applies the access rules of a route to a request for the document of its upstream. d can be nil.
func (req *request) authorizeReader(d *routes.Document) (denied bool, err error) {
	if d == nil || d.Route == nil {
		return false, nil
	}
	req.useRoute(d.Route)
	// A document is served on every host and without a rate limit. So response_headers must not make it cacheable or
	// turn it into HTML, and compress must not cost CPU time and a copy for each reader.
	req.isDocument = true
	// An authorization service has rules by host and path. The client must not choose which ones apply.
	defer func(sent server.Request) { req.Request = sent }(req.Request)
	host := openapi.ExampleHost(d.Route.Config)
	req.Path, req.Query, req.Host, req.Client.Host = d.Path, "", cmp.Or(host, req.Host), cmp.Or(host, req.Client.Host)
	if err := req.checkAdmission(); err != nil {
		return false, err
	}
	if d.Route.Access.Middleware != nil { // it may enforce access, or cache the document as a response of the route
		return false, problem.Forbidden.Because("%s keeps its document on the admin port", d.Route.Setting("middleware"))
	}
	if err := req.limits.ReserveLogin(); err != nil {
		return false, err
	}
	if err := req.authenticate(); err != nil {
		return false, err
	}
	if denied, err := req.askAuthService(); denied || err != nil {
		return denied, err
	}
	req.limits.SettleLogin(limits.Result{Err: errNotALogin}) // otherwise the 200 would count as a successful login
	return false, nil
}

// respondToServerOptions lists the methods that the gateway supports. Routes may allow fewer.
func (req *request) respondToServerOptions() error {
	req.ctx.Response.Header.Set("Allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")
	req.ctx.Response.SetStatusCode(http.StatusNoContent)
	return nil
}

// AdminHandlers returns the endpoints that the configuration moves to the admin port.
func (p *Pipeline) AdminHandlers() map[string]http.HandlerFunc {
	handlers := map[string]http.HandlerFunc{}
	for path, endpoint := range p.selectBuiltins(p.Snapshot().Config.Server.Builtin.AdminPaths()) {
		handlers[path] = func(w http.ResponseWriter, r *http.Request) {
			resp, err := endpoint(builtinRequest{
				types: r.Header.Get("Accept"), acceptsGzip: strings.Contains(r.Header.Get("Accept-Encoding"), "gzip"),
				query: r.URL.Query(), snapshot: p.Snapshot(), isAdmin: true,
			})
			if err != nil {
				p.options.Log.Error().Err(err).Str("path", path).Msg("built-in endpoint failed")
				http.Error(w, problemOf(err).Title, problemOf(err).Status)
				return
			}
			resp.setHeaders(w.Header().Set)
			w.WriteHeader(resp.status)
			_, _ = w.Write(resp.body) // fails only if the client has disconnected
		}
	}
	return handlers
}

func (r builtinResponse) setHeaders(set func(name, value string)) {
	set("Content-Type", r.contentType)
	set("Cache-Control", "no-store")
	set("X-Content-Type-Options", "nosniff")
	if r.contentEncoding != "" {
		set("Content-Encoding", r.contentEncoding)
		set("Vary", "Accept-Encoding")
	}
	if r.contentSecurityPolicy != "" {
		set("Content-Security-Policy", r.contentSecurityPolicy)
	}
}

// health responds with 200 as long as the process is running.
func health(builtinRequest) (builtinResponse, error) {
	return jsonResponse(http.StatusOK, map[string]string{"status": "ok"})
}

// maxLoadingTime is how long a node that cannot load the API keys and revocations is not ready. Then it
// serves what it can, unless its cluster.secret_key is wrong: a rollout must stop at the first such node.
const maxLoadingTime = 30 * time.Second

// ready is 503 while the node waits for the keys of its issuers or for shared state, and while it is draining.
// A node without Redis is degraded, but
// ready: a cluster that loses Redis must not lose all its nodes at once.
func (p *Pipeline) ready(builtinRequest) (builtinResponse, error) {
	if p.IsDraining() {
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "draining"})
	}
	select {
	case <-p.options.Started:
	default:
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "starting"})
	}
	isLoaded := p.options.Revocations.IsLoaded() && p.options.APIKeys.IsLoaded()
	mustLoad := p.options.Now().Sub(p.started) < maxLoadingTime || p.options.Store.HasWrongKey()
	if !p.options.Keys.IsReady() || !isLoaded && mustLoad {
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "starting"})
	}
	mode, status := p.options.Limits.Mode(), "ready"
	if !isLoaded || mode == limiter.ModeLocal && p.Snapshot().Config.Redis.Enabled() {
		status = "degraded"
	}
	return jsonResponse(http.StatusOK, map[string]string{"status": status, "limits": mode})
}

// Anybody can request /metrics on the data port, and leave the response unread. So readers share a scrape for scrapeTTL,
// and only maxScrapes are alive. These are more than the formats, so no client can evict a scrape before it has expired.
const scrapeTTL, maxScrapes = time.Second, 8

// scrape is a rendered response to /metrics.
type scrape struct {
	builtinResponse

	format string
	expiry time.Time
	evict  context.CancelFunc // closes its readers
}

// metrics renders one response at a time, so that scrapes cannot keep all CPUs busy. The admin port gets a fresh one.
func (p *Pipeline) metrics(r builtinRequest) (builtinResponse, error) {
	offered, encoding := expfmt.DefaultOpenMetricsAcceptedFormats(), ""
	accepted := expfmt.NegotiateAccept(http.Header{"Accept": {r.types}}, offered...).FormatType()
	if accepted != expfmt.TypeOpenMetrics && accepted != expfmt.TypeProtoDelim {
		accepted = expfmt.TypeTextPlain
	}
	if r.acceptsGzip {
		encoding = "gzip"
	}
	contentType := string(expfmt.NewFormat(accepted))

	p.scraping.Lock()
	defer p.scraping.Unlock()
	for _, s := range p.scrapes {
		if !r.isAdmin && s.format == contentType+encoding && p.options.Now().Before(s.expiry) {
			return s.builtinResponse, nil
		}
	}
	h, body, err := telemetry.Scrape(p.options.Registry, contentType, encoding)
	s := scrape{format: contentType + encoding, expiry: p.options.Now().Add(scrapeTTL), builtinResponse: builtinResponse{
		status: http.StatusOK, contentType: h.Get("Content-Type"), contentEncoding: h.Get("Content-Encoding"), body: body,
	}}
	if err == nil && !r.isAdmin {
		s.evicted, s.evict = context.WithCancel(context.Background())
		if p.scrapes = append(p.scrapes, s); len(p.scrapes) > maxScrapes {
			p.scrapes[0].evict()
			p.scrapes = slices.Delete(p.scrapes, 0, 1)
		}
	}
	return s.builtinResponse, err
}

// describeAPIs responds with the document of all routes, with one entry of /docs, or with the names of the entries.
func describeAPIs(r builtinRequest) (builtinResponse, error) {
	load := r.snapshot.OpenAPI
	switch d := r.document(); {
	case d != nil:
		load = d.Load
	case r.query.Has("api"):
		return builtinResponse{}, problem.NoRoute.Because("api must be a name that /openapi.json?index lists")
	case r.query.Has("index"):
		names := []string{}
		for _, d := range r.snapshot.Documents() {
			if r.isAdmin || d.Route == nil || d.Route.CheckAddress(r.client) == nil {
				names = append(names, d.Name)
			}
		}
		// On the admin port, "Try it out" requests would reach the admin API, with the reader's session.
		return jsonResponse(http.StatusOK, map[string]any{"apis": names, "try_it_out": !r.isAdmin})
	}
	body, err := load()
	return builtinResponse{status: http.StatusOK, contentType: "application/json", body: body}, err
}

func jsonResponse(status int, v any) (builtinResponse, error) {
	body, err := json.Marshal(v)
	return builtinResponse{status: status, contentType: "application/json", body: body}, err
}
