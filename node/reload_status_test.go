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
	n := newOfflineNode(t)
	if err := n.edit("routes: ["); err == nil || n.reloader.status().Result != "rejected" || !n.hasRoute("/first") {
		t.Errorf("an invalid file returns %v, %+v", err, n.reloader.status())
	}
	if err := n.edit(firstConfig); err != nil || n.reloader.status().Result != "ok" {
		t.Errorf("the old file returns %v, %+v", err, n.reloader.status())
	}
	if err := os.Remove(n.options.Path); err != nil {
		t.Fatal(err)
	}
	if err := n.Reload(); err == nil || n.reloader.status().Result != "rejected" {
		t.Errorf("a missing file returns %v, %+v", err, n.reloader.status())
	}
	if err := n.edit(firstConfig); err != nil || n.reloader.status().Result != "ok" {
		t.Errorf("the old file returns %v, %+v", err, n.reloader.status())
	}
}

func TestShownErrorsAreBounded(t *testing.T) {
	t.Parallel()
	n := newOfflineNode(t)
	_ = n.edit("routes:\n" + strings.Repeat("  - {path: /a, upstream: 'http://a', timeout_ms: soon}\n", 3000))
	if got := n.reloader.status().Errors; len(got) != maxShownErrors+1 || !strings.HasSuffix(got[maxShownErrors], "more in the log") {
		t.Errorf("got %.500q, want the first errors and the number of the others", got)
	}
	if err := n.edit(firstConfig); err != nil || n.reloader.status().Errors != nil {
		t.Errorf("the old file returns %v, %+v", err, n.reloader.status())
	}
}

// An operator repairs a certificate and sends SIGHUP.
func TestReloadRetriesRejectedFile(t *testing.T) {
	t.Parallel()
	n := newOfflineNode(t)
	key := filepath.Join(t.TempDir(), "key.pem")
	withKey := firstConfig + "\njwt: {issuer: api-gateway, public_key_file: " + key + ", algorithms: [EdDSA]}\n"
	if err := n.edit(withKey); err == nil {
		t.Fatal("a missing key file is no error")
	}
	public, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := n.Reload(); err != nil || n.reloader.status().Result != "ok" {
		t.Errorf("after the key file was created: %v, %+v", err, n.reloader.status())
	}
}

func TestUnchangedFileIsNotReloaded(t *testing.T) {
	t.Parallel()
	n := newOfflineNode(t)
	before := n.pipeline.Snapshot()
	if err := n.reloader.reload(false); err != nil || n.pipeline.Snapshot() != before {
		t.Errorf("an unchanged file was reloaded: %v", err)
	}
}
