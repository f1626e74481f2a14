// Package secret provides the type of all secrets in the configuration.
package secret

import "strings"

// String is a secret, such as a password. It prints as "***" in logs, errors, JSON and YAML. To use it, convert it to a
// string.
type String string

func (s String) String() string {
	if s == "" {
		return ""
	}
	return "***"
}

// InURL replaces what may be a password in a URL, which can be invalid.
func InURL(text string) string {
	if i := strings.LastIndexByte(text, '@'); i >= 0 {
		return "***" + text[i:]
	}
	return text
}

// GoString is used by %#v.
func (s String) GoString() string { return s.String() }

// MarshalText is used by JSON and YAML.
func (s String) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// List is a secret that can be rotated without downtime. The first one is used, and all are accepted.
type List []String

// OneOrMany lets the configuration contain a single secret instead of a list.
func (List) OneOrMany() {}
