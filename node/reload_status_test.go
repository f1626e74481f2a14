package node

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInvalidConfigIsReported(t *testing.T) {
	t.Parallel()
	node := newOfflineNode(t) // runs firstConfig, whose only route is /first
	expectResult := func(file string, err error, want string) {
		t.Helper()
		if got := node.reloader.status().Result; got != want || (err == nil) != (want == "ok") {
			t.Errorf("%s: got the result %q and the error %v, want %q", file, got, err, want)
		}
	}

	expectResult("an invalid file", node.edit("routes: ["), "rejected")
	if !node.hasRoute("/first") {
		t.Error("an invalid file has removed the old route")
	}
	expectResult("the old file", node.edit(firstConfig), "ok")

	must(t, os.Remove(node.options.Path))
	expectResult("a missing file", node.Reload(), "rejected")
	expectResult("the old file again", node.edit(firstConfig), "ok")
}

// The status is sent to the other nodes every second, so it has only the first 5 errors (maxShownErrors), and a line
// that counts the rest.
func TestShownErrorsAreBounded(t *testing.T) {
	t.Parallel()
	node := newOfflineNode(t)

	// Each of the 3000 routes has an invalid timeout_ms.
	_ = node.edit("routes:\n" + strings.Repeat("  - {path: /a, upstream: 'http://a', timeout_ms: soon}\n", 3000))
	got := node.reloader.status().Errors
	if len(got) != maxShownErrors+1 || !strings.HasSuffix(got[maxShownErrors], "more in the log") {
		t.Errorf("got %.500q, want the first errors and the number of the others", got)
	}

	must(t, node.edit(firstConfig))
	if got := node.reloader.status().Errors; got != nil {
		t.Errorf("got the errors %.500q after a valid file, want none", got)
	}
}

// An operator supplies a missing key and sends SIGHUP. The configuration file itself has not changed.
func TestReloadRetriesRejectedFile(t *testing.T) {
	t.Parallel()
	node := newOfflineNode(t)
	keyFile := filepath.Join(t.TempDir(), "key.pem")
	withKey := firstConfig + "jwt: {issuer: api-gateway, public_key_file: " + keyFile + ", algorithms: [EdDSA]}\n"
	if err := node.edit(withKey); err == nil {
		t.Fatal("a missing key file is no error")
	}

	public, _, err := ed25519.GenerateKey(rand.Reader)
	must(t, err)
	der, err := x509.MarshalPKIXPublicKey(public)
	must(t, err)
	must(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), 0o600))

	if err := node.Reload(); err != nil || node.reloader.status().Result != "ok" {
		t.Errorf("after the key file was created: got %v and %+v, want ok", err, node.reloader.status())
	}
}

func TestUnchangedFileIsNotReloaded(t *testing.T) {
	t.Parallel()
	node := newOfflineNode(t)
	before := node.pipeline.Snapshot()

	const force = false // only an operator's reload is forced
	must(t, node.reloader.reload(force))

	if node.pipeline.Snapshot() != before {
		t.Error("an unchanged file was reloaded")
	}
}
