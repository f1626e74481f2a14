// Package httptoken checks names of headers, cookies and methods.
package httptoken

// IsValid reports whether s is a token (RFC 9110 section 5.6.2).
func IsValid[T string | []byte](s T) bool {
	for i := range len(s) {
		if !allowed[s[i]] {
			return false
		}
	}
	return len(s) > 0
}

// IsMethod reports whether s is acceptable as an HTTP method: a token without lower-case letters. Methods are
// case-sensitive (RFC 9110 section 9.1), but Flask and Django convert them to upper case, so "delete" could bypass a
// rule for DELETE. No registered method has a lower-case letter.
func IsMethod[T string | []byte](s T) bool {
	for i := range len(s) {
		if 'a' <= s[i] && s[i] <= 'z' {
			return false
		}
	}
	return IsValid(s)
}

// allowed says which bytes can be part of a token.
var allowed = func() (table [256]bool) { //nolint:gochecknoglobals // a constant table
	for _, c := range []byte("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ") {
		table[c] = true
	}
	return table
}()
