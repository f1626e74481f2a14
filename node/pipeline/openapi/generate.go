package openapi

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/node/config"
)

// Document generates the JSON document for all routes of a configuration and for the built-in endpoints.
func Document(cfg *config.Config, version string) ([]byte, error) {
	paths := newPathsBuilder()
	for _, path := range cfg.Server.Builtin.DataPaths() {
		paths.add(path, "get", builtinOperation(path))
	}

	var routes []*config.Route
	for i := range cfg.Routes {
		routes = append(routes, &cfg.Routes[i])
	}
	routePaths, err := rankPaths(routes)
	if err != nil {
		return nil, err
	}

	for _, path := range routePaths {
		op := routeOperation(cfg, path.route)
		for _, method := range methods(path.route) {
			op.RequestBody = describeBody(path.route, method)
			paths.add(path.template, method, op)
		}
	}

	out, err := json.Marshal(document{
		OpenAPI: "3.0.3",
		Info: info{
			Title:   "API gateway",
			Version: version,
			Description: "The routes of this gateway, generated from its running configuration. " +
				"Routes that allow GET also allow HEAD.",
		},
		Servers:    documentServers(nil),
		Paths:      paths.operations,
		Components: newComponents(cfg.APIKeyAuth),
	})
	if err != nil {
		return nil, fmt.Errorf("cannot encode the OpenAPI document: %w", err)
	}
	return out, nil
}

// Overview generates a short JSON document for human readers. routes must not be empty, and must all have the same
// hosts. Unlike [Document], it shows only GET for a route that accepts all methods, and only /files/{path} for a route
// such as /files/*.
func Overview(cfg *config.Config, routes []*config.Route, title, version string) ([]byte, error) {
	routePaths, err := rankPaths(routes)
	if err != nil {
		return nil, err
	}

	paths := newPathsBuilder()
	for _, path := range routePaths {
		if path.kind == wildcardRoot {
			continue
		}

		op := routeOperation(cfg, path.route)
		op.Servers = nil // the document lists them once for all operations

		shown := methods(path.route)
		if len(path.route.Methods) == 0 {
			op.Summary = "Accepts other methods too"
			shown = []string{"get"}
		}

		for _, method := range shown {
			op.RequestBody = describeBody(path.route, method)
			paths.add(path.template, method, op)
		}
	}

	return json.Marshal(document{
		OpenAPI:    "3.0.3",
		Info:       info{Title: title, Version: version, Description: "These routes name no OpenAPI document."},
		Servers:    documentServers(routes[0].Hosts),
		Paths:      paths.operations,
		Components: newComponents(cfg.APIKeyAuth),
	})
}

// builtinOperation describes a built-in endpoint. Built-in endpoints have no rate limits and no authentication.
func builtinOperation(path string) operation {
	const limited = false

	newResponse := func(description, mediaType string, schema map[string]any) response {
		return response{
			Description: description,
			Headers:     headerRefs(limited),
			Content:     map[string]content{mediaType: {Schema: schema}},
		}
	}
	statusResponse := func(description string, states ...string) response {
		return newResponse(description, "application/json", map[string]any{
			"type":     "object",
			"required": []string{"status"},
			"properties": map[string]any{
				"status": map[string]any{"type": "string", "enum": states},
				"limits": map[string]any{"type": "string", "enum": []string{"redis", "local"}},
			},
		})
	}
	text := map[string]any{"type": "string"}

	responses := map[string]any{}
	switch path {
	case "/health":
		responses["200"] = statusResponse("The process is running", "ok")
	case "/ready":
		responses["200"] = statusResponse("The node accepts requests", "ready", "degraded")
		responses["503"] = statusResponse("The node is starting or about to stop", "starting", "draining")
	case "/metrics":
		responses["200"] = newResponse("Metrics for Prometheus", "text/plain", text)
	case "/docs":
		responses["200"] = newResponse("This page", "text/html", text)
	default:
		responses["200"] = newResponse("This document", "application/json", map[string]any{"type": "object"})
	}
	for _, status := range []int{400, 405, 429, 431, 500} {
		responses[strconv.Itoa(status)] = ref("responses", responseName(status, limited))
	}

	return operation{Summary: "Built-in endpoint " + path, Tags: []string{"gateway"}, Responses: responses}
}

