package integration

import (
	"path/filepath"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// A node with an invalid configuration does not start. It prints the same errors as `gateway check`.
func TestInvalidConfigIsRejected(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "config.yaml")
	writeFile(t, path, `
server: {port: -1}
log: {level: loud}
routes: []
`)

	f := func(path string, want ...string) {
		t.Helper()
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Helper()
			started := harness.Run(t, nil, "-config", path)
			checked := harness.Run(t, nil, "check", path)
			if started != checked || started.Code != 1 {
				t.Errorf("-config returned %+v and check %+v, want the same with exit code 1", started, checked)
			}
			expectContains(t, "standard error", started.Stderr, want...)
		})
	}

	f(path,
		"server.port: must be between 0 and 65535, got -1",
		`log.level: must be one of debug, info, warn, error, got "loud"`)

	missing := path + ".missing"
	f(missing, missing) // the error names the file
}

// The configuration file of this repository is valid, but not with its default secret in production.
func TestShippedConfigNeedsStrongSecretInProduction(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name      string
		env       []string
		wantCode  int
		wantError string
	}{
		{name: "the default secret in development"},
		{
			name: "a strong secret in production",
			env:  []string{"GATEWAY_ENV=production", "JWT_SECRET=" + harness.Secret},
		},
		{
			name:      "the default secret in production",
			env:       []string{"GATEWAY_ENV=production"},
			wantCode:  1,
			wantError: "jwt.secret: must be strong when GATEWAY_ENV=production: is the public default",
		},
		{
			name:      "a short secret in production",
			env:       []string{"GATEWAY_ENV=production", "JWT_SECRET=s3cret-of-mine"},
			wantCode:  1,
			wantError: "is shorter than 32 bytes (14)",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			out := harness.Run(t, test.env, "check", "../../config.yaml")

			if out.Code != test.wantCode {
				t.Errorf("got the exit code %d, want %d", out.Code, test.wantCode)
			}
			if test.wantError == "" && out.Stderr != "" {
				t.Errorf("got the error %q, want none", out.Stderr)
			}
			expectContains(t, "standard error", out.Stderr, test.wantError)
		})
	}
}
