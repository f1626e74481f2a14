package middleware

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// writeHeader fills h with the request header that the middleware sees. It has the client's credentials and the URL
// that the client used. The forwarding headers, the request ID and the identity headers have the gateway's values, and
// not the ones that the client has sent.
func (req *Request) writeHeader(h *fasthttp.RequestHeader) {
	h.SetMethod(req.Method)
	h.SetRequestURI(req.Path + req.Query)
	h.SetProtocolBytes(req.HTTP.Request.Header.Protocol())
	h.SetHost(req.Client.Authority())

	// Copy the client's fields, except for the ones that the gateway sets below.
	header.Copy(h, &req.HTTP.Request.Header, func(name []byte, class header.Class) (skip bool) {
		return class.Has(header.Forwarding) ||
			header.Same(name, "X-Request-Id") ||
			header.IsOneOf(name, req.IdentityHeaders)
	})
	parseAllCookies(h)

	req.Client.Set(h)
	h.Set("X-Request-Id", req.ID)
	for field := range req.Principal.Headers() {
		h.Set(field.Name, field.Value)
	}
}

// parseAllCookies adds the cookies that fasthttp's parser drops, such as ones with a JSON value. Otherwise, a
// middleware could neither see nor delete them.
func parseAllCookies(h *fasthttp.RequestHeader) {
	cookies := bytes.Clone(header.Cookies(h))

	for pair := range bytes.SplitSeq(cookies, []byte(";")) {
		name, value, _ := bytes.Cut(pair, []byte("="))
		name = bytes.TrimSpace(name)
		if len(value) > 0 && h.CookieBytes(name) == nil {
			h.SetCookieBytesKV(name, value)
		}
	}
}

// cookiesToForward returns the Cookie header for the upstream. Unless a middleware has changed the cookies, that is the
// client's header, byte for byte. fasthttp would serialize the parsed cookies differently, for example without quotes.
func cookiesToForward(original, afterMiddleware *fasthttp.RequestHeader) []byte {
	sent := bytes.Clone(header.Cookies(original))
	current := header.Cookies(afterMiddleware)
	if len(sent) == 0 || bytes.Equal(sent, current) {
		return current
	}

	// The two can differ merely because fasthttp has parsed and serialized the cookies. To find out, do the same to the
	// client's cookies, and compare again.
	var parsed fasthttp.RequestHeader
	header.Add(&parsed, []byte(fasthttp.HeaderCookie), sent)
	parseAllCookies(&parsed)

	if bytes.Equal(header.Cookies(&parsed), current) {
		return sent
	}
	return current
}

// changedFields encodes the request headers that middleware has added, changed or removed, for use in the cache key.
// For example, "\nCookie\nX-Tenant=a" means that Cookie was removed, and that X-Tenant is now a.
//
// A changed header is listed with all its values, not only with the lines that differ. Otherwise, a client could add
// lines of its own so that its request gets another request's cache key, although the upstream receives different
// values; see TestCacheKeyHasChangesOfMiddleware.
func changedFields(original, afterMiddleware *fasthttp.RequestHeader) string {
	before := linesByName(original)
	after := linesByName(afterMiddleware)

	var changed []string
	for name, lines := range after {
		if !bytes.Equal(lines, before[name]) {
			changed = append(changed, string(lines))
		}
	}
	for name := range before {
		if after[name] == nil { // removed
			changed = append(changed, "\n"+name)
		}
	}

	slices.Sort(changed)
	return strings.Join(changed, "")
}

// linesByName returns the lines of a header, grouped by field name.
func linesByName(h *fasthttp.RequestHeader) map[string][]byte {
	// Header.All parses the cookies as a side effect, so they look the same whether or not a middleware has read one.
	// Call it on a copy, to leave h unchanged.
	var copied fasthttp.RequestHeader
	h.CopyTo(&copied)

	lines := map[string][]byte{}
	for name, value := range copied.All() {
		lines[string(name)] = fmt.Appendf(lines[string(name)], "\n%s=%s", name, value)
	}
	return lines
}

// field is a line of a header.
type field struct{ name, value string }

// middlewareHeaders returns the response headers that middleware has set, so that they can be added to the upstream's
// response or to an error response. Headers that describe the body or the message itself are left out.
func middlewareHeaders(h *fasthttp.ResponseHeader) []field {
	var kept []field
	for name, value := range h.All() {
		switch string(name) {
		case "Content-Type", "Content-Length", "Content-Encoding", "Transfer-Encoding", "Trailer",
			"Connection", "Date", "Server":
			continue
		}
		kept = append(kept, field{string(name), string(value)})
	}
	return kept
}

// setHeaders adds the middleware's headers to a response. They replace fields with the same name, except that Vary and
// Set-Cookie keep their existing values too.
func setHeaders(h *fasthttp.ResponseHeader, fields []field) {
	for _, f := range fields {
		if !isListHeader(f.name) {
			h.Del(f.name)
		}
	}

	for _, f := range fields {
		h.Add(f.name, f.value)
	}
}

// SetErrorHeaders adds the response headers that middleware has set to h, the header of an error response that the
// gateway has written.
//
// Caching headers, such as Cache-Control and Expires, are never added, because errors must not be cached. If the
// gateway has already set a header, its value wins, with three exceptions: Vary and Set-Cookie get the values of both,
// and the middleware's WWW-Authenticate replaces the gateway's.
func (call *Call) SetErrorHeaders(h *fasthttp.ResponseHeader) {
	isDropped := func(f field) bool {
		if header.ClassOf(f.name).Has(header.Freshness) {
			return true
		}
		if isListHeader(f.name) || f.name == "Www-Authenticate" {
			return false
		}
		isSetByGateway := len(h.Peek(f.name)) > 0
		return isSetByGateway
	}

	setHeaders(h, slices.DeleteFunc(call.headers, isDropped))
}

// isListHeader reports whether a response can carry values from both the upstream and middleware under this name.
func isListHeader(name string) bool { return name == "Vary" || name == "Set-Cookie" }