// methods returns the methods of a route in lower case, as OpenAPI writes them. It leaves out methods that OpenAPI does
// not have, such as CONNECT and PROPFIND. TRACE is only listed if the route names it.
func methods(route *config.Route) []string {
	common := []string{"get", "put", "post", "delete", "options", "head", "patch"}
	if len(route.Methods) == 0 {
		return common
	}

	var out []string
	for _, method := range route.Methods {
		method = strings.ToLower(method)
		if method == "trace" || slices.Contains(common, method) {
			out = append(out, method)
		}
	}
	return out
}

// routeOperation returns what the operations of a route have in common, whatever their path and method.
func routeOperation(cfg *config.Config, route *config.Route) operation {
	limited := len(route.RateLimits) > 0
	op := operation{
		Description: describeLimits(route),
		Tags:        []string{route.Label()},
		Servers:     servers(route.Hosts),
		Security:    securityRequirements(cfg, route),
		Responses:   map[string]any{"default": ref("responses", upstreamResponseName(limited))},
	}
	if route.ShowsUsage() {
		op.Parameters = historyParameters()
		op.Responses["200"] = usageResponse(limited)
	}
	if len(route.Middleware) > 0 {
		return op // list no errors, because middleware can respond with any status and code
	}

	for _, e := range errorResponses() {
		if mayReturn(route, e.status) {
			op.Responses[strconv.Itoa(e.status)] = ref("responses", responseName(e.status, limited))
		}
	}
	return op
}

// mayReturn reports whether the gateway can reject requests of a route with this status.
func mayReturn(route *config.Route, status int) bool {
	switch status {
	case 401:
		return route.Authenticates()
	case 403:
		checksAddress := len(route.Allow) > 0 || len(route.Deny) > 0
		checksIdentity := route.Require.OfUser() != nil || len(route.Issuers) > 0 || len(route.IdentityInRewrite()) > 0
		checksBody := len(route.Require.OfBody()) > 0 || route.RefusesOtherBodies()
		return checksAddress || checksIdentity || checksBody
	case 415:
		return readsJSON(route)
	case 505: // for unknown HTTP versions, which the document cannot describe
		return false
	}
	return true
}

// readsJSON reports whether the route uses fields of the body, and so refuses all bodies except JSON.
func readsJSON(route *config.Route) bool {
	hasLimit := slices.ContainsFunc(route.RateLimits, func(l config.RateLimit) bool { return l.ReadsJSON() })
	hasGroup := len(route.Groups()[0].IfJSON) > 0 // the groups with a condition come first
	return hasLimit || hasGroup || len(route.Require.OfBody()) > 0
}

// describeBody describes the request body. It returns nil for methods that usually have none.
func describeBody(route *config.Route, method string) *requestBody {
	if !slices.Contains([]string{"post", "put", "patch"}, method) {
		return nil
	}

	description := "Forwarded unchanged"
	if route.MaxBodyBytes != check.Unlimited("max_body_bytes") {
		description += fmt.Sprintf("; at most %d bytes", route.MaxBodyBytes)
	}

	if readsJSON(route) {
		return &requestBody{
			Description: description + "; one JSON object in UTF-8, without a Content-Encoding",
			Content:     map[string]content{"application/json": {Schema: map[string]any{"type": "object"}}},
		}
	}

	return &requestBody{
		Description: description,
		Content: map[string]content{
			"application/json":         {Schema: map[string]any{}},
			"application/octet-stream": {Schema: map[string]any{"type": "string", "format": "binary"}},
		},
	}
}

// describeLimits returns the rate limits of a route as text.
func describeLimits(route *config.Route) string {
	var sentences []string
	for _, limit := range route.RateLimits {
		// The document is public, so it names neither the values in a condition nor plans.
		paths := limit.IfJSON.Paths()
		limit.IfJSON = nil

		sentence := "At most " + limit.String()
		if len(paths) > 0 {
			sentence += ", for some values of " + strings.Join(paths, " and ")
		}
		if len(limit.ByPlan) > 0 {
			sentence += ", unless your plan has another number"
		}
		if len(paths) > 0 && limit.Tokens() > 1 {
			sentence += fmt.Sprintf("; such a request counts as %d", limit.Tokens())
		}
		sentences = append(sentences, sentence+".")
	}
	return strings.Join(sentences, " ")
}
