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

// errorResponses returns the statuses with which the gateway itself rejects requests.
func errorResponses() []errorResponse {
	var all []errorResponse
	for _, p := range problem.All() {
		if p == problem.ClientClosedRequest {
			continue // only in logs and metrics
		}
		if len(all) == 0 || all[len(all)-1].status != p.Status {
			all = append(all, errorResponse{status: p.Status})
		}
		last := &all[len(all)-1]
		last.titles, last.codes = append(last.titles, p.Title), append(last.codes, p.Code)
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

// responseName names the component of a status. Routes with rate limits have their own, with more headers.
func responseName(status int, limited bool) string {
	if limited {
		return "Limited" + strconv.Itoa(status)
	}
	return "Problem" + strconv.Itoa(status)
}

func (e errorResponse) response(limited bool) response {
	return response{
		Description: strings.Join(e.titles, " "),
		Headers:     headerRefs(limited, e.headers()...),
		Content: map[string]content{
			problem.ContentType: {Schema: map[string]any{"allOf": []any{
				ref("schemas", "Problem"),
				map[string]any{"properties": map[string]any{
					"status": map[string]any{"enum": []int{e.status}},
					"code":   map[string]any{"enum": e.codes},
				}},
			}}},
		},
	}
}

// headerRefs refers to the headers of a response: X-Request-ID, the given extra headers, and the rate limit headers.
func headerRefs(limited bool, more ...string) map[string]any {
	names := append(more, "X-Request-ID")
	if limited {
		names = append(names, "RateLimit", "RateLimit-Policy", "X-RateLimit-Limit", "X-RateLimit-Remaining", "X-RateLimit-Reset")
	}
	refs := map[string]any{}
	for _, name := range names {
		refs[name] = ref("headers", name)
	}
	return refs
}

// keySchemes returns the security schemes for API keys. Of several headers, clients only need the first.
func keySchemes(c auth.KeyAuth) map[string]map[string]string {
	schemes := map[string]map[string]string{}
	if len(c.Headers) > 0 {
		schemes["apiKey"] = map[string]string{"type": "apiKey", "in": "header", "name": c.Headers[0]}
	}
	if c.Query != "" {
		schemes["apiKeyInQuery"] = map[string]string{"type": "apiKey", "in": "query", "name": c.Query}
	}
	if c.Basic {
		schemes["basic"] = map[string]string{"type": "http", "scheme": "basic"}
	}
	return schemes
}

// newComponents returns the parts that many operations refer to. Describing them once keeps the document small.
func newComponents(keyAuth auth.KeyAuth) components {
	c := components{
		SecuritySchemes: keySchemes(keyAuth),
		Schemas:         map[string]any{"Problem": problemSchema()},
		Headers:         headerComponents(),
		Responses:       map[string]response{},
	}
	c.SecuritySchemes["bearer"] = map[string]string{"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}
	for _, limited := range []bool{false, true} {
		for _, e := range errorResponses() {
			c.Responses[responseName(e.status, limited)] = e.response(limited)
		}
		c.Responses[upstreamResponseName(limited)] = upstreamResponse(limited)
	}
	return c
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

func headerComponents() map[string]any {
	header := func(kind, description string, required bool) map[string]any {
		return map[string]any{"description": description, "required": required, "schema": map[string]any{"type": kind}}
	}
	return map[string]any{
		"X-Request-ID":          header("string", "The ID that the client sent if it is valid, otherwise a new one", true),
		"WWW-Authenticate":      header("string", "How to authenticate (RFC 6750); missing if the client address is not allowed", false),
		"Allow":                 header("string", "The allowed methods", true),
		"Retry-After":           header("integer", "Seconds until the request may succeed", false),
		"RateLimit":             header("string", `"NAME";r=REMAINING;t=SECONDS, of the bucket nearest to its limit`, false),
		"RateLimit-Policy":      header("string", `"NAME";q=BURST;w=SECONDS`, false),
		"X-RateLimit-Limit":     header("integer", "Requests that the bucket holds", false),
		"X-RateLimit-Remaining": header("integer", "Requests left in the bucket", false),
		"X-RateLimit-Reset":     header("integer", "Seconds until the bucket is full, or until it allows the next request if it is empty", false),
	}
}
