package header

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
)

// Fields iterates over the fields of a request header without parsing its cookies. The cookies come last, as one field.
// A name and its value are only valid until the next iteration.
func Fields(h *fasthttp.RequestHeader) iter.Seq2[[]byte, []byte] {
	// Keep this function small enough to be inlined, so that loops over it allocate nothing.
	return func(yield func(name, value []byte) bool) { eachField(h, yield) }
}

// eachField implements [Fields]. If h has cookies, it iterates over a copy, so that fasthttp does not parse them in h.
func eachField(h *fasthttp.RequestHeader, yield func(name, value []byte) bool) {
	fields := h
	hasCookies := len(Values(h, "Cookie")) > 0
	if hasCookies {
		scratch := fasthttp.AcquireRequest()
		defer ReleaseRequest(scratch)
		h.CopyTo(&scratch.Header)

		// fasthttp's All parses the Cookie field, so empty that field in the copy. Deleting it is not an option,
		// because fasthttp's Del changes the order of the other fields.
		scratch.Header.DisableSpecialHeader()
		scratch.Header.Set(fasthttp.HeaderCookie, "")
		scratch.Header.EnableSpecialHeader()
		fields = &scratch.Header
	}

	for name, value := range fields.All() {
		if string(name) != fasthttp.HeaderCookie && !yield(name, value) {
			return
		}
	}

	if hasCookies {
		yield(cookieName, Cookies(h))
	}
}

var cookieName = []byte(fasthttp.HeaderCookie) //nolint:gochecknoglobals // a constant

// Cookies returns all cookies of a request as one line, as the client has written them. The caller must not change it.
func Cookies(h *fasthttp.RequestHeader) []byte {
	lines := Values(h, "Cookie")
	if len(lines) == 1 {
		return lines[0]
	}
	return bytes.Join(lines, []byte("; "))
}

// Add adds a field to a request header. Unlike fasthttp's Add, it stores a Cookie field as it is, without parsing it.
// It must not be used after [Fields] was called for h.
func Add(h *fasthttp.RequestHeader, name, value []byte) {
	if Same(name, fasthttp.HeaderCookie) {
		h.DisableSpecialHeader()
		defer h.EnableSpecialHeader()
	}
	h.AddBytesKV(name, value)
}

// Copy is like [Import] for a header whose names are canonical, as they are in a request that was read. It does not
// normalize them again.
func Copy(to, from *fasthttp.RequestHeader, skip func(name []byte, class Class) bool) {
	wasDisabled := to.DisableNormalizing()
	Import(to, from, skip)
	if !wasDisabled {
		to.EnableNormalizing()
	}
}

// Import adds the fields of one request header to another, in their order, and makes their names canonical. It omits
// framing fields, fields with an invalid name, and fields for which skip returns true.
func Import(to, from *fasthttp.RequestHeader, skip func(name []byte, class Class) bool) {
	for name, value := range Fields(from) {
		class := ClassOf(name)
		if !class.Has(Framing) && httptoken.IsValid(name) && !skip(name, class) {
			Add(to, name, value)
		}
	}
}

// Delete calls match for every field. If match returns true for a field, Delete removes all fields with that name.
func Delete(h *fasthttp.RequestHeader, match func(name, value []byte, class Class) bool) {
	var names []string
	for name, value := range Fields(h) {
		if match(name, value, ClassOf(name)) {
			names = append(names, string(name))
		}
	}
	Del(h, names...)
}

// Del removes all fields with these names.
//
// fasthttp's Del moves the last field into the gap, but the order of fields with the same name is significant (RFC 9110
// section 5.3). So Del takes out all repeated fields first, and afterwards adds them again in their order.
func Del(h *fasthttp.RequestHeader, names ...string) {
	if len(names) == 0 {
		return
	}

	type field struct{ name, value string }
	var repeated []field
	for name, value := range Fields(h) {
		if len(h.PeekAll(string(name))) > 1 && !ClassOf(name).Has(HopByHop|Framing) {
			repeated = append(repeated, field{name: string(name), value: string(value)})
		}
	}

	for _, f := range repeated {
		h.Del(f.name)
	}
	for _, name := range names {
		h.Del(name)
	}

	for _, f := range repeated {
		isDeleted := slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, f.name) })
		if !isDeleted {
			Add(h, []byte(f.name), []byte(f.value))
		}
	}
}

