package node

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const configWithFiles = `
server:
  host: 127.0.0.1
  port: 0
  tls: {cert_file: server.crt, key_file: server.key, certificates: [{cert_file: shop.crt, key_file: shop.key}]}
admin: off
redis: {addrs: ["127.0.0.1:1"], tls: {enabled: true, ca_file: ca.crt, cert_file: redis.crt, key_file: redis.key}}
jwt: {issuer: test, audience: test, public_key_file: issuer.crt}
api_keys_file: keys.yaml
defaults: {upstream: "https://127.0.0.1:1", upstream_tls: {cert_file: client.crt, key_file: client.key}}
routes: [{path: /a}, {path: /b}]
`

// writeConfigWithFiles writes config.yaml and the files that it names to dir, and returns the names of all of them.
func writeConfigWithFiles(t *testing.T, dir string) (names []string) {
	t.Helper()
	texts := map[string]string{"config.yaml": configWithFiles, "keys.yaml": "[]"}
	for _, name := range []string{"server", "shop", "redis", "client", "issuer", "ca"} {
		certificate, key := testutil.WriteCertificate(t, t.TempDir(), name)
		for extension, path := range map[string]string{".crt": certificate, ".key": key} {
			text, err := os.ReadFile(path)
			must(t, err)
			texts[name+extension] = string(text)
		}
	}

	for name, text := range texts {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		names = append(names, name)
	}
	return names
}

// expectMountWarnings builds a node from config.yaml in dir, and compares the files that it warns of.
func expectMountWarnings(t *testing.T, dir string, want ...string) {
	t.Helper()
	var log testutil.Buffer
	node, err := New(Options{Path: filepath.Join(dir, "config.yaml"), Log: &log, Lookup: noVariables})
	must(t, err)
	must(t, node.teardown.run(context.Background()))

	var got []string
	for line := range strings.Lines(log.String()) {
		var event struct{ Level, Message, File string }
		must(t, json.Unmarshal([]byte(line), &event))
		if event.Level == "warn" && strings.Contains(event.Message, "mount its directory") {
			got = append(got, strings.TrimPrefix(event.File, dir+"/"))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got warnings of %q, want %q", got, want)
	}
}

// A file that is mounted on its own keeps its old contents when the host replaces it, so the node would never reload
// it. All mounts here are from the same file system, so the device does not reveal them.
func TestWarningOfMountedFiles(t *testing.T) {
	t.Parallel()
	testutil.WithOwnMounts(t, "files that are mounted on their own", func(t *testing.T) {
		t.Run("each file", func(t *testing.T) {
			host := t.TempDir()
			container := t.TempDir()
			for _, name := range writeConfigWithFiles(t, host) {
				must(t, os.WriteFile(filepath.Join(container, name), nil, 0o600)) // a mount needs a file to cover
				testutil.BindMount(t, filepath.Join(host, name), filepath.Join(container, name))
			}

			// The node watches all files of configWithFiles for changes, except ca.crt.
			expectMountWarnings(t, container, "client.crt", "client.key", "config.yaml", "issuer.crt", "keys.yaml",
				"redis.crt", "redis.key", "server.crt", "server.key", "shop.crt", "shop.key")
		})

		t.Run("a directory", func(t *testing.T) {
			host := t.TempDir()
			writeConfigWithFiles(t, host)

			container := t.TempDir()
			testutil.BindMount(t, host, container)
			expectMountWarnings(t, container) // none
		})

		t.Run("a ConfigMap", func(t *testing.T) {
			host := t.TempDir()
			// Kubernetes mounts a directory, in which each file is a link through ..data to the current version.
			version := filepath.Join(host, "..2026_01_01")
			must(t, os.Mkdir(version, 0o700))
			must(t, os.Symlink("..2026_01_01", filepath.Join(host, "..data")))
			for _, name := range writeConfigWithFiles(t, version) {
				must(t, os.Symlink("..data/"+name, filepath.Join(host, name)))
			}

			container := t.TempDir()
			testutil.BindMount(t, host, container)
			expectMountWarnings(t, container)
		})
	})
}
