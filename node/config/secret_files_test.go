package config

import (
	"fmt"
	"strings"
	"testing"
)

// KEY_FILE names a file with the value of KEY. Only its last line break is dropped, and nothing in it is expanded. An
// empty variable counts as not set.
func TestVariableIsReadFromFile(t *testing.T) {
	t.Parallel()

	const value = "a secret, with ${BRACES} and $dollars"
	const text = `jwt: {secret: ["${KEY:-a-default}"], issuer: "${KEY}"}`

	for name, variables := range map[string][]string{
		"no line break":   {"KEY_FILE", writeTempFile(t, value)},
		"line break":      {"KEY_FILE", writeTempFile(t, value+"\n")},
		"Windows":         {"KEY_FILE", writeTempFile(t, value+"\r\n")},
		"empty variable":  {"KEY_FILE", writeTempFile(t, value), "KEY", ""},
		"empty file name": {"KEY_FILE", "", "KEY", value},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := mustParse(t, text, variables...)

			if got := string(cfg.JWT[0].Secret[0]); got != value {
				t.Errorf("got %q, want %q", got, value)
			}
			if shown := fmt.Sprint(cfg.Redacted()); strings.Contains(shown, value) { // not even as the issuer
				t.Errorf("the value is shown: %s", shown)
			}
		})
	}
}

// A default is usually public, so it must not stand in for a file that cannot be used.
func TestUnusableFileOfVariableIsAnError(t *testing.T) {
	t.Parallel()

	for want, variables := range map[string][]string{
		"only one of KEY and KEY_FILE may have a value": {"KEY_FILE", writeTempFile(t, "hidden"), "KEY", "hidden"},
		"KEY_FILE must name a readable file":            {"KEY_FILE", "hidden"},
		"KEY_FILE must name a file with a value":        {"KEY_FILE", writeTempFile(t, "\n")},
	} {
		t.Run(want, func(t *testing.T) {
			const text = `jwt: {secret: ["${KEY:-a-default}"]}`
			_, err := Parse([]byte(text), env(variables...))

			checkErrorPrefix(t, text, err, "jwt.secret: "+want)
			if strings.Contains(fmt.Sprint(err), "hidden") {
				t.Errorf("the error shows a value, which may be a secret: %v", err)
			}
		})
	}
}
