package openapi

import (
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/auth"
	"github.com/go-api-gateway-pro/gateway/node/problem"
)

// errorResponse describes all problems with one status.
type errorResponse struct {
	status int
	titles []string
	codes  []string
}

// errorResponses returns one entry for each status with which the gateway itself rejects requests.
func errorResponses() []errorResponse {
	var all []errorResponse
	for _, p := range problem.All() {
		if p == problem.ClientClosedRequest {
			continue // only in logs and metrics
		}

		// Problems with the same status are next to each other.
		if len(all) == 0 || all[len(all)-1].status != p.Status {
			all = append(all, errorResponse{status: p.Status})
		}

		last := &all[len(all)-1]
		last.titles = append(last.titles, p.Title)
		last.codes = append(last.codes, p.Code)
	}
	return all
}

// headers returns the names of the headers that come with a status, besides X-Request-ID and the rate limit headers.
func (e errorResponse) headers() []string {
	switch e.status {
	case 401, 403:
		return []string{"WWW-Authenticate"}
	case 405:
		return []string{"Allow"}
	case 429, 503:
		return []string{"Retry-After"}
	}
	return nil
}

// ref returns a reference to a component.
func ref(kind, name string) map[string]string {
	return map[string]string{"$ref": "#/components/" + kind + "/" + name}
}

// responseName returns the name of the response component for a status. Routes with rate limits have separate
// components, because their responses have more headers.
func responseName(status int, limited bool) string {
	if limited {
		return "Limited" + strconv.Itoa(status)
	}
	return "Problem" + strconv.Itoa(status)
}

// response returns the response component for e's status. Its schema is the shared Problem schema, restricted to that
// status and its codes. limited adds the rate limit headers.
func (e errorResponse) response(limited bool) response {
	allowedValues := map[string]any{
		"properties": map[string]any{
			"status": map[string]any{"enum": []int{e.status}},
			"code":   map[string]any{"enum": e.codes},
		},
	}
	schema := map[string]any{"allOf": []any{ref("schemas", "Problem"), allowedValues}}

	return response{
		Description: strings.Join(e.titles, " "),
		Headers:     headerRefs(limited, e.headers()...),
		Content:     map[string]content{problem.ContentType: {Schema: schema}},
	}
}

// headerRefs returns references to the headers of a response: X-Request-ID, the extra headers and, if the route has
// rate limits, the rate limit headers.
func headerRefs(limited bool, extra ...string) map[string]any {
	names := append(extra, "X-Request-ID")
	if limited {
		names = append(names, "RateLimit", "RateLimit-Policy",
			"X-RateLimit-Limit", "X-RateLimit-Remaining", "X-RateLimit-Reset")
	}

	refs := map[string]any{}
	for _, name := range names {
		refs[name] = ref("headers", name)
	}
	return refs
}

