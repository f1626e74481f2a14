package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// One invalid key must not prevent a node from starting, or from accepting that another key was removed. `gateway
// check` reports an error.
func TestInvalidAPIKeyCostsOneKey(t *testing.T) {
	t.Parallel()
	hash := func(digit string) string { return "sha256:" + strings.Repeat(digit, 64) }
	text := []byte("api_keys: [{name: one, hash: \"" + hash("1") + "\"}, {name: two, hash: planted}, {name: one, hash: \"" + hash("3") + "\"}, {name: four, hash: \"" + hash("4") + "\"}]")
	if _, err := Parse(text, env()); err == nil {
		t.Error("gateway check accepts an invalid key")
	}
	cfg, err := loadText(text, env())
	if err != nil {
		t.Fatal(err)
	}
	if len(cfg.APIKeys) != 2 || cfg.APIKeys[0].Hash != secret.String(hash("1")) || cfg.APIKeys[1].Name != "four" {
		t.Errorf("got %d keys, want the first and the fourth", len(cfg.APIKeys))
	}
	warnings := strings.Join(cfg.Warnings(), "\n")
	for _, want := range []string{"api_keys[1].hash: must be sha256:", `api_keys[2].name: must be unique, got "one" again: this key is ignored.`} {
		if !strings.Contains(warnings, want) {
			t.Errorf("no warning contains %q:\n%s", want, warnings)
		}
	}
	if strings.Contains(warnings, "planted") {
		t.Errorf("a warning quotes a key:\n%s", warnings)
	}
}

func TestAPIKeysFile(t *testing.T) {
	t.Parallel()
	const hash = "sha256:b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0"
	dir := t.TempDir()
	write := func(t *testing.T, name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	write(t, "keys.yaml", "# for partners\n- {name: one, hash: \""+hash+"\"}\n- name: two\n  hash: \""+strings.ReplaceAll(hash, "b1", "b2")+"\"\n")
	write(t, "empty.yaml", "# none yet\n")
	write(t, "section.yaml", "routes: []\n")
	load := func(t *testing.T, text string) (*Config, error) { return Load(write(t, "config.yaml", text), env()) }

	cfg, err := load(t, "api_keys_file: keys.yaml # of partners\njwt: {secret: a, leeway_s: 1}\n")
	if err != nil || len(cfg.APIKeys) != 2 || cfg.APIKeys[1].Name != "two" || cfg.JWT[0].LeewayS != 1 {
		t.Fatalf("got %+v and error %v, want two keys", cfg, err)
	}
	before := cfg.Hash()
	write(t, "keys.yaml", "")
	if cfg, err = load(t, "api_keys_file: keys.yaml\njwt: {secret: a, leeway_s: 1}\n"); err != nil || cfg.Hash() != before || len(cfg.APIKeys) != 0 {
		t.Errorf("after the keys were removed: another hash, keys, or error %v", err)
	}
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			if _, err := load(t, text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %q", text, err, want)
			}
		})
	}
	write(t, "indented.yaml", "---\n  - {name: one, hash: \""+hash+"\"}\n  - name: two\n    hash: \""+strings.ReplaceAll(hash, "b1", "b2")+"\"\n")
	if cfg, err := load(t, "api_keys_file: indented.yaml"); err != nil || len(cfg.APIKeys) != 2 {
		t.Errorf("an indented list: %v", err)
	}
	if _, err := load(t, "api_keys_file: empty.yaml\n"); err != nil {
		t.Errorf("a file without keys: %v", err)
	}
	f("api_keys_file: missing.yaml\n", "api_keys_file: must be a readable file: ")
	f("api_keys_file: ../keys.yaml\n", "api_keys_file: must be the name of a file in the directory of the configuration, got \"../keys.yaml\"")
	f("api_keys_file: section.yaml\n", "api_keys_file: must contain a list of keys")
	f("api_keys_file: keys.yaml\napi_keys: []\n", "api_keys_file: must not be used together with api_keys, got both")
	f("api_keys_file: ${FILE:-indented.yaml}\n", `api_keys_file: must be the name of a file in the directory of the configuration, got "${FILE`)
	write(t, "invalid.yaml", "\n\n\n- {name: one, hash: planted}\n- {name: two, colour: red}\n")
	f("log: {}\napi_keys_file: invalid.yaml\n", "api_keys[0].hash: must be sha256: and 64 hexadecimal digits (printf %s KEY | sha256sum) (line 2)")
	f("log: {}\napi_keys_file: invalid.yaml\n", "api_keys[1].colour: unknown key, allowed: claims, hash, name, scope (line 2)")
	for layout, text := range map[string]string{
		"JSON":           `{"jwt": {"secret": "s"}, "api_keys_file": "indented.yaml"}`,
		"indented":       "  jwt: {secret: s}\n  api_keys_file: indented.yaml\n",
		"empty api_keys": "api_keys:\napi_keys_file: indented.yaml\n",
	} {
		if cfg, err := load(t, text); err != nil || len(cfg.APIKeys) != 2 {
			t.Errorf("%s: got error %v, want two keys", layout, err)
		}
	}
}
