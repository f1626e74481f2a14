package routes

import (
	"cmp"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/reqvalue"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
)

// Response is the fixed response of a route: its compiled respond section.
type Response struct {
	status          int
	headers         rewrite.CompiledRules
	body            reqvalue.Template
	values          []reqvalue.Name // the request values in the headers and the body
	hasValuesInBody bool            // the body contains request values, so browsers must not guess its type
}

const plainText = "text/plain; charset=utf-8"

// newResponse compiles the respond section of a route.
func newResponse(c *config.Route) *Response {
	// The content type decides how request values are escaped in the body. Three settings can set it. The last one
	// wins, because they are applied to the response in this order.
	contentType := ""
	for _, headers := range []map[string]string{c.Respond.Headers, c.ResponseHeaders.Set, c.ResponseHeaders.Add} {
		for name, value := range headers {
			if strings.EqualFold(name, fasthttp.HeaderContentType) {
				contentType = value
			}
		}
	}

	r := &Response{
		status:  c.Respond.Status,
		headers: rewrite.Compile(rewrite.Rules[string]{Set: c.Respond.Headers}),
		body:    reqvalue.Compile(c.Respond.Body, reqvalue.InBody(cmp.Or(contentType, plainText))),
	}
	r.values = append(r.headers.Values(), r.body.Names()...)
	r.hasValuesInBody = len(r.body.Names()) > 0
	return r
}

// Write fills in the response to a request.
func (r *Response) Write(resp *fasthttp.Response, values reqvalue.Source) {
	body, _ := r.body.Expand(values)
	resp.SetStatusCode(r.status)
	resp.SetBodyString(body)

	if r.hasValuesInBody {
		resp.Header.SetContentType(plainText)
		resp.Header.Set("X-Content-Type-Options", "nosniff")
	}
	KeepPrivate(&resp.Header, r.values)

	const isError = false
	r.headers.Response(&resp.Header, isError, values)
}

// KeepPrivate sets Cache-Control: no-store if a response contains request values that are not part of the URL, such as
// the user or a header. A cache in front of the gateway stores responses by URL, so it would serve one client's values
// to others.
func KeepPrivate(h *fasthttp.ResponseHeader, values []reqvalue.Name) {
	if slices.ContainsFunc(values, func(name reqvalue.Name) bool { return !name.IsInURL() }) {
		h.Set(fasthttp.HeaderCacheControl, "no-store")
	}
}
