// Package httptoken checks names of headers, cookies and methods.
package httptoken

import "bytes"

// IsValid reports whether s is a token (RFC 9110 section 5.6.2).
func IsValid[T string | []byte](s T) bool {
	for i := range len(s) {
		if !allowed[s[i]] {
			return false
		}
	}
	return len(s) > 0
}

// MayBeAlias reports whether servers can take the name of a header for another one. Many read _ as -, and PHP also a dot.
func MayBeAlias(name []byte) bool {
	return bytes.IndexByte(name, '_') >= 0 || bytes.IndexByte(name, '.') >= 0
}

var allowed = func() (table [256]bool) { //nolint:gochecknoglobals // a constant table
	for _, c := range []byte("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ") {
		table[c] = true
	}
	return table
}()
