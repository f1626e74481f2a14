// Package explain says what the gateway does with a request, for `gateway route`, `gateway test` and POST /route.
//
// It decides nothing itself. [pipeline.Pipeline.DryRun] runs the steps that real requests take, and this package
// describes the result and masks its secrets. TestAgreesWithARunningGateway compares the two.
//
// Trade-off: whatever depends on runtime state is assumed to pass, such as limits, breakers and other services.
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

// DefaultIP is reserved for documentation (RFC 5737), so no rule is likely to name it.
const DefaultIP = "192.0.2.1"

// Request is a request to explain.
type Request struct {
	Method  string
	URL     string            // or only a path, for http://localhost
	Headers []string          // each as "Name: value"
	IP      string            // source address; empty: DefaultIP
	Claims  map[string]string // see [auth.DryRun]
}

// HeaderLines converts headers for [Request.Headers].
func HeaderLines(headers map[string]string) (lines []string) {
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		lines = append(lines, name+": "+headers[name])
	}
	return lines
}

// urlParts matches the scheme, the host and the target. Package url would repair or reject what the gateway must judge.
var urlParts = regexp.MustCompile(`^(?:(https?)://([^/?#@\s]+))?([/?][^#\s]*)?(?:#.*)?$`)

// simulate returns the request as a client would send it. Errors quote neither URL nor headers, which can be secret.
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
		switch name, _, found := strings.Cut(line, ":"); {
		case !found || !httptoken.IsValid(name) || strings.ContainsAny(line, "\r\n"):
			errs = append(errs, check.Errorf("headers", `each must be one line such as "Accept: text/html"`))
		case len(r.Claims) > 0 && strings.EqualFold(name, "Authorization"):
			errs = append(errs, check.Errorf("claims", "must not be used together with an Authorization header, got both"))
		case strings.EqualFold(name, "Host"):
			hasHost = true
		}
	}
	if len(errs) > 0 {
		return server.Simulated{}, errors.Join(errs...)
	}
	lines := append([]string{r.Method + " /" + strings.TrimPrefix(url[3], "/") + " HTTP/1.1"}, r.Headers...)
	if !hasHost {
		lines = append(lines, "Host: "+cmp.Or(url[2], "localhost"))
	}
	if len(r.Claims) > 0 {
		lines = append(lines, "Authorization: "+credentials.Authorization())
	}
	text := strings.Join(lines, "\r\n") + "\r\n\r\n"
	return server.Simulated{Header: text, Peer: peer.Unmap(), IsTLS: url[1] == "https"}, nil
}

// Result is what the gateway does with a request. Its exported fields contain no secrets.
type Result struct {
	Route       string `json:"route"`             // as in the access log, so also "unmatched"
	Setting     string `json:"setting,omitempty"` // such as routes[2]
	Line        int    `json:"line,omitempty"`    // the route's line in the file
	Status      int    `json:"status"`            // 200 if the request is forwarded
	Code        string `json:"code,omitempty"`    // problem code, if the request is rejected
	Reason      string `json:"reason,omitempty"`  // the error in the access log
	UpstreamURL string `json:"upstream_url"`      // for the first upstream; empty: the request is not forwarded
	ClientIP    string `json:"client_ip"`
	User        string `json:"user,omitempty"`

	OtherRoutes     []OtherRoute        `json:"other_routes,omitempty"`
	Access          []string            `json:"access,omitempty"`
	Limits          []limits.Check      `json:"limits,omitempty"`
	Upstreams       []Upstream          `json:"upstreams,omitempty"`
	ResponseHeaders map[string][]string `json:"response_headers,omitempty"` // see explainsResponse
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
	assumed   []string // about the configuration
}

// Running returns an Explainer for the configuration that a pipeline uses now.
func Running(p *pipeline.Pipeline) *Explainer { return &Explainer{pipeline: p, snapshot: p.Snapshot()} }

// Explain explains a request. If that is invalid, each of the joined errors is a [check.FieldError].
func (e *Explainer) Explain(r Request) (*Result, error) {
	credentials := auth.DryRun{Claims: r.Claims, IsOffline: e.isOffline}
	simulated, err := r.simulate(&credentials)
	if err != nil {
		return nil, err
	}
	run := e.pipeline.DryRun(e.snapshot, simulated, credentials)
	m := newMask(e.snapshot, run.Route, r)
	result := &Result{
		Route:           run.Label,
		Status:          run.Status,
		Code:            run.Code,
		ClientIP:        run.Request.Client.IP.String(),
		User:            run.User,
		OtherRoutes:     e.otherRoutes(run),
		ResponseHeaders: map[string][]string{},
		mask:            m,
	}
	if run.Err != nil {
		result.Reason = m.text(run.Err.Error())
	}
	if route := run.Route; route != nil {
		result.Setting, result.Line, result.Access = route.Key, e.lineOf(route), e.accessRules(route)
	}
	for _, check := range run.Limits {
		check.Key = m.text(check.Key)
		result.Limits = append(result.Limits, check)
	}
	if slices.ContainsFunc(run.Limits, func(c limits.Check) bool { return c.IsReached }) {
		result.Assumed = []string{"no limit is used up"}
	}
	result.Assumed = slices.Concat(result.Assumed, run.Assumed, e.assumed)
	for _, preview := range run.Upstreams {
		u := Upstream{IsBackup: preview.IsBackup, Headers: map[string][]string{}}
		u.URL, u.unmaskedURL = m.text(preview.URL), m.withVariables(preview.URL)
		for name, value := range header.Fields(preview.Header) {
			if name := string(name); name != fasthttp.HeaderContentLength { // the transport sets it
				u.Headers[name] = append(u.Headers[name], m.header(name, string(value)))
			}
		}
		result.UpstreamURL, result.Upstreams = cmp.Or(result.UpstreamURL, u.URL), append(result.Upstreams, u)
	}
	for name, value := range run.HTTP.Response.Header.All() {
		if key := string(name); explainsResponse(name) {
			result.ResponseHeaders[key] = append(result.ResponseHeaders[key], m.text(string(value)))
		}
	}
	return result, nil
}

// explainsResponse reports whether a response header is shown. The others and the body can be what a route with respond
// gives only to its real users.
func explainsResponse(name []byte) bool {
	return routes.IsCORSHeader(name) || header.IsOneOf(name, []string{"Location", "Allow", "WWW-Authenticate"})
}

func (e *Explainer) lineOf(r *routes.Route) int {
	return e.snapshot.Config.Source().Position(r.Key).Line
}
