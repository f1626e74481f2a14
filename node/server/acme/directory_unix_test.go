//go:build unix

package acme

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// Opening a FIFO blocks like a file on an NFS server that is down. This takes real time, because virtual time stands
// still during a system call.
func TestNodeStartsAndStopsWhileItsDirectoryHangs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	fifo := filepath.Join(dir, domain)
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if writer, err := os.OpenFile(fifo, os.O_RDWR, 0); err == nil {
			writer.Close() // ends the blocked read
		}
	})

	redis := newMemory()
	certificate, _ := issue(domain, 1, time.Now())
	text, _ := successor(nil, certificate).encode()
	if err := (&store{values: redis}).put(t.Context(), domain, text); err != nil {
		t.Fatal(err)
	}

	node, stop := startWithDisk(t, redis, NewEncryptedDirectory(dir, newKeyring(t, "key")), &issuer{})
	stop()

	expectSerial(t, []*Manager{node}, 1)
	if got := node.Statuses()[0]; got.StorageFailure == "" {
		t.Errorf("got %+v, want a storage failure", got)
	}
}
