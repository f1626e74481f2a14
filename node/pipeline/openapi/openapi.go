// Package openapi describes the configured routes as an OpenAPI 3.0 document.
//
// It covers what the gateway knows: paths, methods, authentication, rate limits and its own errors. Only upstreams know
// their operations and bodies: [Upstream] translates their documents for the clients of a route.
package openapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

type (
	document struct {
		OpenAPI    string                          `json:"openapi"`
		Info       info                            `json:"info"`
		Servers    []server                        `json:"servers"`
		Paths      map[string]map[string]operation `json:"paths"`
		Components components                      `json:"components"`
	}
	info struct {
		Title       string `json:"title"`
		Version     string `json:"version"`
		Description string `json:"description"`
	}
	server struct {
		URL       string                       `json:"url"`
		Variables map[string]map[string]string `json:"variables,omitempty"`
	}
	operation struct {
		OperationID string                `json:"operationId"`
		Summary     string                `json:"summary"`
		Description string                `json:"description,omitempty"`
		Tags        []string              `json:"tags"`
		Servers     []server              `json:"servers,omitempty"`
		Parameters  []parameter           `json:"parameters,omitempty"`
		RequestBody *requestBody          `json:"requestBody,omitempty"`
		Security    []map[string][]string `json:"security,omitempty"`
		Responses   map[string]any        `json:"responses"` // each a response or a reference to one
	}
	parameter struct {
		Name        string            `json:"name"`
		In          string            `json:"in"`
		Required    bool              `json:"required"`
		Description string            `json:"description"`
		Schema      map[string]string `json:"schema"`
	}
	requestBody struct {
		Description string             `json:"description"`
		Content     map[string]content `json:"content"`
	}
	response struct {
		Description string             `json:"description"`
		Headers     map[string]any     `json:"headers,omitempty"`
		Content     map[string]content `json:"content,omitempty"`
	}
	content struct {
		Schema map[string]any `json:"schema"`
	}
	components struct {
		SecuritySchemes map[string]map[string]string `json:"securitySchemes"`
		Schemas         map[string]any               `json:"schemas"`
		Headers         map[string]any               `json:"headers"`
		Responses       map[string]response          `json:"responses"`
	}
)

// Document returns the document for the routes of a configuration and the built-in endpoints.
func Document(cfg *config.Config, version string) ([]byte, error) {
	doc := document{
		OpenAPI: "3.0.3",
		Info: info{
			Title:       "API gateway",
			Version:     version,
			Description: "The routes of this gateway, generated from its running configuration. Routes that allow GET also allow HEAD.",
		},
		Servers:    []server{{URL: "/"}},
		Paths:      map[string]map[string]operation{},
		Components: newComponents(cfg.APIKeyAuth),
	}
	paths := newPathsBuilder(doc.Paths)
	for _, path := range cfg.Server.Builtin.DataPaths() {
		paths.add(path, "get", builtin(path))
	}
	if err := paths.addRoutes(cfg); err != nil {
		return nil, err
	}
	out, err := json.Marshal(doc)
	if err != nil {
		return nil, fmt.Errorf("cannot encode the OpenAPI document: %w", err)
	}
	return out, nil
}

// Overview returns a human-oriented document for routes with the same hosts. Unlike [Document], it does not spell out
// all that a route matches: each path has the methods that the route names, or else only GET.
func Overview(cfg *config.Config, routes []*config.Route, title, version string) ([]byte, error) {
	doc := document{
		OpenAPI:    "3.0.3",
		Info:       info{Title: title, Version: version, Description: "These routes name no OpenAPI document."},
		Servers:    servers(routes[0].Hosts),
		Paths:      map[string]map[string]operation{},
		Components: newComponents(cfg.APIKeyAuth),
	}
	if doc.Servers == nil {
		doc.Servers = []server{{URL: "/"}}
	}
	entries, err := rankPaths(routes)
	if err != nil {
		return nil, err
	}
	paths := newPathsBuilder(doc.Paths)
	for _, e := range entries {
		if e.rank-hasHost(e.route) == rankWildcardRoot {
			continue
		}
		op := routeOperation(cfg, e.route)
		shown := methods(e.route)
		op.Servers = nil
		if len(e.route.Methods) == 0 {
			op.Summary = "Accepts other methods too"
			shown = []string{"get"}
		}
		for _, method := range shown {
			op.RequestBody = body(e.route, method)
			paths.add(e.template, method, op)
		}
	}
	return json.Marshal(doc)
}

