package node

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

const firstConfig = `
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0}
routes: [{path: /first, upstream: "http://127.0.0.1:1"}]
`

// noVariables is an empty environment.
func noVariables(string) (string, bool) { return "", false }

// must ends the test after an error.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// offlineNode is a node that handles no requests. It reads its configuration file only when Reload is called.
type offlineNode struct {
	*Node
	t *testing.T
}

// newOfflineNode returns a node that has loaded firstConfig.
func newOfflineNode(t *testing.T) offlineNode {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(firstConfig), 0o600); err != nil {
		t.Fatal(err)
	}
	n, err := New(Options{Path: path, Log: io.Discard, Lookup: noVariables})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		go func() { _ = n.server.Serve() }() // a server can only stop if it has started
		if err := n.stop(); err != nil {
			t.Error(err)
		}
	})
	return offlineNode{Node: n, t: t}
}

// edit changes the file and reloads it.
func (n offlineNode) edit(text string) error {
	n.t.Helper()
	must(n.t, os.WriteFile(n.options.Path, []byte(text), 0o600))
	return n.Reload()
}

func (n offlineNode) hasRoute(path string) bool {
	return slices.ContainsFunc(n.pipeline.Snapshot().Routes, func(r *routes.Route) bool { return r.Label == path })
}
