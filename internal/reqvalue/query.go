package reqvalue

import (
	"encoding/hex"
	"iter"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// In this file, a query is empty or begins with "?". Parameters that stay keep their order and their spelling.

// Parameter returns the decoded value of the first parameter with this name.
func Parameter(query, name string) string {
	for pair := range strings.SplitSeq(strings.TrimPrefix(query, "?"), "&") {
		key, value, _ := strings.Cut(pair, "=")
		if unescape(key) == name {
			return unescape(value)
		}
	}
	return ""
}

// Readings returns every value that an upstream might read for a query parameter, since servers parse queries
// differently. That includes values under another spelling of the name (see [canReadAs]), and values after a semicolon,
// which older libraries treat like "&". For example, the readings of id in "?ID=1&a=2;id=3" are 1 and 3.
func Readings(query, name string) iter.Seq[string] {
	return func(yield func(value string) bool) {
		forEachReading(query, name, yield)
	}
}

// forEachReading implements [Readings]. As a function of its own, it allocates nothing.
func forEachReading(query, name string, yield func(value string) bool) {
	read := func(pair string) (more bool) {
		key, value, _ := strings.Cut(pair, "=")
		return !canReadAs(unescape(key), name) || yield(unescape(value))
	}

	for pair := range strings.SplitSeq(strings.TrimPrefix(query, "?"), "&") {
		if !read(pair) {
			return
		}
		for piece := range strings.SplitSeq(pair, ";") {
			if piece != pair && !read(piece) {
				return
			}
		}
	}
}

// canReadAs reports whether some server may read a decoded key as the named parameter. Servers differ in whether they
// ignore case and punctuation, so only letters and digits count. Brackets select a part of a parameter, so the key
// id[x] counts as id.
func canReadAs(key, name string) bool {
	root, _, isNested := strings.Cut(name, "[")
	if isNested && isPartOf(key, root) {
		// The name is an array element, such as a[b]. In PHP, other keys of that array can change it too: the key a
		// replaces the whole array, and a key that is nested too deeply deletes the array. PHP cuts a key off at a NUL
		// byte.
		whole, _, _ := strings.Cut(key, "\x00")
		if isPartOf(name, whole) || strings.Count(key, "[") > maxNesting {
			return true
		}
	}
	return isPartOf(key, name)
}

// maxNesting is the number of brackets in a key beyond which PHP is assumed to delete the array. It is half of PHP's
// max_input_nesting_level.
const maxNesting = 32

// isPartOf reports whether a key refers to the named parameter or to a part of it. The key must have exactly the
// letters and digits of the name, ignoring case. After them, a bracket or a NUL can be followed by anything.
func isPartOf(key, name string) bool {
	rest := skipPunctuation(name) // what the key still has to match
	for i, r := range key {
		if rest == "" && i > 0 && (r == '[' || r == ']' || r == 0) {
			return true
		}

		if letter := foldLetter(r); letter >= 0 {
			want, size := utf8.DecodeRuneInString(rest)
			if foldLetter(want) != letter {
				return false
			}
			rest = skipPunctuation(rest[size:])
		}
	}
	return rest == "" && key != ""
}

// skipPunctuation returns text from its first letter or digit on.
func skipPunctuation(text string) string {
	return strings.TrimLeftFunc(text, func(r rune) bool { return foldLetter(r) < 0 })
}

// foldLetter returns a letter or a digit in lower case, and -1 for other characters.
func foldLetter(r rune) rune {
	if !unicode.IsLetter(r) && !unicode.IsDigit(r) {
		return -1
	}
	return unicode.ToLower(unicode.ToUpper(r))
}

// WithoutParameter removes each key=value pair that some server may read as the named parameter; see [Readings]. It
// returns the remaining query and the number of removed pairs.
func WithoutParameter(query, name string) (rest string, removed int) {
	pairs := strings.Split(strings.TrimPrefix(query, "?"), "&")
	kept := slices.DeleteFunc(pairs, func(pair string) bool { return HasParameter("?"+pair, name) })
	if len(kept) == len(pairs) {
		return query, 0
	}

	return WithPair("", strings.Join(kept, "&")), len(pairs) - len(kept)
}

// EscapeSemicolons escapes the semicolons in each pair that some server may read as the named parameter. Then no server
// ends the value at one of them.
func EscapeSemicolons(query, name string) string {
	if !strings.Contains(query, ";") {
		return query
	}

	pairs := strings.Split(strings.TrimPrefix(query, "?"), "&")
	for i, pair := range pairs {
		if HasParameter("?"+pair, name) {
			pairs[i] = strings.ReplaceAll(pair, ";", "%3B")
		}
	}
	return "?" + strings.Join(pairs, "&")
}

// HasParameter reports whether some server may find the named parameter in a query; see [Readings].
func HasParameter(query, name string) bool {
	for range Readings(query, name) {
		return true
	}
	return false
}

// WithParameter appends a parameter, unless its value is empty.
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
	n := 0 // length of the output so far; n <= i, so no unread input is overwritten
	for i := 0; i < len(text); i, n = i+1, n+1 {
		decoded[n] = text[i]
		if text[i] == '%' && i+2 < len(text) {
			// Unlike strconv, package hex allocates no error for an invalid escape, of which a client can send
			// thousands.
			_, err := hex.Decode(decoded[n:n+1], decoded[i+1:i+3])
			if err == nil {
				i += 2
			}
		}
	}
	return string(decoded[:n])
}