// AppendConnectionOptions appends the names in a Connection header that the receiver must remove (RFC 9110 section
// 7.6.1). It omits framing headers and names that are never forwarded anyway.
func AppendConnectionOptions(names []string, connection []byte) []string {
	for option := range bytes.SplitSeq(connection, []byte(",")) {
		option = bytes.TrimSpace(option)
		if len(option) > 0 && !Same(option, "close") && !ClassOf(option).Has(HopByHop|Framing) {
			names = append(names, string(option))
		}
	}
	return names
}

// CookieValue returns the value in a pair such as ` a="b"`, and whether the pair has this name. Names are
// case-sensitive (RFC 6265bis section 5.4).
func CookieValue(pair []byte, name string) (value []byte, ok bool) {
	key, value, _ := bytes.Cut(pair, []byte("="))
	if string(bytes.TrimSpace(key)) != name {
		return nil, false
	}
	return bytes.Trim(bytes.TrimSpace(value), `"`), true
}

// WithoutCookie returns a Cookie header value without the cookies that have the given name.
func WithoutCookie(line []byte, name string) []byte {
	var kept [][]byte
	for pair := range bytes.SplitSeq(line, []byte(";")) {
		if _, ok := CookieValue(pair, name); !ok {
			kept = append(kept, pair)
		}
	}
	return bytes.TrimSpace(bytes.Join(kept, []byte(";")))
}

// HidesCookie reports whether a pair such as `a=b, session=c` has a cookie with this name for servers that also split
// at commas and spaces, as Python's http.cookies does.
func HidesCookie(pair []byte, name string) bool {
	rest := bytes.TrimSpace(pair)
	for {
		separator := bytes.IndexAny(rest, ", \t")
		if separator < 0 {
			return false
		}
		rest = rest[separator+1:]

		afterName, hasName := bytes.CutPrefix(rest, []byte(name))
		if hasName && bytes.HasPrefix(bytes.TrimLeft(afterName, " \t"), []byte("=")) {
			return true
		}
	}
}

// AdminCookie is the name of the admin port's session cookie. Browsers send it to every port of the same host.
const AdminCookie = "gateway_admin"

// DeleteCookies removes the cookies from a request for whose pair, such as ` a=b`, shouldDelete returns true.
func DeleteCookies(h *fasthttp.RequestHeader, shouldDelete func(pair []byte) bool) {
	pairs := bytes.Split(Cookies(h), []byte(";"))
	kept := slices.DeleteFunc(pairs, shouldDelete)
	if len(kept) == len(pairs) {
		return
	}

	others := bytes.TrimSpace(bytes.Join(kept, []byte(";")))
	Del(h, fasthttp.HeaderCookie)
	if len(others) > 0 {
		Add(h, []byte(fasthttp.HeaderCookie), others)
	}
}

// CopyTrailers adds the trailer fields of one response to another one.
func CopyTrailers(from, to *fasthttp.ResponseHeader) {
	for _, key := range from.PeekTrailerKeys() {
		if to.AddTrailerBytes(key) != nil {
			continue // not allowed as a trailer
		}
		for _, value := range from.PeekAll(string(key)) {
			to.AddBytesKV(key, value)
		}
	}
}

// FirstCookie returns the value of the first cookie with a name, and how many cookies have that name.
func FirstCookie(h *fasthttp.RequestHeader, name string) (first []byte, count int) {
	for pair := range bytes.SplitSeq(Cookies(h), []byte(";")) {
		if value, ok := CookieValue(pair, name); ok {
			count++
			if count == 1 {
				first = value
			}
		}
	}
	return first, count
}

// IsEncoded reports whether the request has a Content-Encoding other than identity, or several.
func IsEncoded(h *fasthttp.RequestHeader) bool {
	lines := h.PeekAll(fasthttp.HeaderContentEncoding)
	if len(lines) != 1 {
		return len(lines) > 1
	}
	return len(lines[0]) > 0 && !bytes.EqualFold(lines[0], []byte("identity"))
}
