package config

import (
	"strings"
	"testing"
)

// An upstream that accepts connections but never responds keeps its share of the requests, unless a health check or a
// timeout notices it. Only a timeout below the default of 120 s counts. With a single upstream, there is nothing to
// fail over to. One with the weight 0 does not count, and a backup needs no check.
func TestWarningIfNothingNoticesAFrozenUpstream(t *testing.T) {
	t.Parallel()
	const (
		two        = `upstreams: [{url: "http://a"}, {url: "http://b"}]`
		withBackup = `upstreams: [{url: "http://a"}, {url: "http://b", backup: true}]`
		checksA    = `{path: /b, upstream: "http://a:80/b", health_check: {path: /health}}`
	)

	tests := []struct {
		name            string
		upstreams, keys string // of the first route
		secondRoute     string
		wantWarning     bool
	}{
		{name: "a retry without a timeout", upstreams: withBackup, keys: "retry: {attempts: 1}", wantWarning: true},
		{name: "no check", upstreams: two, wantWarning: true},
		{name: "another route checks one of two", upstreams: two, secondRoute: checksA, wantWarning: true},
		{name: "an unlimited timeout", upstreams: two, keys: "timeout_ms: unlimited", wantWarning: true},
		{
			name:        "an unlimited timeout for each try",
			upstreams:   two,
			keys:        "retry: {attempts: 1, try_timeout_ms: unlimited}",
			wantWarning: true,
		},

		{name: "another route checks all but the backup", upstreams: withBackup, secondRoute: checksA},
		{name: "a health check", upstreams: two, keys: "health_check: {path: /health}"},
		{name: "a timeout", upstreams: two, keys: "timeout_ms: 5000"},
		{name: "a timeout for each try", upstreams: two, keys: "retry: {attempts: 1, try_timeout_ms: 1500}"},
		{name: "one upstream", upstreams: `upstream: "http://a"`},
		{name: "one upstream with a weight", upstreams: `upstreams: [{url: "http://a"}, {url: "http://b", weight: 0}]`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := mustLoad(t, "routes: [{path: /a, "+test.upstreams+", "+test.keys+"}, "+test.secondRoute+"]")

			warnings := strings.Join(cfg.Warnings(), "\n")
			if strings.Contains(warnings, "routes[0] has several upstreams") != test.wantWarning {
				t.Errorf("got the warnings %q, want one: %v", warnings, test.wantWarning)
			}
		})
	}
}
