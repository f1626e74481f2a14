// Package rewrite changes headers and paths on their way through the proxy: the header rules of a route, strip_prefix,
// and the hop-by-hop headers, redirects and cookies of responses. It works only on headers and strings, and does no
// I/O.
//
// Its tests are in package proxy and in tests/node/routing.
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

// StripPrefix removes prefix from the beginning of a path, if it matches whole segments there. The result is at least
// "/". Other paths are returned unchanged.
func StripPrefix(path, prefix string) string {
	if rest, ok := cutBase(path, prefix); ok {
		return cmp.Or(rest, "/")
	}
	return path
}

// cutBase removes base from the beginning of a path, and reports whether it was there. It matches whole segments only,
// so /api does not match /apix.
func cutBase(path, base string) (rest string, ok bool) {
	rest, ok = strings.CutPrefix(path, strings.TrimSuffix(base, "/"))
	return rest, ok && (rest == "" || rest[0] == '/')
}

// IsBelow reports whether a path is base or lies below it. It compares whole segments, so /api/x is below /api, but
// /apix is not.
func IsBelow(path, base string) bool {
	_, ok := cutBase(path, base)
	return ok
}

// CleanResponse removes hop-by-hop headers (RFC 9110 section 7.6.1). It also removes invalid HTTP: headers whose names
// are not tokens, and a reason phrase with control characters. It reports whether the response has a header that can
// contain the upstream's address, see [Redirects].
func CleanResponse(r *fasthttp.Response) (hasAddress bool) {
	h := &r.Header
	if bytes.ContainsFunc(h.StatusMessage(), unicode.IsControl) {
		h.SetStatusMessage(nil)
	}

	// Collect the names first, and delete the headers after the iteration.
	var stack [16]string
	hopByHop := stack[:0]
	var invalid []string
	for key, value := range h.All() {
		switch {
		case !httptoken.IsValid(key):
			invalid = append(invalid, string(key))
		case string(key) == fasthttp.HeaderConnection:
			hopByHop = append(hopByHop, fasthttp.HeaderConnection)
			hopByHop = header.AppendConnectionOptions(hopByHop, value)
		case header.ClassOf(key).Has(header.HopByHop):
			hopByHop = append(hopByHop, string(key))
		}
		hasAddress = hasAddress || canHoldAddress(key)
	}

	for _, name := range hopByHop {
		h.Del(name)
	}
	for _, name := range invalid {
		// fasthttp stores an invalid name as it was received. Del would normalize the name's case, and then not find
		// it.
		h.DisableNormalizing()
		h.Del(name)
		h.EnableNormalizing()
	}

	h.ResetConnectionClose()
	h.SetProtocol([]byte("HTTP/1.1"))
	return hasAddress
}
