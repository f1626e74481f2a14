// Package explain says what the gateway does with a request, for `gateway route`, `gateway test` and POST /route.
//
// It has no routing logic of its own. [pipeline.Pipeline.DryRun] runs the steps that real requests take, and this
// package describes the result and masks its secrets. TestAgreesWithARunningGateway compares explanations with real
// responses.
//
// The trade-off is that a dry run cannot check what depends on runtime state. It assumes that rate limits, circuit
// breakers and external services let the request pass.
package explain

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/node/pipeline"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/limits"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
	"github.com/go-api-gateway-pro/gateway/node/server"
)

// DefaultIP is the source address of a [Request] that names none. It is reserved for documentation (RFC 5737), so no
// access rule is likely to match it.
const DefaultIP = "192.0.2.1"

// Request is a request to explain.
type Request struct {
	Method  string
	URL     string            // a full URL, or a path on http://localhost
	Headers []string          // each as "Name: value"
	Body    string            // is sent as application/json, unless Headers has a Content-Type
	IP      string            // the source address; defaults to DefaultIP
	Claims  map[string]string // stand for a valid token or API key with these claims; see [auth.DryRun]
}

// HeaderLines converts a map of headers to the form of [Request.Headers], sorted by name.
func HeaderLines(headers map[string]string) (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		lines = append(lines, name+": "+headers[name])
	}
	return lines
}

// urlParts captures the scheme, the host and the request target of a URL. Package url is not used, because it would
// repair or reject malformed URLs, and the point is to see what the gateway does with them.
var urlParts = regexp.MustCompile(`^(?:(https?)://([^/?#@\s]+))?([/?][^#\s]*)?(?:#.*)?$`)

// simulate validates the request, and returns it as raw HTTP/1.1 for a dry run. The errors quote neither the URL nor
// the headers, which can contain secrets.
func (r Request) simulate(credentials *auth.DryRun) (server.Simulated, error) {
	var errs []error
	if !httptoken.IsValid(r.Method) {
		errs = append(errs, check.Errorf("method", "must be a method such as GET, got %q", r.Method))
	}
	url := urlParts.FindStringSubmatch(r.URL)
	if url == nil || r.URL == "" {
		errs = append(errs, check.Errorf("url", "must be like https://example.com/a or /a, without a user or spaces"))
	}
	peer, err := netip.ParseAddr(cmp.Or(r.IP, DefaultIP))
	if err != nil {
		errs = append(errs, check.Errorf("ip", "must be an IP address, got %q", r.IP))
	}

	hasHost := false
	for _, line := range r.Headers {
		name, _, found := strings.Cut(line, ":")
		switch {
		case !found || !httptoken.IsValid(name) || strings.ContainsAny(line, "\r\n"):
			errs = append(errs, check.Errorf("headers", `each must be one line such as "Accept: text/html"`))
		case len(r.Claims) > 0 && strings.EqualFold(name, "Authorization"):
			errs = append(errs,
				check.Errorf("claims", "must not be used together with an Authorization header, got both"))
		case strings.EqualFold(name, "Host"):
			hasHost = true
		}
	}
	bodyHeaders, err := r.bodyHeaders()
	if err != nil {
		errs = append(errs, err)
	}
	if len(errs) > 0 {
		return server.Simulated{}, errors.Join(errs...)
	}

	scheme := url[1]
	host := url[2]
	target := "/" + strings.TrimPrefix(url[3], "/")

	lines := slices.Concat([]string{r.Method + " " + target + " HTTP/1.1"}, r.Headers, bodyHeaders)
	if !hasHost {
		lines = append(lines, "Host: "+cmp.Or(host, "localhost"))
	}
	if len(r.Claims) > 0 {
		lines = append(lines, "Authorization: "+credentials.Authorization())
	}

	text := strings.Join(lines, "\r\n") + "\r\n\r\n"
	return server.Simulated{Header: text, Body: r.Body, Peer: peer.Unmap(), IsTLS: scheme == "https"}, nil
}

// Result is what the gateway does with a request. Its exported fields contain no secrets.
type Result struct {
	Route       string `json:"route"`             // the route's label in the access log, or "unmatched"
	Setting     string `json:"setting,omitempty"` // the route's key in the configuration, such as routes[2]
	Line        int    `json:"line,omitempty"`    // the route's line in the file
	Status      int    `json:"status"`            // 200 if the request is forwarded
	Code        string `json:"code,omitempty"`    // problem code, if the request is rejected
	Reason      string `json:"reason,omitempty"`  // the error in the access log
	UpstreamURL string `json:"upstream_url"`      // the URL for the first upstream; empty if not forwarded
	ClientIP    string `json:"client_ip"`
	User        string `json:"user,omitempty"`
	Plan        string `json:"plan,omitempty"`
	PlanFrom    string `json:"plan_from,omitempty"` // claim, default, or a rule such as plan_rules[1]

	JWTRemoved string `json:"jwt_removed,omitempty"` // why upstreams get no JWT, unless forward_jwt says so

	OtherRoutes     []OtherRoute        `json:"other_routes,omitempty"`
	Access          []string            `json:"access,omitempty"`
	Fields          map[string]string   `json:"json_fields,omitempty"` // what the route has read from the body
	Groups          []Group             `json:"upstream_groups,omitempty"`
	Limits          []limits.Check      `json:"limits,omitempty"`
	Upstreams       []Upstream          `json:"upstreams,omitempty"`
	ResponseHeaders map[string][]string `json:"response_headers,omitempty"` // see isShownResponseHeader
	Assumed         []string            `json:"assumed,omitempty"`

	mask *mask
}

