package config

import (
	"strings"
	"testing"
)

func TestWarningIfNothingNoticesAFrozenUpstream(t *testing.T) {
	t.Parallel()
	f := func(want bool, keys, otherRoute string) {
		t.Helper()
		text := "routes: [{path: /a, " + keys + "}, " + otherRoute + "]"
		cfg, err := loadText([]byte(text), env())
		if err != nil {
			t.Fatal(err)
		}

		warnings := strings.Join(cfg.Warnings(), "\n")
		if strings.Contains(warnings, "routes[0] has several upstreams") != want {
			t.Errorf("%s: got the warnings %q, want one: %v", text, warnings, want)
		}
	}
	const backup = `upstreams: [{url: "http://a"}, {url: "http://b", backup: true}]`
	const two = `upstreams: [{url: "http://a"}, {url: "http://b"}]`
	const checksA = `{path: /b, upstream: "http://a:80/b", health_check: {path: /health}}`

	f(true, backup+", retry: {attempts: 1}", "")
	f(true, two, "")
	f(true, two, checksA)
	f(true, two+", timeout_ms: unlimited", "")
	f(true, two+", retry: {attempts: 1, try_timeout_ms: unlimited}", "")

	f(false, backup, checksA)
	f(false, two+", health_check: {path: /health}", "")
	f(false, two+", timeout_ms: 5000", "")
	f(false, two+", retry: {attempts: 1, try_timeout_ms: 1500}", "")
	f(false, `upstream: "http://a"`, "")
	f(false, `upstreams: [{url: "http://a"}, {url: "http://b", weight: 0}]`, "")
}