// builtin describes a built-in endpoint. Built-in endpoints have no rate limits and no authentication.
func builtin(path string) operation {
	respond := func(text, mediaType string, schema map[string]any) response {
		return response{
			Description: text,
			Headers:     headerRefs(false),
			Content:     map[string]content{mediaType: {Schema: schema}},
		}
	}
	text := map[string]any{"type": "string"}
	status := func(states ...string) map[string]any {
		return map[string]any{
			"type":     "object",
			"required": []string{"status"},
			"properties": map[string]any{
				"status": map[string]any{"type": "string", "enum": states},
				"limits": map[string]any{"type": "string", "enum": []string{"redis", "local"}},
			},
		}
	}
	op := operation{Summary: "Built-in endpoint " + path, Tags: []string{"gateway"}, Responses: map[string]any{}}
	switch path {
	case "/health":
		op.Responses["200"] = respond("The process is running", "application/json", status("ok"))
	case "/ready":
		op.Responses["200"] = respond("The node accepts requests", "application/json", status("ready", "degraded"))
		op.Responses["503"] = respond("The node is starting or about to stop", "application/json", status("starting", "draining"))
	case "/metrics":
		op.Responses["200"] = respond("Metrics for Prometheus", "text/plain", text)
	case "/docs":
		op.Responses["200"] = respond("This page", "text/html", text)
	default:
		op.Responses["200"] = respond("This document", "application/json", map[string]any{"type": "object"})
	}
	for _, code := range []int{400, 405, 429, 431, 500} {
		op.Responses[strconv.Itoa(code)] = ref("responses", responseName(code, false))
	}
	return op
}

// securityRequirements lists the credentials that a route accepts. One is enough. An empty entry means that
// authentication is optional.
func securityRequirements(cfg *config.Config, r *config.Route) []map[string][]string {
	if !r.Authenticates() {
		return nil
	}
	var accepted []map[string][]string
	if cfg.JWT.VerifiesTokens() {
		accepted = append(accepted, map[string][]string{"bearer": {}})
	}
	if len(cfg.APIKeys) > 0 || slices.Contains(r.Issuers, auth.APIKeyIssuer) {
		for _, scheme := range slices.Sorted(maps.Keys(keySchemes(cfg.APIKeyAuth))) {
			accepted = append(accepted, map[string][]string{scheme: {}})
		}
	}
	if r.AuthOptional {
		accepted = append(accepted, map[string][]string{})
	}
	return accepted
}

// methods returns the methods of a route as OpenAPI writes them. It has no others, such as CONNECT and PROPFIND.
func methods(r *config.Route) []string {
	known := []string{"get", "put", "post", "delete", "options", "head", "patch"}
	if len(r.Methods) == 0 {
		return known
	}
	var out []string
	for _, m := range r.Methods {
		if m = strings.ToLower(m); m == "trace" || slices.Contains(known, m) {
			out = append(out, m)
		}
	}
	return out
}

func routeOperation(cfg *config.Config, r *config.Route) operation {
	op := operation{
		Description: describe(r),
		Tags:        []string{r.Label()},
		Servers:     servers(r.Hosts),
		Security:    securityRequirements(cfg, r),
		Responses:   map[string]any{},
	}
	limited := len(r.RateLimits) > 0
	op.Responses["default"] = ref("responses", upstreamResponseName(limited))
	if len(r.Middleware) > 0 {
		return op // middleware can respond with any status and any code
	}
	for _, e := range errorResponses() {
		if mayReturn(r, e.status) {
			op.Responses[strconv.Itoa(e.status)] = ref("responses", responseName(e.status, limited))
		}
	}
	return op
}

// mayReturn reports whether the gateway can reject requests of a route with this status.
func mayReturn(r *config.Route, status int) bool {
	switch status {
	case 401:
		return r.Authenticates()
	case 403:
		return r.Require != nil || len(r.Issuers)+len(r.Allow)+len(r.Deny)+len(r.IdentityInRewrite()) > 0
	case 505: // for unknown HTTP versions, which the document cannot describe
		return false
	}
	return true
}

// servers returns the hosts of a route, and nil if it is for all hosts.
func servers(hosts []string) []server {
	var out []server
	for _, host := range hosts {
		s := server{URL: "//" + host}
		if domain, isWildcard := strings.CutPrefix(host, "*."); isWildcard {
			s.URL = "//{name}." + domain
			s.Variables = map[string]map[string]string{"name": {"default": "www"}}
		}
		out = append(out, s)
	}
	return out
}

// body describes the request body, for methods that usually have one.
func body(r *config.Route, method string) *requestBody {
	if !slices.Contains([]string{"post", "put", "patch"}, method) {
		return nil
	}
	description := "Forwarded unchanged"
	if r.MaxBodyBytes != check.Unlimited("max_body_bytes") {
		description += fmt.Sprintf("; at most %d bytes", r.MaxBodyBytes)
	}
	return &requestBody{
		Description: description,
		Content: map[string]content{
			"application/json":         {Schema: map[string]any{}},
			"application/octet-stream": {Schema: map[string]any{"type": "string", "format": "binary"}},
		},
	}
}

// describe returns the rate limits of a route as text.
func describe(r *config.Route) string {
	var lines []string
	for _, l := range r.RateLimits {
		lines = append(lines, "At most "+l.String()+".")
	}
	return strings.Join(lines, " ")
}
