//go:build linux

package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	kib = 1 << 10
	mib = 1 << 20

	apiKey        = "an-api-key-that-only-the-benchmark-uses"
	webhookSecret = "a-secret-for-webhooks"
)

// protocol is how the client talks to a proxy.
type protocol int

const (
	plainHTTP1 protocol = iota
	tlsHTTP1
	tlsHTTP2
	webSocket // a request is one message and its echo
)

// outcome is what a proxy does with a request.
type outcome int

const (
	forwarded  outcome = iota
	authorized         // forwarded after a request to an authorization service
	compressed         // forwarded, and the response has gzip
	cached
	refused
)

// feature is a row: a request, its response, and the settings with which each proxy handles it.
type feature struct {
	name string

	protocol      protocol
	newConnection bool   // for each request
	inFlight      int    // requests at a time; 0: it depends on their size
	headers       string // of the request, each with its CRLF
	upload        string // the body of a POST; empty: a GET

	response    string // the upstream's body; empty: 1 KiB
	contentType string // of the response; empty: JSON
	tlsUpstream bool

	route          string // keys of the gateway's route, on one line
	sections       string // further sections of the gateway's file
	everythingOn   bool   // [benchenv.Env.EverythingOn] replaces route and sections
	usesRedis      bool
	usesMiddleware bool

	nginx             string // directives of nginx's server block
	nginxOnlyForwards bool   // nginx does less than the gateway, so the summary leaves the row out

	countsInstructions bool // callgrind is too slow for all rows

	want     outcome
	wantCost int // what each request adds to the quota "bill"; 0: there is no such quota
}

func (f feature) String() string { return f.name }

// features returns all rows.
func (e *experiment) features() []feature {
	return slices.Concat(forwardingFeatures(), policyFeatures(), e.gatewayOnlyFeatures())
}

// forwardingFeatures returns the rows that differ in protocol and size.
func forwardingFeatures() []feature {
	return []feature{
		{name: "GET", countsInstructions: true},
		{name: "GET, 20 headers", headers: manyHeaders(20), countsInstructions: true},
		{name: "POST, 1 KiB", upload: text(kib)},
		{name: "upload, 256 KiB", upload: text(256 * kib)},
		{name: "upload, 4 MiB", upload: text(4 * mib)},
		{name: "download, 64 KiB", response: text(64 * kib)},
		{name: "download, 4 MiB", response: text(4 * mib)},
		{name: "new connection", newConnection: true},
		{name: "TLS upstream, 1 KiB", tlsUpstream: true},
		{name: "TLS upstream, 256 KiB", tlsUpstream: true, response: text(256 * kib)},
		{name: "TLS, 1 KiB", protocol: tlsHTTP1},
		{name: "TLS, 4 MiB", protocol: tlsHTTP1, response: text(4 * mib)},
		{name: "new TLS connection", protocol: tlsHTTP1, newConnection: true},
		{name: "HTTP/2, 1 KiB", protocol: tlsHTTP2},
		{name: "HTTP/2, 64 KiB", protocol: tlsHTTP2, response: text(64 * kib)},
		{name: "WebSocket, 128 bytes", protocol: webSocket, response: text(128)},
		{name: "WebSocket, 64 KiB", protocol: webSocket, response: text(64 * kib)},
	}
}

// policyFeatures returns the rows in which both proxies do more than forward.
func policyFeatures() []feature {
	cacheHit := func(name string, size int) feature {
		return feature{
			name:     name,
			response: text(size),
			route:    "cache: {ttl_s: 600}",
			nginx:    "proxy_cache responses; proxy_cache_valid 10m;",
			want:     cached,
		}
	}
	gzip := func(name string, size int) feature {
		return feature{
			name:     name,
			headers:  "Accept-Encoding: gzip\r\n",
			response: text(size),
			route:    "compress: true",
			nginx:    "gzip on; gzip_types application/json; gzip_comp_level 4;", // for the same size
			want:     compressed,
		}
	}

	return []feature{
		{
			name:  "429",
			route: "rate_limit: {key_by: ip, rate: 1, per: minute, burst: 1}",
			nginx: "limit_req zone=addresses; limit_req_status 429;",
			want:  refused,

			countsInstructions: true,
		},
		{
			name:  "forward_auth",
			route: `forward_auth: {url: "${UPSTREAM}` + authPath + `"}`,
			nginx: "auth_request " + authPath + ";",
			want:  authorized,
		},
		cacheHit("cache hit, 1 KiB", kib),
		cacheHit("cache hit, 256 KiB", 256*kib),
		gzip("gzip, 4 KiB", 4*kib),
		gzip("gzip, 256 KiB", 256*kib),
	}
}

