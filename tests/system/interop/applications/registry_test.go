package applications

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// registry pushes an image with a large layer, and pulls it again.
func registry() application {
	return application{
		name:     "Container registry",
		programs: []string{"docker-registry", "skopeo", "tar"},
		start: func(t *testing.T, addr string) {
			dir := t.TempDir()
			config := filepath.Join(dir, "config.yml")
			writeFile(t, config, `
version: 0.1
storage: {filesystem: {rootdirectory: `+dir+`}}
http: {addr: `+addr+`}
`)
			start(t, dir, "docker-registry", "serve", config)
		},
		use: func(t *testing.T, url, session string) {
			dir := t.TempDir()
			largeFile(t, filepath.Join(dir, "program"))
			run(t, dir, "tar", "-cf", "layer.tar", "program")

			remote := "docker://" + strings.TrimPrefix(url, "http://") + "/team/" + session + ":1.0"
			run(t, dir, "skopeo", "--insecure-policy", "copy", "--dest-tls-verify=false", "tarball:layer.tar", remote)

			// The download checks all hashes.
			run(t, dir, "skopeo", "--insecure-policy", "copy", "--src-tls-verify=false", remote, "dir:copy")
			if _, err := os.Stat(filepath.Join(dir, "copy", "manifest.json")); err != nil {
				t.Error(err)
			}
		},
	}
}
