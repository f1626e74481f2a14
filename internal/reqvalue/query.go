package reqvalue

import (
	"iter"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/header"
)

// In this file, a query is empty or begins with "?". Parameters that stay keep their order and their spelling.

// Parameter returns the decoded value of the first parameter with this name.
func Parameter(query, name string) string {
	for pair := range strings.SplitSeq(strings.TrimPrefix(query, "?"), "&") {
		if key, value, _ := strings.Cut(pair, "="); unescape(key) == name {
			return unescape(value)
		}
	}
	return ""
}

// Readings returns each value that some server can read for a parameter, and whether it is an ordinary pair with
// exactly this name. Other pairs have an alias of the name, or follow a semicolon, at which older libraries also split.
func Readings(query, name string) iter.Seq2[string, bool] {
	return func(yield func(value string, isOrdinary bool) bool) {
		read := func(pair string, isWhole bool) (goesOn bool) {
			key, value, _ := strings.Cut(pair, "=")
			key = unescape(key)
			return !canReadAs(key, name) || yield(unescape(value), isWhole && key == name)
		}
		for pair := range strings.SplitSeq(strings.TrimPrefix(query, "?"), "&") {
			if !read(pair, true) {
				return
			}
			for piece := range strings.SplitSeq(pair, ";") {
				if piece != pair && !read(piece, false) {
					return
				}
			}
		}
	}
}

// canReadAs reports whether some server takes a decoded key for a name. ASP.NET ignores the case. PHP reads user.id as
// user_id and id[] as id, and stops at a NUL. Express reads [id] as id.
func canReadAs(key, name string) bool {
	if strings.EqualFold(key, name) {
		return true
	}
	key, _, _ = strings.Cut(strings.TrimLeft(key, " ["), "\x00")
	if len(key) > len(name) && (key[len(name)] == '[' || key[len(name)] == ']') {
		key = key[:len(name)]
	}
	return header.Same(key, name)
}

// WithoutParameter removes all pairs that have one of the [Readings] of a parameter, and counts them.
func WithoutParameter(query, name string) (rest string, removed int) {
	pairs := strings.Split(strings.TrimPrefix(query, "?"), "&")
	kept := slices.DeleteFunc(pairs, func(pair string) bool {
		for range Readings("?"+pair, name) {
			return true
		}
		return false
	})
	if len(kept) == len(pairs) {
		return query, 0
	}
	return WithPair("", strings.Join(kept, "&")), len(pairs) - len(kept)
}

// WithParameter appends a parameter, unless its value is missing.
func WithParameter(query, name, value string) string {
	if value == "" {
		return query
	}
	return WithPair(query, url.QueryEscape(name)+"="+url.QueryEscape(value))
}

// WithPair appends an encoded parameter such as "a=b".
func WithPair(query, pair string) string {
	switch {
	case pair == "":
		return query
	case len(query) <= len("?"):
		return "?" + pair
	}
	return query + "&" + pair
}

func unescape(text string) string { return DecodeEscapes(strings.ReplaceAll(text, "+", " ")) }

// DecodeEscapes decodes percent-encoding. It leaves invalid escapes as they are, as most servers do.
func DecodeEscapes(text string) string {
	if !strings.Contains(text, "%") {
		return text
	}
	decoded := []byte(text)
	n := 0
	for i := 0; i < len(text); i, n = i+1, n+1 {
		decoded[n] = text[i]
		if text[i] == '%' && i+2 < len(text) {
			if c, err := strconv.ParseUint(text[i+1:i+3], 16, 8); err == nil {
				decoded[n], i = byte(c), i+2
			}
		}
	}
	return string(decoded[:n])
}
