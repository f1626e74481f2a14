// Package secret provides the type of all secrets in the configuration, and the rules for masking secrets in other
// texts.
package secret

// String is a secret, such as a password. It prints as "***" in logs, errors, JSON and YAML. To use it, convert it to a
// string.
type String string

func (s String) String() string {
	if s == "" {
		return ""
	}
	return Mask
}

// GoString is used by %#v.
func (s String) GoString() string { return s.String() }

// MarshalText is used by JSON and YAML.
func (s String) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// List is a secret that can be rotated without downtime. The first one is used, and all are accepted.
type List []String
