package routes

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// CORS implements the CORS protocol of the Fetch standard. Without allowed origins it does nothing, and the CORS
// headers of the upstream reach the client. The origin "null", which every sandboxed frame has, is never allowed.
type CORS struct {
	origins     []string
	anyOrigin   bool
	credentials bool
	methods     string
	headers     string
	expose      string
	maxAge      string
}

// NewCORS compiles a cors section.
func NewCORS(c config.CORS) *CORS {
	return &CORS{
		origins:     c.AllowOrigins,
		anyOrigin:   slices.Contains(c.AllowOrigins, "*"),
		credentials: c.AllowCredentials,
		methods:     strings.Join(c.AllowMethods, ", "),
		headers:     strings.Join(c.AllowHeaders, ", "),
		expose:      strings.Join(c.ExposeHeaders, ", "),
		maxAge:      strconv.Itoa(c.MaxAgeS),
	}
}

// IsEnabled reports whether the gateway handles CORS instead of the upstream.
func (c *CORS) IsEnabled() bool { return len(c.origins) > 0 }

// Apply sets the CORS headers of a response. The upstream's CORS headers must have been removed before, see
// [IsCORSHeader]. origin is the request's Origin header, or "".
func (c *CORS) Apply(origin string, h *fasthttp.ResponseHeader, preflight bool) {
	if !c.IsEnabled() {
		return
	}

	if preflight {
		h.Add("Vary", "Origin, Access-Control-Request-Method, Access-Control-Request-Headers")
	} else if !c.anyOrigin {
		h.Add("Vary", "Origin")
	}

	matches := func(allowed string) bool { return matchOrigin(allowed, origin) }
	if !c.anyOrigin && !slices.ContainsFunc(c.origins, matches) {
		return
	}

	if c.anyOrigin {
		origin = "*"
	}
	h.Set("Access-Control-Allow-Origin", origin)
	if c.credentials {
		h.Set("Access-Control-Allow-Credentials", "true")
	}

	if preflight {
		h.Set("Access-Control-Allow-Methods", c.methods)
		h.Set("Access-Control-Allow-Headers", c.headers)
		h.Set("Access-Control-Max-Age", c.maxAge)
		return
	}
	if c.expose != "" {
		h.Set("Access-Control-Expose-Headers", c.expose)
	}
}

// matchOrigin compares an origin with an allowed one, in which * stands for one or more labels of the host. For
// example, https://*.example.com matches https://app.eu.example.com.
func matchOrigin(allowed, origin string) bool {
	scheme, domain, hasWildcard := strings.Cut(allowed, "*")
	if !hasWildcard {
		return origin == allowed
	}

	host, hasScheme := strings.CutPrefix(origin, scheme)
	labels, hasDomain := strings.CutSuffix(host, domain)
	areValidLabels := labels != "" && strings.Trim(labels, "abcdefghijklmnopqrstuvwxyz0123456789-_.") == ""
	return hasScheme && hasDomain && areValidLabels
}

// IsCORSHeader reports whether a response header belongs to CORS.
func IsCORSHeader(name []byte) bool {
	suffix, ok := bytes.CutPrefix(name, []byte("Access-Control-"))
	if !ok {
		return false
	}

	switch string(suffix) {
	case "Allow-Origin", "Allow-Credentials", "Allow-Methods", "Allow-Headers",
		"Expose-Headers", "Max-Age", "Allow-Private-Network":
		return true
	}
	return false
}
