package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

type signatureSettings struct {
	Secret string `yaml:"secret"`
}

func (s *signatureSettings) Validate() error {
	if !strings.HasPrefix(s.Secret, "whsec_") {
		return errors.New("secret: must begin with whsec_")
	}
	return nil
}

// The middleware's own validation wants a secret that begins with whsec_. The placeholder for a variable that is not
// set must not fail it. A written value must.
func TestCheckOfMiddlewareSettingsWithoutEnvironment(t *testing.T) {
	t.Parallel()
	handler := middleware.WithSettings("sign", func(c fiber.Ctx, _ signatureSettings) error { return c.Next() })
	for secret, want := range map[string]int{"${SECRET}": 0, "wrong": exitFailure} {
		t.Run(testutil.CaseName(secret), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "config.yaml")
			text := `
routes:
  - path: /a
    respond: {}
    middleware: [sign]
    middleware_settings: {sign: {secret: "` + secret + `"}}
`
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			program := Program{Middleware: middleware.NewSet(nil, handler)}

			var out strings.Builder
			if got := Run([]string{"check", path, "--no-env"}, &out, &out, program); got != want {
				t.Errorf("%s: got exit code %d, want %d: %s", secret, got, want, &out)
			}
		})
	}
}