// newComponents returns the parts that many operations refer to. Describing them once keeps the document small.
func newComponents(keyAuth auth.KeyAuth) components {
	schemes := keySchemes(keyAuth)
	schemes["bearer"] = map[string]string{"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}

	responses := map[string]response{}
	for _, limited := range []bool{false, true} {
		for _, e := range errorResponses() {
			responses[responseName(e.status, limited)] = e.response(limited)
		}
		responses[upstreamResponseName(limited)] = upstreamResponse(limited)
	}

	return components{
		SecuritySchemes: schemes,
		Schemas:         map[string]any{"Problem": problemSchema()},
		Headers:         headerComponents(),
		Responses:       responses,
	}
}

func upstreamResponseName(limited bool) string {
	if limited {
		return "LimitedUpstream"
	}
	return "Upstream"
}

// upstreamResponse describes the response that the gateway forwards, whatever its status.
func upstreamResponse(limited bool) response {
	return response{Description: "The response of the upstream", Headers: headerRefs(limited)}
}

// problemSchema describes [problem.Problem.Body].
func problemSchema() map[string]any {
	text := func(description string) map[string]any {
		return map[string]any{"type": "string", "description": description}
	}
	return map[string]any{
		"type":     "object",
		"required": []string{"type", "title", "status", "code", "request_id"},
		"properties": map[string]any{
			"type":       text("always about:blank"),
			"title":      text("human-readable; may change"),
			"status":     map[string]any{"type": "integer", "minimum": 400, "maximum": 599},
			"code":       text("machine-readable; never changes"),
			"request_id": text("identifies the request in logs and traces"),
		},
	}
}

// headerComponents describes the response headers that the gateway sets.
func headerComponents() map[string]any {
	header := func(kind, description string, required bool) map[string]any {
		return map[string]any{"description": description, "required": required, "schema": map[string]any{"type": kind}}
	}
	required := func(kind, description string) map[string]any { return header(kind, description, true) }
	optional := func(kind, description string) map[string]any { return header(kind, description, false) }

	return map[string]any{
		"X-Request-ID": required("string", "The ID that the client sent if it is valid, otherwise a new one"),
		"Allow":        required("string", "The allowed methods"),
		"Retry-After":  optional("integer", "Seconds until the request may succeed; missing if the credit is used up"),
		"WWW-Authenticate": optional("string",
			"How to authenticate (RFC 6750); missing if the client address is not allowed"),

		"RateLimit": optional("string",
			`"NAME";r=REMAINING;t=SECONDS;a=REMAINING;w=SECONDS for each limit (IETF drafts 8 to 12), `+
				"without t and w for a quota that never resets"),
		"RateLimit-Policy": optional("string",
			`"NAME";q=BURST;w=SECONDS for each limit, with the unit qu for bytes and concurrent requests, `+
				"and without w if the limit has no window of a fixed length"),

		"X-RateLimit-Limit":     optional("integer", "Requests that the bucket holds"),
		"X-RateLimit-Remaining": optional("integer", "Requests left in the bucket"),
		"X-RateLimit-Reset": optional("integer",
			"Seconds until the bucket is full, or until it allows the next request if it is empty; "+
				"missing for a quota that never resets"),
	}
}

// historyParameters describes the query of a route with respond.usage.
func historyParameters() []parameter {
	text := map[string]string{"type": "string"}
	date := map[string]string{"type": "string", "format": "date"}

	return []parameter{
		{
			Name:        "by",
			In:          "query",
			Description: "Adds `history` to the quotas that keep one: some of day, route and split, with commas",
			Schema:      text,
		},
		{
			Name:        "from",
			In:          "query",
			Description: "With `by`, the first day. The default is the start of the period that has the last day",
			Schema:      date,
		},
		{
			Name:        "to",
			In:          "query",
			Description: "With `by`, the last day. The default is today",
			Schema:      date,
		},
	}
}

// historySchema describes the history of a quota in [usageResponse].
func historySchema() map[string]any {
	text := func(description string) map[string]any {
		return map[string]any{"type": "string", "description": description}
	}
	row := map[string]any{
		"type":     "object",
		"required": []string{"key", "day", "route", "split", "used"},
		"properties": map[string]any{
			"key":   text("The user or claim by which the quota counts you"),
			"day":   text("A date in the time zone of the quota, or empty"),
			"route": text("The name or path of a route, or empty"),
			"split": text("A value of the requests, such as the model, or empty"),
			"used":  map[string]any{"type": "integer", "description": "Negative for a refund by an operator"},
		},
	}

	return map[string]any{
		"type":        "array",
		"items":       row,
		"description": "Your usage, summed over what `by` leaves out. Omitted without `by`, or if none is kept",
	}
}

// usageResponse describes the response of a route with respond.usage. The document is public, so it names no quotas.
func usageResponse(limited bool) response {
	numberOrNull := map[string]any{"type": "integer", "nullable": true, "description": "null if the quota is unlimited"}
	quota := map[string]any{
		"type":     "object",
		"required": []string{"name", "used", "limit", "remaining", "resets_at"},
		"properties": map[string]any{
			"name":      map[string]any{"type": "string"},
			"used":      map[string]any{"type": "integer"},
			"limit":     numberOrNull,
			"remaining": numberOrNull,
			"resets_at": map[string]any{
				"type":        "string",
				"format":      "date-time",
				"nullable":    true,
				"description": "null if the quota never resets",
			},
			"history": historySchema(),
		},
	}
	schema := map[string]any{
		"type":     "object",
		"required": []string{"quotas"},
		"properties": map[string]any{
			"plan":   map[string]any{"type": "string"},
			"quotas": map[string]any{"type": "array", "items": quota},
		},
	}

	return response{
		Description: "What you have used of your quotas in the current period",
		Headers:     headerRefs(limited),
		Content:     map[string]content{"application/json": {Schema: schema}},
	}
}