// gatewayOnlyFeatures returns the rows in which nginx only forwards the same bytes.
func (e *experiment) gatewayOnlyFeatures() []feature {
	const quota = "name: bill, key_by: user, quota: 100000000000, per: month"
	bearer := "Authorization: Bearer " + harness.Token(e.tb, "ann") + "\r\n"

	tokens := func(name, contentType, response string) feature {
		return feature{
			name:        name,
			headers:     bearer,
			upload:      benchenv.ChatRequest(kib),
			response:    response,
			contentType: contentType,
			route:       "auth_required: true, rate_limit: {" + quota + ", cost: 1000, cost_from: llm_tokens}",
			wantCost:    456,
		}
	}
	middleware := func(name string, size int) feature {
		mac := hmac.New(sha256.New, []byte(webhookSecret))
		mac.Write([]byte(text(size)))
		return feature{
			name:           name,
			headers:        fmt.Sprintf("X-Hub-Signature-256: sha256=%x\r\n", mac.Sum(nil)),
			upload:         text(size),
			route:          "middleware: [github], middleware_settings: {github: {secret: " + webhookSecret + "}}",
			usesMiddleware: true,
		}
	}
	jsonField := func(name string, size int) feature {
		return feature{
			name:    name,
			headers: bearer, // only a route with authentication reads large bodies
			upload:  benchenv.ChatRequest(size),
			route: `auth_required: true, require: {json: {model: "large-*"}}, ` +
				`rate_limit: {key_by: "json:model", rps: 100000}`,
		}
	}

	features := []feature{
		{name: "GET, everything on", headers: bearer, everythingOn: true, usesRedis: true, countsInstructions: true},
		tokens("tokens, one completion", "", benchenv.ChatCompletion),
		tokens("tokens, 500 events", eventStream, chatEvents(500)),
		middleware("middleware, 1 KiB", kib),
		middleware("middleware, 256 KiB", 256*kib),
		{
			name:     "API key",
			headers:  "X-API-Key: " + apiKey + "\r\n",
			route:    "auth_required: true",
			sections: fmt.Sprintf(`api_keys: [{name: ann, hash: "sha256:%x"}]`, sha256.Sum256([]byte(apiKey))),
		},
		jsonField("JSON field, 2 KiB", 2*kib),
		jsonField("JSON field, 256 KiB", 256*kib),
		{
			name:      "history",
			headers:   bearer,
			route:     "auth_required: true, rate_limit: {" + quota + ", history_days: 400}",
			usesRedis: true,
			wantCost:  1,
		},
	}
	for i := range features {
		features[i].nginxOnlyForwards = true
	}
	return slices.DeleteFunc(features, func(f feature) bool { return f.usesMiddleware && e.customBinary == "" })
}

// text returns a body of exactly size bytes.
func text(size int) string { return string(benchenv.SampleJSON(size)[:size]) }

// manyHeaders returns request headers that mean nothing to a proxy. Their names are in lower case, as a load balancer
// passes them on from HTTP/2.
func manyHeaders(count int) string {
	var headers strings.Builder
	for i := range count {
		fmt.Fprintf(&headers, "x-client-header-%d: a value of a usual length\r\n", i)
	}
	return headers.String()
}

// chatEvents returns the streamed response of a language model, with 120 bytes per event. It reports 456 tokens.
func chatEvents(count int) string {
	const (
		start = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk",`
		word  = start + `"choices":[{"index":0,"delta":{"content":" a single word"}}]}` + "\n\n"
		usage = start + `"choices":[],"usage":{"prompt_tokens":56,"completion_tokens":400,"total_tokens":456}}` + "\n\n"
	)
	return strings.Repeat(word, count) + usage + "data: [DONE]\n\n"
}
