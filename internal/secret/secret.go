// Package secret provides the type of all secrets in the configuration, and the rules for masking secrets in other
// texts.
package secret

import "strings"

// String is a secret, such as a password. It prints as "***" in logs, errors, JSON and YAML. To use it, convert it to a
// string.
type String string

// String returns [Mask], or "" if the secret is empty.
func (s String) String() string {
	if s == "" {
		return ""
	}
	return Mask
}

// GoString masks the secret for %#v.
func (s String) GoString() string { return s.String() }

// MarshalText masks the secret in JSON and YAML.
func (s String) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// GuessableReason says why anybody can guess the secret, however long it is, or returns "". The result is a phrase
// such as "is a placeholder", and never contains the secret.
func (s String) GuessableReason() string {
	text := strings.ReplaceAll(strings.ToLower(string(s)), "_", "-")

	switch {
	case strings.Contains(text, "/run/secrets/"):
		return "is the path of a file (to use its contents, write ${NAME} and put the path into NAME_FILE)"
	case strings.Contains(text, "-in-production"): // as in your-secret-key-change-in-production
		return "is a placeholder from an example"
	}
	return ""
}

// List is a secret with several versions, so that it can be rotated without downtime. The first element signs or
// encrypts, and all elements are accepted.
type List []String
