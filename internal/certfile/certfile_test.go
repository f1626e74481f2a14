package certfile

import (
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// touch changes the modification time of files and makes p check them at once.
func touch(t *testing.T, p *Reloader, files ...string) {
	t.Helper()
	for i, name := range files {
		when := time.Now().Add(time.Duration(i+1) * time.Minute)
		if err := os.Chtimes(name, when, when); err != nil {
			t.Fatal(err)
		}
	}
	p.lastCheck = time.Time{}
}

func TestReloaderReloadsFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := testutil.WriteCertificate(t, dir, "one")
	var reports []error
	p, err := NewReloader(cert, key, func(err error) { reports = append(reports, err) })
	if err != nil {
		t.Fatal(err)
	}
	name := func() string { return p.Certificate().Leaf.Subject.CommonName }
	newCert, newKey := testutil.WriteCertificate(t, dir, "two")
	if err := os.Rename(newCert, cert); err != nil {
		t.Fatal(err)
	}
	touch(t, p, cert)
	if got := name(); got != "one" || len(reports) != 1 || reports[0] == nil {
		t.Errorf("half replaced: %s in use, reports %v", got, reports)
	}
	p.lastCheck = time.Time{}
	name()
	if len(reports) != 1 {
		t.Errorf("the same fault is reported again: %v", reports)
	}
	if err := os.Rename(newKey, key); err != nil {
		t.Fatal(err)
	}
	touch(t, p, key)
	if got := name(); got != "two" || len(reports) != 2 || reports[1] != nil {
		t.Errorf("replaced: %s in use, reports %v", got, reports)
	}
	if _, err := NewReloader(cert, "/absent", nil); err == nil {
		t.Error("a pair without a key is taken")
	}
}
