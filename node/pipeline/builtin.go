package pipeline

import (
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/limiter"
	"github.com/go-api-gateway-pro/gateway/node/docs"
	"github.com/go-api-gateway-pro/gateway/node/problem"
	"github.com/go-api-gateway-pro/gateway/telemetry"
)

// builtin is an endpoint of the gateway itself. It gets the Accept header.
type builtin func(accept string) (builtinResponse, error)

// builtinResponse is the response of a built-in endpoint.
type builtinResponse struct {
	status                int
	contentType           string
	contentEncoding       string
	contentSecurityPolicy string
	body                  []byte
}

func (p *Pipeline) allBuiltins() map[string]builtin {
	all := map[string]builtin{
		"/health":       health,
		"/ready":        p.ready,
		"/metrics":      p.metrics,
		"/openapi.json": p.openapi,
	}
	for _, asset := range docs.Assets() {
		all[asset.Path] = func(string) (builtinResponse, error) {
			return builtinResponse{
				status: http.StatusOK, contentType: asset.ContentType, contentEncoding: asset.Encoding,
				contentSecurityPolicy: docs.Policy, body: asset.Body,
			}, nil
		}
	}
	all["/docs/"] = all["/docs"] // as people type it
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
	resp, err := endpoint(string(req.ctx.Request.Header.Peek("Accept")))
	if err != nil {
		return err
	}
	req.outcome.isProbe = resp.status == http.StatusOK && (req.Path == "/health" || req.Path == "/ready" || req.Path == "/metrics")
	resp.setHeaders(req.ctx.Response.Header.Set)
	req.ctx.Response.SetStatusCode(resp.status)
	req.ctx.Response.SetBodyRaw(resp.body)
	return nil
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
			resp, err := endpoint(r.Header.Get("Accept"))
			if err != nil {
				p.options.Log.Error().Err(err).Str("path", path).Msg("built-in endpoint failed")
				http.Error(w, problem.Internal.Title, http.StatusInternalServerError)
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

// health is 200 as long as the process lives.
func health(string) (builtinResponse, error) {
	return jsonResponse(http.StatusOK, map[string]string{"status": "ok"})
}

// maxLoadingTime is how long a node that cannot load the API keys and revocations is not ready. Then it serves what it can.
const maxLoadingTime = 30 * time.Second

// ready is 503 while the node waits for the keys of its issuers or for shared state, and while it is draining.
// A node without Redis is degraded, but
// ready: a cluster that loses Redis must not lose all its nodes at once.
func (p *Pipeline) ready(string) (builtinResponse, error) {
	if p.IsDraining() {
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "draining"})
	}
	select {
	case <-p.options.Started:
	default:
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "starting"})
	}
	isLoaded := p.options.Revocations.IsLoaded() && p.options.APIKeys.IsLoaded()
	if !p.options.Keys.IsReady() || !isLoaded && p.options.Now().Sub(p.started) < maxLoadingTime {
		return jsonResponse(http.StatusServiceUnavailable, map[string]string{"status": "starting"})
	}
	mode, status := p.options.Limiter.Mode(), "ready"
	if !isLoaded || mode == limiter.ModeLocal && len(p.Snapshot().Config.Redis.Addrs) > 0 {
		status = "degraded"
	}
	return jsonResponse(http.StatusOK, map[string]string{"status": status, "limits": mode})
}

// metrics takes some milliseconds of CPU time, and the data port has no rate limit for it. So it runs only once at a
// time, and clients cannot keep all CPUs busy with it.
func (p *Pipeline) metrics(accept string) (builtinResponse, error) {
	p.gathering.Lock()
	defer p.gathering.Unlock()
	var body bytes.Buffer
	format := telemetry.NegotiateMetrics(accept)
	err := format.Write(&body, p.options.Registry)
	return builtinResponse{status: http.StatusOK, contentType: format.ContentType, body: body.Bytes()}, err
}

func (p *Pipeline) openapi(string) (builtinResponse, error) {
	body, err := p.Snapshot().OpenAPI()
	return builtinResponse{status: http.StatusOK, contentType: "application/json", body: body}, err
}

func jsonResponse(status int, v any) (builtinResponse, error) {
	body, err := json.Marshal(v)
	return builtinResponse{status: status, contentType: "application/json", body: body}, err
}
