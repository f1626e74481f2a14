package cache

import (
	"bytes"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"
)

// parseVary returns the names of the request headers that select a variant, sorted and in fasthttp's spelling. isAny means that no other
// request gets the same response.
func parseVary(lines [][]byte) (names []string, isAny bool) {
	for _, line := range lines {
		for name := range strings.SplitSeq(string(line), ",") {
			name = strings.TrimSpace(name)
			if name == "*" {
				return nil, true
			}
			if name != "" {
				names = append(names, string(fasthttp.AppendNormalizedHeaderKey(nil, name)))
			}
		}
	}
	return names, false
}

// dependsOnGateway reports whether a listed header has another value for the upstream than the client has sent, such as the name of the user. Then
// the next request cannot be compared with this one. What is part of the URL does not count.
func dependsOnGateway(names []string, client, upstream *fasthttp.RequestHeader) bool {
	for _, name := range names {
		switch name {
		case "Host", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Forwarded-Port", "X-Forwarded-Prefix":
			continue
		}
		if value := upstream.Peek(name); len(value) > 0 && !bytes.Equal(value, client.Peek(name)) {
			return true
		}
	}
	return false
}

// varyIdentity stands for [Request.Identity] in a list of header names. It is the last one, because its value can have several lines.
const varyIdentity = ":identity"

// namesUser reports whether a response that varies by this header is meant for one user. Comparing the header is not enough: an upstream that
// lists Authorization does not know that the gateway has found the user in X-API-Key. See TestCacheVariesByUser.
func (p *Policy) namesUser(name string) bool {
	return isCredential(appendLower(nil, []byte(name))) || slices.Contains(p.IdentityHeaders, name)
}

// appendVariant appends the route and the values of the named headers, in a form that is equal for requests that select the same variant.
func (r *requestInfo) appendVariant(b []byte, names []string, h *fasthttp.RequestHeader) []byte {
	b = append(append(b, r.route...), '\n')
	for _, name := range names {
		switch name {
		case varyIdentity:
			b = append(b, r.identity...)
		case fasthttp.HeaderAcceptEncoding:
			b = appendEncodings(b, h)
		default:
			b = appendValues(b, name, h)
		}
		b = append(b, '\n')
	}
	return b
}

// appendValues ignores spaces around commas, and how many lines the header has.
func appendValues(b []byte, name string, h *fasthttp.RequestHeader) []byte {
	begin := len(b)
	for _, line := range h.PeekAll(name) {
		for value := range bytes.SplitSeq(line, []byte(",")) {
			b = append(append(b, ','), bytes.TrimSpace(value)...)
			if name == fasthttp.HeaderAcceptLanguage {
				canonicalizeLanguages(b[begin:])
			}
		}
	}
	return b
}

// canonicalizeLanguages writes languages as browsers do, such as de, de-DE and zh-Hans. The upstream gets them in this form too: many applications
// only know "de", so a client with "DE" could otherwise store the page in another language for everybody.
func canonicalizeLanguages(list []byte) {
	isFirst := true // part of a language
	for from := 0; from < len(list); {
		to := from
		for to < len(list) && (list[to]|0x20 >= 'a' && list[to]|0x20 <= 'z') {
			to++
		}
		for i := from; i < to; i++ {
			isUpper := !isFirst && (to-from == 2 || to-from == 4 && i == from)
			if list[i] |= 0x20; isUpper {
				list[i] &^= 0x20
			}
		}
		isFirst = to < len(list) && list[to] != '-'
		from = to + 1
	}
}

// appendEncodings appends a sorted list of the encodings that the client accepts. Browsers send the same ones in another order and with
// other weights, and each form would need a copy of its own.
func appendEncodings(b []byte, h *fasthttp.RequestHeader) []byte {
	var array [8]string
	accepted := array[:0]
	for _, line := range h.PeekAll(fasthttp.HeaderAcceptEncoding) {
		for value := range strings.SplitSeq(strings.ToLower(string(line)), ",") {
			encoding, weight, _ := strings.Cut(value, ";")
			if isZeroWeight(weight) {
				encoding = value // not omitted, because many upstreams ignore the weight, and send what the client does not want
			}
			accepted = append(accepted, strings.TrimSpace(encoding))
		}
	}
	slices.Sort(accepted)
	for _, encoding := range slices.Compact(accepted) {
		b = append(append(b, ','), encoding...)
	}
	return b
}

// isZeroWeight reports whether a parameter such as "q=0.0" forbids an encoding.
func isZeroWeight(parameter string) bool {
	weight, ok := strings.CutPrefix(strings.TrimSpace(parameter), "q=")
	return ok && strings.Trim(weight, "0.") == ""
}
