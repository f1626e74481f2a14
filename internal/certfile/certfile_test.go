package certfile

import (
	"os"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// touch changes the modification time of files, and makes the reloader check them at its next use.
func touch(t *testing.T, reloader *Reloader, files ...string) {
	t.Helper()
	for i, name := range files {
		// Any time that differs from the last one will do. Files written in quick succession can have the same.
		when := time.Now().Add(time.Duration(i+1) * time.Minute)
		if err := os.Chtimes(name, when, when); err != nil {
			t.Fatal(err)
		}
	}
	reloader.lastCheck = time.Time{}
}

// A renewal replaces two files, one after the other. In between, the old certificate must stay in use.
func TestReloaderReloadsFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certFile, keyFile := testutil.WriteCertificate(t, dir, "one")
	var reports []error // the result of each reload
	reloader, err := NewReloader(certFile, keyFile, func(err error) { reports = append(reports, err) })
	if err != nil {
		t.Fatal(err)
	}
	nameInUse := func() string { return reloader.Certificate().Leaf.Subject.CommonName }

	// The new certificate does not match the old key.
	newCert, newKey := testutil.WriteCertificate(t, dir, "two")
	if err := os.Rename(newCert, certFile); err != nil {
		t.Fatal(err)
	}
	touch(t, reloader, certFile)
	if got := nameInUse(); got != "one" || len(reports) != 1 || reports[0] == nil {
		t.Errorf("half replaced: got %s and the reports %v, want one and an error", got, reports)
	}

	// The next check finds the same files.
	reloader.lastCheck = time.Time{} // or it would check only once a second
	nameInUse()
	if len(reports) != 1 {
		t.Errorf("the same fault is reported again: %v", reports)
	}

	// The new key completes the pair.
	if err := os.Rename(newKey, keyFile); err != nil {
		t.Fatal(err)
	}
	touch(t, reloader, keyFile)
	if got := nameInUse(); got != "two" || len(reports) != 2 || reports[1] != nil {
		t.Errorf("replaced: got %s and the reports %v, want two and a success", got, reports)
	}
}

func TestNewReloaderFailsWithoutTheKey(t *testing.T) {
	t.Parallel()
	certFile, _ := testutil.WriteCertificate(t, t.TempDir(), "one")

	if _, err := NewReloader(certFile, "/absent", nil); err == nil {
		t.Error("a certificate without its key is accepted")
	}
}
