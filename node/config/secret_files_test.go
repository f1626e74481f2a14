package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeTempFile(t *testing.T, contents string) string {
	t.Helper()

	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(contents), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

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
			cfg, err := Parse([]byte(text), env(variables...))
			if err != nil {
				t.Fatal(err)
			}
			if got := string(cfg.JWT[0].Secret[0]); got != value {
				t.Errorf("got %q, want %q", got, value)
			}
			if shown := fmt.Sprint(cfg.Redacted()); strings.Contains(shown, value) {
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
			_, err := Parse([]byte(`jwt: {secret: ["${KEY:-a-default}"]}`), env(variables...))

			got := fmt.Sprint(err)
			if !strings.HasPrefix(got, "jwt.secret: "+want) || strings.Contains(got, "hidden") {
				t.Errorf("got %s", got)
			}
		})
	}
}
