package integration

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// newKey returns a key and its line for the configuration.
func newKey(t *testing.T, name string) (key, line string) {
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
	dir := t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	first, firstLine := newKey(t, "first")
	second, secondLine := newKey(t, "second")
	write("keys.yaml", firstLine)
	routes := "api_keys_file: keys.yaml\nroutes: [{path: /a, auth_required: true, respond: {status: 200}}]\n"
	accepts := func(n *harness.Node, key string) func() bool {
		return func() bool { return n.Get("/a", "X-API-Key", key).Status == 200 }
	}

	own := "server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}\nadmin: {port: 0, token: " + adminToken + "}\n"
	alone := harness.StartFile(t, write("config.yaml", own+routes))
	if !accepts(alone, first)() || accepts(alone, second)() {
		t.Error("the node does not accept the key in the file, or another one")
	}

	write("keys.yaml", firstLine+secondLine)
	testutil.Eventually(t, "the node accepts the new key", accepts(alone, second))

	// Atomically, because the node would refuse both keys if it read the truncated file.
	if err := os.Rename(write("next", secondLine), filepath.Join(dir, "keys.yaml")); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the node refuses the removed key", func() bool { return !accepts(alone, first)() })
	if !accepts(alone, second)() {
		t.Error("the node refuses the key that is still in the file")
	}
}
