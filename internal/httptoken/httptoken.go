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

// IsMethod reports whether s is a token without lower-case letters. Methods are case-sensitive (RFC 9110 section 9.1),
// but Flask and Django convert them to upper case. No registered method has a lower-case letter.
func IsMethod[T string | []byte](s T) bool {
	for i := range len(s) {
		if 'a' <= s[i] && s[i] <= 'z' {
			return false
		}
	}
	return IsValid(s)
}

// MayBeAlias reports whether servers can take the name of a header for another one. Many read _ as -, PHP also a dot, and lighttpd everything
// that is no letter or digit.
func MayBeAlias(name []byte) bool {
	for _, c := range name {
		if c != '-' && !IsAlphanumeric(c) {
			return true
		}
	}
	return false
}

// IsAlphanumeric reports whether c is a letter or a digit of ASCII.
func IsAlphanumeric(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' || '0' <= c && c <= '9' }

var allowed = func() (table [256]bool) { //nolint:gochecknoglobals // a constant table
	for _, c := range []byte("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ") {
		table[c] = true
	}
	return table
}()
