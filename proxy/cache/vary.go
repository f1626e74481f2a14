package cache

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/valyala/fasthttp"
)

// maxVariants limits the responses to one URL that differ in the headers of Vary.
const maxVariants = 16

// find returns the newest stored response for a request, fresh or not, or nil. A page that can still be used is preferred to an error:
// one client may have caused that, and it often lacks the Vary of the page.
func (r *resource) find(req *requestInfo, h *fasthttp.RequestHeader) (found *entry) {
	if r == nil {
		return nil
	}
	var stack [256]byte
	var vary []string
	var variant []byte
	for _, e := range r.variants {
		if variant == nil || !slices.Equal(vary, e.vary) {
			vary, variant = e.vary, req.appendVariant(stack[:0], e.vary, h)
		}
		if string(variant) != e.variant || req.hasCredentials && !e.isShared {
			continue
		}
		if !isError(e.status) && (found == nil || e.outranks(found, time.Now())) {
			return e
		}
		found = cmp.Or(found, e)
	}
	return found
}

// variant returns the stored response with this [entry.variant], or nil.
func (r *resource) variant(key string) *entry {
	if r == nil {
		return nil
	}
	for _, e := range r.variants {
		if e.variant == key {
			return e
		}
	}
	return nil
}

// limitVariants removes the responses that were used least until the others fit, but never the new one. If a client has caused several and
// a quarter of the others, its own go first, however often it uses them.
func (r *resource) limitVariants(maxBytes int) {
	for len(r.variants) > maxVariants || len(r.variants) > 1 && r.size() > maxBytes {
		candidates := r.variants[1:]
		if own := ofLargestClient(candidates); len(own) > 1 && 4*len(own) >= len(candidates) {
			candidates = own
		}
		least := candidates[0]
		for _, e := range candidates {
			if e.uses.Load() <= least.uses.Load() {
				least = e // of equal ones, the oldest
			}
		}
		r.variants = slices.DeleteFunc(r.variants, func(e *entry) bool { return e == least })
	}
}

// ofLargestClient returns the entries of the client that has caused most of them.
func ofLargestClient(entries []*entry) (most []*entry) {
	byClient := map[netip.Addr][]*entry{}
	for _, e := range entries {
		if byClient[e.client] = append(byClient[e.client], e); len(byClient[e.client]) > len(most) {
			most = byClient[e.client]
		}
	}
	return most
}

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

// isAmbiguous reports whether the upstream may have read another value of a listed header than the one that selects the variant. The gateway
// replaces some headers, such as the ID of the request. What is part of the URL or of the identity does not count.
func (f *fetch) isAmbiguous(names []string) bool {
	for _, name := range names {
		if len(f.selecting.PeekAll(name)) > 1 {
			return true // see joinLines
		}
		if value := f.upstream.Header.Peek(name); len(value) == 0 || bytes.Equal(value, f.selecting.Peek(name)) {
			continue
		}
		if name = strings.ToLower(name); !isInURL(name) && !strings.Contains("\n"+strings.ToLower(f.request.identity), "\n"+name+": ") {
			return true
		}
	}
	return false
}

// appendVariant appends the route and the named headers, in a form that is equal for requests that select the same variant.
func (r *requestInfo) appendVariant(b []byte, names []string, h *fasthttp.RequestHeader) []byte {
	b = append(append(b, r.route...), '\n')
	for _, name := range names {
		b = append(append(b, name...), ':')
		if name == fasthttp.HeaderAcceptEncoding {
			b = appendEncodings(b, h)
		} else {
			b = appendValues(b, name, h)
		}
		b = r.appendIdentity(append(b, '\n'), name)
	}
	return b
}

// appendIdentity appends the part of [Request.Identity] that a name in Vary selects. A credential selects all of it: an upstream that lists
// Authorization means "for this user", and does not know that the gateway has found the user in X-API-Key. See TestCacheVariesByUser.
func (r *requestInfo) appendIdentity(b []byte, name string) []byte {
	var stack [64]byte
	if r.identity == "" || isCredential(appendLower(stack[:0], []byte(name))) {
		return append(b, r.identity...)
	}
	for line := range strings.Lines(r.identity) {
		if header, _, _ := strings.Cut(line, ": "); strings.EqualFold(header, name) {
			b = append(b, line...)
		}
	}
	return b
}

// spaces are those of HTTP. TrimSpace also removes those of Unicode, so a value that the upstream does not know would select the variant of a
// known one.
const spaces = " \t"

// appendValues ignores spaces around commas, and how many lines the header has.
func appendValues(b []byte, name string, h *fasthttp.RequestHeader) []byte {
	begin := len(b)
	for _, line := range h.PeekAll(name) {
		for value := range bytes.SplitSeq(line, []byte(",")) {
			b = append(append(b, ','), bytes.Trim(value, spaces)...)
		}
	}
	if name == fasthttp.HeaderAcceptLanguage {
		canonicalizeLanguages(b[begin:]) // once, see BenchmarkLongAcceptLanguage
	}
	return b
}

// joinLines turns each repeated header of from into one line of to. Both select the same variant, but many upstreams read only the first or
// the last line. It skips the headers of proxies, which select by their lines, and cookies, which have another separator. Iterating changes
// the cookies of from.
func joinLines(from, to *fasthttp.RequestHeader) {
	seen := make(map[string]int, from.Len())
	for name := range from.All() {
		if seen[string(name)]++; seen[string(name)] == 2 && !isForwarded(appendLower(nil, name)) {
			joined := bytes.Join(from.PeekAll(string(name)), []byte(", ")) // Del changes the order of the lines in to
			to.DelBytes(name)
			to.SetBytesKV(name, joined)
		}
	}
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
		for value := range strings.SplitSeq(string(appendLower(nil, line)), ",") {
			encoding, weight, _ := strings.Cut(value, ";")
			if isZeroWeight(weight) {
				encoding = value // not omitted, because many upstreams ignore the weight, and send what the client does not want
			}
			accepted = append(accepted, strings.Trim(encoding, spaces))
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
	weight, ok := strings.CutPrefix(strings.Trim(parameter, spaces), "q=")
	return ok && strings.Trim(weight, "0.") == ""
}
