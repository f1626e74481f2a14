package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// env returns a lookup function for variables, given as names and values. The last value of a name wins.
func env(pairs ...string) strictyaml.Lookup {
	variables := map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		variables[pairs[i]] = pairs[i+1]
	}
	return func(name string) (string, bool) {
		value, ok := variables[name]
		return value, ok
	}
}

// mustParse parses a valid configuration. Its environment variables are given as names and values.
func mustParse(t *testing.T, text string, variables ...string) *Config {
	t.Helper()
	cfg, err := Parse([]byte(text), env(variables...))
	if err != nil {
		t.Fatalf("%s\nis rejected: %v", text, err)
	}
	return cfg
}

// loadText loads a configuration as a starting node does. Unlike Parse, that includes the rules for production.
func loadText(text string, lookup strictyaml.Lookup) (*Config, error) {
	return LoadContents(file.Contents{Text: []byte(text)}, lookup)
}

// mustLoad is loadText for a valid configuration. Its environment variables are given as names and values.
func mustLoad(t *testing.T, text string, variables ...string) *Config {
	t.Helper()
	cfg, err := loadText(text, env(variables...))
	if err != nil {
		t.Fatalf("%s\nis rejected: %v", text, err)
	}
	return cfg
}

// routeWith returns a file whose only route sends /a to http://a, and has these further keys.
func routeWith(keys string) string {
	return `routes: [{path: /a, upstream: "http://a", ` + keys + `}]`
}

// valid stands in place of a wanted error, for an input that must be accepted.
const valid = ""

// checkErrorPrefix checks that the error for an input begins with want, or that there is none if want is valid.
func checkErrorPrefix(t *testing.T, input string, err error, want string) {
	t.Helper()
	switch {
	case want == valid && err != nil:
		t.Errorf("%s\ngot %v, want no error", input, err)
	case want != valid && (err == nil || !strings.HasPrefix(err.Error(), want)):
		t.Errorf("%s\ngot %v, want an error that begins with %q", input, err, want)
	}
}

// checkErrorContains checks that the error for an input contains want, or that there is none if want is valid.
func checkErrorContains(t *testing.T, input string, err error, want string) {
	t.Helper()
	switch {
	case want == valid && err != nil:
		t.Errorf("%s\ngot %v, want no error", input, err)
	case want != valid && (err == nil || !strings.Contains(err.Error(), want)):
		t.Errorf("%s\ngot %v, want an error with %q", input, err, want)
	}
}

// checkOnlyError is like checkErrorContains, but allows no second error.
func checkOnlyError(t *testing.T, input string, err error, want string) {
	t.Helper()
	checkErrorContains(t, input, err, want)
	if count := len(check.Flatten(err)); count > 1 {
		t.Errorf("%s\ngot %d errors, want at most one: %v", input, count, err)
	}
}

// writeFile writes a file into a directory, and returns its path.
func writeFile(t *testing.T, dir, name, contents string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(contents), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// writeTempFile writes a file into a new directory, and returns its path.
func writeTempFile(t *testing.T, contents string) string {
	t.Helper()
	return writeFile(t, t.TempDir(), "secret", contents)
}

// readFile returns the text of a file.
func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// noWarning stands in place of a wanted warning, for a file that must have none.
const noWarning = ""

// checkFirstWarning checks that the first warning begins with want, or that there is none if want is noWarning.
func checkFirstWarning(t *testing.T, cfg *Config, want string) {
	t.Helper()
	got := strings.Join(cfg.Warnings(), "\n")
	if !strings.HasPrefix(got, want) || (want == noWarning && got != "") {
		t.Errorf("got the warnings %q, want %q", got, want)
	}
}
