package integration

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// generateKey runs `gateway keys generate`, and returns the secret and its line for the configuration.
func generateKey(t *testing.T, name string) (key, line string) {
	t.Helper()
	out := harness.Run(t, nil, "keys", "generate", name)
	parts := regexp.MustCompile(`(?s)^key, shown only once:\n(\w+)\n.*\n(- .*\n)$`).FindStringSubmatch(out.Stdout)
	if out.Code != 0 || parts == nil {
		t.Fatalf("got exit code %d and %q", out.Code, out.Stdout)
	}
	return parts[1], parts[2]
}

// A node notices when the file with the API keys changes.
func TestAPIKeysFile(t *testing.T) {
	t.Parallel()
	first, firstLine := generateKey(t, "first")
	second, secondLine := generateKey(t, "second")

	dir := t.TempDir()
	keysFile := filepath.Join(dir, "keys.yaml")
	configFile := filepath.Join(dir, "config.yaml")
	writeFile(t, keysFile, firstLine)
	writeFile(t, configFile, `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: `+adminToken+`}
api_keys_file: keys.yaml
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
`)
	node := harness.StartFile(t, configFile)

	node.Get("/private", "X-API-Key", first).CheckStatus(t, "the key in the file", 200)
	node.Get("/private", "X-API-Key", second).CheckStatus(t, "another key", 401)

	// The second key is added.
	writeFile(t, keysFile, firstLine+secondLine)
	waitForKeyStatus(t, second, 200, node)

	// The first key is removed atomically, because the node would refuse both keys if it read a truncated file.
	next := filepath.Join(dir, "next")
	writeFile(t, next, secondLine)
	if err := os.Rename(next, keysFile); err != nil {
		t.Fatal(err)
	}
	waitForKeyStatus(t, first, 401, node)
	node.Get("/private", "X-API-Key", second).CheckStatus(t, "the key that is still in the file", 200)
}
