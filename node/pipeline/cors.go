package pipeline

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/node/config"
)

// cors implements the CORS protocol of the Fetch standard. Without allowed origins it does nothing, and the CORS
// headers of the upstream reach the client. The origin "null", which every sandboxed frame has, is never allowed.
type cors struct {
	origins     []string
	anyOrigin   bool
	credentials bool
	methods     string
	headers     string
	expose      string
	maxAge      string
}

func newCORS(c config.CORS) *cors {
	return &cors{
		origins:     c.AllowOrigins,
		anyOrigin:   slices.Contains(c.AllowOrigins, "*"),
		credentials: c.AllowCredentials,
		methods:     strings.Join(c.AllowMethods, ", "),
		headers:     strings.Join(c.AllowHeaders, ", "),
		expose:      strings.Join(c.ExposeHeaders, ", "),
		maxAge:      strconv.Itoa(c.MaxAgeS),
	}
}

func (c *cors) enabled() bool { return len(c.origins) > 0 }

// isPreflight reports whether the request is a CORS preflight that the gateway answers.
func (req *request) isPreflight() bool {
	if req.Method != fasthttp.MethodOptions {
		return false
	}
	header := &req.ctx.Request.Header
	method := header.Peek("Access-Control-Request-Method")
	if len(method) == 0 || len(header.Peek("Origin")) == 0 {
		return false
	}
	if route, err := req.snapshot.match(string(method), req.Host, req.Path); err == nil && route.cors != nil {
		req.cors = route.cors
	}
	return req.cors.enabled()
}

func (req *request) respondToPreflight() error {
	req.label = labelPreflight
	req.ctx.Response.SetStatusCode(fasthttp.StatusNoContent)
	return nil
}

// apply sets the CORS headers of a response. Those of the upstream have been removed.
func (c *cors) apply(origin string, h *fasthttp.ResponseHeader, preflight bool) {
	if !c.enabled() {
		return
	}
	if preflight {
		h.Add("Vary", "Origin, Access-Control-Request-Method, Access-Control-Request-Headers")
	} else if !c.anyOrigin {
		h.Add("Vary", "Origin")
	}
	if !c.anyOrigin && (origin == "" || !slices.Contains(c.origins, origin)) {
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

// originOf returns the origin of a request, and "" if it has none or several.
func originOf(h *fasthttp.RequestHeader) string {
	origin, _ := onlyValue(h.PeekAll("Origin"))
	return string(origin)
}

func isCORSHeader(name []byte) bool {
	suffix, ok := bytes.CutPrefix(name, []byte("Access-Control-"))
	if !ok {
		return false
	}
	switch string(suffix) {
	case "Allow-Origin", "Allow-Credentials", "Allow-Methods", "Allow-Headers", "Expose-Headers", "Max-Age", "Allow-Private-Network":
		return true
	}
	return false
}
