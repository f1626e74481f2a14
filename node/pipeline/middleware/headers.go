package middleware

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// writeHeader writes the request header as the middleware sees it: with the credentials and the public URL, and with
// what the gateway knows about the client instead of what the client claims.
func (req *Request) writeHeader(h *fasthttp.RequestHeader) {
	h.SetMethod(req.Method)
	h.SetRequestURI(req.Path + req.Query)
	h.SetProtocolBytes(req.HTTP.Request.Header.Protocol())
	h.SetHost(req.Client.Authority())
	header.Copy(h, &req.HTTP.Request.Header, func(name []byte, class header.Class) bool {
		return class.Has(header.Forwarding) || header.Same(name, "X-Request-Id") || header.IsOneOf(name, req.IdentityHeaders)
	})
	parseAllCookies(h)
	req.Client.Set(h)
	h.Set("X-Request-Id", req.ID)
	for _, field := range req.Principal.Headers {
		h.Set(field.Name, field.Value)
	}
}

// parseAllCookies adds the cookies that fasthttp's parser drops, such as JSON. Otherwise, a middleware could neither
// see nor delete them.
func parseAllCookies(h *fasthttp.RequestHeader) {
	for pair := range bytes.SplitSeq(bytes.Clone(header.Cookies(h)), []byte(";")) {
		name, value, _ := bytes.Cut(pair, []byte("="))
		if name = bytes.TrimSpace(name); len(value) > 0 && h.CookieBytes(name) == nil {
			h.SetCookieBytesKV(name, value)
		}
	}
}

// cookiesToForward returns the cookies as the client has sent them, unless a middleware has changed them. fasthttp
// would write them differently, for example without quotes.
func cookiesToForward(original, afterMiddleware *fasthttp.RequestHeader) []byte {
	sent := bytes.Clone(header.Cookies(original))
	now := header.Cookies(afterMiddleware)
	if len(sent) == 0 || bytes.Equal(sent, now) {
		return now
	}
	var parsed fasthttp.RequestHeader
	header.Add(&parsed, []byte(fasthttp.HeaderCookie), sent)
	parseAllCookies(&parsed)
	if bytes.Equal(header.Cookies(&parsed), now) {
		return sent
	}
	return now
}

// changedFields returns the request headers that were added, changed or removed, each with all its values. Comparing
// single lines would let a client pass off one of its own as the change of a middleware, see
// TestCacheKeyHasChangesOfMiddleware.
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
		if after[name] == nil {
			changed = append(changed, "\n"+name)
		}
	}
	slices.Sort(changed)
	return strings.Join(changed, "")
}

// linesByName parses the cookies of a copy, so that they compare equal whether or not a middleware has read one.
func linesByName(h *fasthttp.RequestHeader) map[string][]byte {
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

// keptHeaders returns the headers that middleware has set. They are also in errors, and in the response of the
// upstream. Headers that describe the body are left out.
func keptHeaders(h *fasthttp.ResponseHeader) []field {
	var kept []field
	for name, value := range h.All() {
		switch string(name) {
		case "Content-Type", "Content-Length", "Content-Encoding", "Transfer-Encoding", "Trailer", "Connection", "Date", "Server":
		default:
			kept = append(kept, field{string(name), string(value)})
		}
	}
	return kept
}

// setHeaders adds the headers of middleware to a response. They replace the upstream's.
func setHeaders(h *fasthttp.ResponseHeader, own []field) {
	for _, f := range own {
		if !isListHeader(f.name) {
			h.Del(f.name)
		}
	}
	for _, f := range own {
		h.Add(f.name, f.value)
	}
}

// SetErrorHeaders adds the headers of middleware to an error. They do not replace headers of the gateway such as
// Cache-Control.
func (call *Call) SetErrorHeaders(h *fasthttp.ResponseHeader) {
	setHeaders(h, slices.DeleteFunc(call.headers, func(own field) bool {
		canReplace := isListHeader(own.name) || own.name == "Www-Authenticate"
		return header.ClassOf(own.name).Has(header.Freshness) || (!canReplace && len(h.Peek(own.name)) > 0)
	}))
}

// isListHeader reports whether a response can have values of the upstream and of middleware.
func isListHeader(name string) bool { return name == "Vary" || name == "Set-Cookie" }
