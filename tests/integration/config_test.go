package integration

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A node with an invalid configuration does not start. It prints the same errors as `gateway check`.
func TestInvalidConfigIsRejected(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte("server: {port: -1}\nlog: {level: loud}\nroutes: []\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	f := func(path string, want ...string) {
		t.Helper()
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Helper()
			started := harness.Run(t, nil, "-config", path)
			checked := harness.Run(t, nil, "check", path)
			if started != checked || started.Code != 1 {
				t.Errorf("-config returned %+v and check %+v, want the same with exit code 1", started, checked)
			}
			for _, text := range want {
				if !strings.Contains(started.Stderr, text) {
					t.Errorf("got %q, want %q in it", started.Stderr, text)
				}
			}
		})
	}

	f(path,
		"server.port: must be between 0 and 65535, got -1",
		`log.level: must be one of debug, info, warn, error, got "loud"`)
	f(path+".missing", path+".missing")
}

// The configuration file of this repository is valid, but not with its default secret in production.
func TestShippedConfigNeedsStrongSecretInProduction(t *testing.T) {
	t.Parallel()
	f := func(code int, want string, env ...string) {
		t.Helper()
		t.Run(testutil.CaseName(env), func(t *testing.T) {
			t.Helper()
			out := harness.Run(t, env, "check", "../../config.yaml")
			if out.Code != code || !strings.Contains(out.Stderr, want) || (want == "") != (out.Stderr == "") {
				t.Errorf("%v: got exit code %d and %q, want %d and %q", env, out.Code, out.Stderr, code, want)
			}
		})
	}

	f(0, "")
	f(0, "", "GATEWAY_ENV=production", "JWT_SECRET="+harness.Secret)
	f(1, "jwt.secret: must be strong when GATEWAY_ENV=production: is the public default", "GATEWAY_ENV=production")
	f(1, "is shorter than 32 bytes (14)", "GATEWAY_ENV=production", "JWT_SECRET=s3cret-of-mine")
}
