// Package rewrite changes headers and paths on their way through the proxy: the header rules of a route, strip_prefix,
// and the hop-by-hop headers, redirects and cookies of responses. It works on headers and strings, and knows no
// connections.
package rewrite

import (
	"bytes"
	"cmp"
	"strings"
	"unicode"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/header"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// StripPrefix removes whole segments from the beginning of a path, if it has them.
func StripPrefix(path, prefix string) string {
	if rest, ok := cutBase(path, prefix); ok {
		return cmp.Or(rest, "/")
	}
	return path
}

// cutBase removes the beginning of a path. It removes whole segments only: /api does not match /apix.
func cutBase(path, base string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(path, strings.TrimSuffix(base, "/"))
	return rest, ok && (rest == "" || rest[0] == '/')
}

// IsBelow reports whether a path is base, or begins with all its segments.
func IsBelow(path, base string) bool {
	_, ok := cutBase(path, base)
	return ok
}

// CleanResponse removes hop-by-hop headers (RFC 9110 section 7.6.1) and invalid HTTP: names that are not tokens, and
// control characters in the reason phrase. It returns whether a header can contain the address of the upstream.
func CleanResponse(r *fasthttp.Response) (hasAddress bool) {
	h := &r.Header
	if bytes.ContainsFunc(h.StatusMessage(), unicode.IsControl) {
		h.SetStatusMessage(nil)
	}
	var stack [16]string
	names := stack[:0]
	var invalid []string
	for key, value := range h.All() {
		if !httptoken.IsValid(key) {
			invalid = append(invalid, string(key))
		} else if string(key) == fasthttp.HeaderConnection {
			names = header.AppendConnectionOptions(append(names, fasthttp.HeaderConnection), value)
		} else if header.ClassOf(key).Has(header.HopByHop) {
			names = append(names, string(key))
		}
		hasAddress = hasAddress || namesAddress(key)
	}
	for _, name := range names {
		h.Del(name)
	}
	for _, name := range invalid {
		h.DisableNormalizing() // otherwise fasthttp does not find it
		h.Del(name)
		h.EnableNormalizing()
	}
	h.ResetConnectionClose()
	h.SetProtocol([]byte("HTTP/1.1"))
	return hasAddress
}