// Upstream is the request that one upstream of the route would receive.
type Upstream struct {
	URL      string              `json:"url"`
	IsBackup bool                `json:"backup,omitempty"`
	Headers  map[string][]string `json:"headers"`

	unmaskedURL string
}

// Explainer explains requests with one configuration. It is safe for concurrent use.
type Explainer struct {
	pipeline  *pipeline.Pipeline
	snapshot  *routes.Snapshot
	isOffline bool
	assumed   []string // what was assumed to load an incomplete configuration; see replaceMissing
}

// Running returns an Explainer for the configuration that a pipeline uses now.
func Running(p *pipeline.Pipeline) *Explainer { return &Explainer{pipeline: p, snapshot: p.Snapshot()} }

// Explain returns what the gateway would do with a request. If the request is invalid, the error joins one
// [check.FieldError] for each problem.
func (e *Explainer) Explain(r Request) (*Result, error) {
	credentials := auth.DryRun{Claims: r.Claims, IsOffline: e.isOffline}
	simulated, err := r.simulate(&credentials)
	if err != nil {
		return nil, err
	}

	run := e.pipeline.DryRun(e.snapshot, simulated, credentials)
	masker := newMask(e.snapshot, run.Route, r)
	result := &Result{
		Route:           run.Label,
		Status:          run.Status,
		Code:            run.Code,
		ClientIP:        run.Request.Client.IP.String(),
		User:            run.User,
		Plan:            run.Plan.Name,
		PlanFrom:        run.Plan.From,
		OtherRoutes:     e.otherRoutes(run),
		ResponseHeaders: map[string][]string{},
		mask:            masker,
	}
	if run.Err != nil {
		result.Reason = masker.text(run.Err.Error())
	}
	if route := run.Route; route != nil {
		result.Setting = route.Key
		result.Line = e.lineOf(route)
		result.Access = e.accessRules(route)
		result.Fields = masker.fields(run.JSON)
		result.Groups = groupsOf(run)
	}
	if len(run.Upstreams) > 0 {
		result.JWTRemoved = e.whyJWTIsRemoved(run.Route)
	}

	for _, limit := range run.Limits {
		limit.Key = masker.text(limit.Key)
		result.Limits = append(result.Limits, limit)
	}

	if slices.ContainsFunc(run.Limits, func(c limits.Check) bool { return c.IsReached }) {
		result.Assumed = []string{"no limit is used up"}
	}
	result.Assumed = slices.Concat(result.Assumed, run.Assumed, e.assumed)

	for _, preview := range run.Upstreams {
		upstream := Upstream{
			URL:         masker.text(preview.URL),
			IsBackup:    preview.IsBackup,
			Headers:     map[string][]string{},
			unmaskedURL: masker.withVariables(preview.URL),
		}
		for name, value := range header.Fields(preview.Header) {
			key := string(name)
			if key != fasthttp.HeaderContentLength { // the transport sets it
				upstream.Headers[key] = append(upstream.Headers[key], masker.header(key, string(value)))
			}
		}

		result.UpstreamURL = cmp.Or(result.UpstreamURL, upstream.URL)
		result.Upstreams = append(result.Upstreams, upstream)
	}

	for name, value := range run.HTTP.Response.Header.All() {
		if isShownResponseHeader(name) {
			key := string(name)
			result.ResponseHeaders[key] = append(result.ResponseHeaders[key], masker.text(string(value)))
		}
	}

	return result, nil
}

// isShownResponseHeader reports whether a response header is included in a [Result]. All other headers and the body are
// left out, because a route with the respond setting may serve content that is only meant for its real users.
func isShownResponseHeader(name []byte) bool {
	return routes.IsCORSHeader(name) || header.IsOneOf(name, []string{"Location", "Allow", "WWW-Authenticate"})
}

// whyJWTIsRemoved returns the reason if the default of forward_jwt keeps JWTs from the route's upstreams, or else "".
func (e *Explainer) whyJWTIsRemoved(r *routes.Route) string {
	credential := e.snapshot.Config.CredentialThatRemovesJWT(slices.Index(e.snapshot.Routes, r))
	if credential == "" {
		return ""
	}
	return "the route sends a credential in " + credential
}

// lineOf returns the route's line in the configuration file.
func (e *Explainer) lineOf(r *routes.Route) int {
	return e.snapshot.Config.Source().Position(r.Key).Line
}
