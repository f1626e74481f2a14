package config

import (
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// One invalid key must not prevent a node from starting, or from accepting that another key was removed. `gateway
// check` reports an error.
func TestInvalidAPIKeyCostsOneKey(t *testing.T) {
	t.Parallel()
	const text = `
api_keys:
  - {name: one, hash: "sha256:1111111111111111111111111111111111111111111111111111111111111111"}
  - {name: two, hash: planted}
  - {name: one, hash: "sha256:3333333333333333333333333333333333333333333333333333333333333333"}
  - {name: four, hash: "sha256:4444444444444444444444444444444444444444444444444444444444444444"}
`
	if _, err := Parse([]byte(text), env()); err == nil {
		t.Error("gateway check accepts an invalid key")
	}

	// A node ignores the second key, whose hash is invalid, and the third, whose name is taken.
	cfg := mustLoad(t, text)
	if len(cfg.APIKeys) != 2 {
		t.Fatalf("got %d keys, want 2", len(cfg.APIKeys))
	}
	if string(cfg.APIKeys[0].Hash) != "sha256:"+strings.Repeat("1", 64) || cfg.APIKeys[1].Name != "four" {
		t.Errorf("got the keys %+v, want the first and the fourth", cfg.APIKeys)
	}

	warnings := strings.Join(cfg.Warnings(), "\n")
	for _, want := range []string{
		"api_keys[1].hash: must be sha256:",
		`api_keys[2].name: must be unique, got "one" again: this key is ignored.`,
	} {
		if !strings.Contains(warnings, want) {
			t.Errorf("no warning contains %q:\n%s", want, warnings)
		}
	}
	if strings.Contains(warnings, "planted") {
		t.Errorf("a warning quotes a key:\n%s", warnings)
	}
}

// twoKeys is the text of an api_keys_file.
const twoKeys = `# for partners
- {name: one, hash: "sha256:b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0"}
- name: two
  hash: "sha256:b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0"
`

// Nodes compare the hashes of their configurations to detect drift. A change of the keys is none.
func TestKeysFromAPIKeysFileDoNotChangeTheHash(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, dir, "keys.yaml", twoKeys)
	path := writeFile(t, dir, "config.yaml", `
api_keys_file: keys.yaml # of partners
jwt: {secret: a, leeway_s: 1}
`)

	withKeys := testutil.Must(Load(path, env()))
	if len(withKeys.APIKeys) != 2 || withKeys.APIKeys[1].Name != "two" {
		t.Fatalf("got the keys %+v, want one and two", withKeys.APIKeys)
	}
	if got := withKeys.JWT[0].LeewayS; got != 1 {
		t.Errorf("the section after api_keys_file has leeway_s %d, want 1", got)
	}

	// The keys are removed, and so is the comment.
	writeFile(t, dir, "keys.yaml", "")
	writeFile(t, dir, "config.yaml", `
api_keys_file: keys.yaml
jwt: {secret: a, leeway_s: 1}
`)

	withoutKeys := testutil.Must(Load(path, env()))
	if len(withoutKeys.APIKeys) != 0 {
		t.Errorf("got %d keys from an empty file", len(withoutKeys.APIKeys))
	}
	if got, want := withoutKeys.Hash(), withKeys.Hash(); got != want {
		t.Errorf("got the hash %s, want %s as before", got, want)
	}
}

func TestAPIKeysFileWorksInAnyLayout(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, dir, "empty.yaml", "# none yet\n")
	writeFile(t, dir, "indented.yaml", `---
  - {name: one, hash: "sha256:b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0b1a57ed0"}
  - name: two
    hash: "sha256:b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0b2a57ed0"
`)
	f := func(name, text string, wantKeys int) {
		t.Run(name, func(t *testing.T) {
			cfg, err := Load(writeFile(t, dir, "config.yaml", text), env())
			if err != nil {
				t.Fatal(err)
			}
			if got := len(cfg.APIKeys); got != wantKeys {
				t.Errorf("got %d keys, want %d", got, wantKeys)
			}
		})
	}

	f("a file without keys", "api_keys_file: empty.yaml\n", 0)
	f("an indented list", "api_keys_file: indented.yaml", 2)
	f("a configuration in JSON", `{"jwt": {"secret": "s"}, "api_keys_file": "indented.yaml"}`, 2)
	f("an indented configuration", "  jwt: {secret: s}\n  api_keys_file: indented.yaml\n", 2)
	f("beside api_keys without a value", "api_keys:\napi_keys_file: indented.yaml\n", 2)
}

func TestInvalidAPIKeysFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, dir, "keys.yaml", twoKeys)
	writeFile(t, dir, "empty.yaml", "")
	writeFile(t, dir, "section.yaml", "routes: []\n")
	// The empty lines move the keys away from line 2; see the last two cases.
	writeFile(t, dir, "invalid.yaml", `


- {name: one, hash: planted}
- {name: two, colour: red}
`)
	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			_, err := Load(writeFile(t, dir, "config.yaml", text), env())
			checkErrorContains(t, text, err, want)
		})
	}

	const mustBeAName = "api_keys_file: must be the name of a file in the directory of the configuration, got "
	f("api_keys_file: ../keys.yaml\n", mustBeAName+`"../keys.yaml"`)
	f("api_keys_file: ${FILE:-keys.yaml}\n", mustBeAName+`"${FILE`)
	f("api_keys_file: missing.yaml\n", "api_keys_file: must be a readable file: ")
	f("api_keys_file: section.yaml\n", "api_keys_file: must contain a list of keys")
	f("api_keys_file: empty.yaml\napi_keys: []\n", "api_keys_file: must not be used together with api_keys, got both")

	// An error in a key has the line of api_keys_file in the configuration, and names its own line.
	const inSecondLine = "log: {}\napi_keys_file: invalid.yaml\n"
	f(inSecondLine, "(printf %s KEY | sha256sum); see the entry at line 4 of invalid.yaml (line 2)")
	f(inSecondLine, "api_keys[1].colour: unknown key, allowed: claims, hash, name, scope; see the entry at line 5")
}
