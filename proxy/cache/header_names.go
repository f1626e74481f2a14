package cache

import (
	"bytes"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// headerNames is what the names of the request headers tell about a request. All headers count, because a client could hide a cookie behind an empty
// one.
type headerNames struct {
	hasCredentials bool
	// mustBypass means that the upstream may see another request than the cache, see isDeceptive. Otherwise, an attacker could replace the stored
	// response to another one.
	mustBypass bool
	// These are the headers of a trusted proxy, which can change links and redirects in the response. A POST must remove a page also if it comes
	// through another proxy, so only those that name the URL are part of it.
	ofURL, ofVariant []byte
}

// maxHeaderLines is the limit of Apache. Requests with more lines are forwarded, because the cache copies and compares them several times.
const maxHeaderLines = 100

func readHeaderNames(r *Request) (names headerNames) {
	h := &r.HTTP.Header
	if len(h.PeekAll(fasthttp.HeaderCookie)) > 0 {
		// Iterating changes the cookies, and omits those that fasthttp cannot parse, such as JSON.
		names.hasCredentials = true
		copied := fasthttp.AcquireRequest()
		defer fasthttp.ReleaseRequest(copied)
		h.CopyTo(&copied.Header)
		h = &copied.Header
	}
	var stack [64]byte
	lines := 0
	for name, value := range h.All() {
		name = appendLower(stack[:0], name)
		names.hasCredentials = names.hasCredentials || isCredential(name)
		lines++
		names.mustBypass = names.mustBypass || lines > maxHeaderLines || isDeceptive(name, value)
		switch {
		case !r.IsProxied, !isForwarded(name):
		case isInURL(string(name)):
			names.ofURL = appendLine(names.ofURL, name, value)
		default:
			names.ofVariant = appendLine(names.ofVariant, name, value)
		}
	}
	return names
}

func appendLine(b, name, value []byte) []byte {
	return append(append(append(append(b, '\n'), name...), '='), value...)
}

func appendLower(b, text []byte) []byte {
	for _, c := range text {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		b = append(b, c)
	}
	return b
}

// isCredential recognizes names such as Authorization, X-API-Key, Private-Token, X-Remote-User and Ssl-Client-Subject-Dn. Those with Sec- are of
// browsers, which send Sec-Fetch-User with each click on a link.
func isCredential(name []byte) bool {
	if bytes.HasPrefix(name, []byte("sec-")) {
		return false
	}
	for _, part := range []string{"cookie", "auth", "token", "key", "session", "jwt", "cert", "-user", "user-id", "secret", "passw", "signature", "ssl-client"} {
		if bytes.Contains(name, []byte(part)) {
			return true
		}
	}
	return false
}

// isDeceptive recognizes headers with which a client can get a response that does not belong to the URL and to the other headers.
func isDeceptive(name, value []byte) bool {
	switch string(name) {
	case "x-http-method-override", "x-http-method", "x-method-override", "x-original-url", "x-rewrite-url", "x-host", "x-original-host",
		"x-url-scheme", "front-end-https":
		return true // some frameworks respond as if the request had another method, path, host or scheme
	case "connection":
		return removesHeaders(value)
	}
	return httptoken.MayBeAlias(name)
}

// removesHeaders reports whether a Connection header lists others, which the upstream does not get then.
func removesHeaders(connection []byte) bool {
	for option := range bytes.SplitSeq(connection, []byte(",")) {
		switch strings.ToLower(string(bytes.TrimSpace(option))) {
		case "", "close", "keep-alive", "upgrade", "http2-settings", "te":
		default:
			return true
		}
	}
	return false
}

func isForwarded(name []byte) bool {
	switch string(name) {
	case "x-forwarded-for":
		return false // it only describes the client
	case "x-script-name", "script-name", "path-info":
		return true
	}
	return bytes.HasPrefix(name, []byte("x-forwarded-"))
}

// isInURL reports whether a header is part of the URL that the upstream sees.
func isInURL(name string) bool {
	switch name {
	case "host", "x-forwarded-host", "x-forwarded-proto", "x-forwarded-port", "x-forwarded-prefix":
		return true
	}
	return false
}
