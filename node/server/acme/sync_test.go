package acme

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

func newKeyring(t *testing.T, keys ...secret.String) *sealed.Keyring {
	t.Helper()
	keyring := &sealed.Keyring{}
	if err := keyring.Use(keys); err != nil {
		t.Fatal(err)
	}
	return keyring
}

// startWithDisk starts a node with a Redis and a storage_dir.
func startWithDisk(t *testing.T, redis *memory, disk sealed.Values, authority *issuer) (node *Manager, stop func()) {
	t.Helper()
	options := Options{Domains: []string{domain}, Values: redis, Locks: redis, Disk: disk, IsCluster: true}
	return startNode(t, options, authority.order)
}

// runForAMinute runs a node for long enough to get a certificate.
func runForAMinute(t *testing.T, redis *memory, disk sealed.Values, authority *issuer) {
	t.Helper()
	_, stop := startWithDisk(t, redis, disk, authority)
	time.Sleep(time.Minute)
	stop()
}

// expectSerialWithoutRedis checks the certificate with which a node starts while Redis is down.
func expectSerialWithoutRedis(t *testing.T, disk sealed.Values, want int64) {
	t.Helper()
	redis := newMemory()
	redis.err = errors.New("connection refused")

	node, stop := startWithDisk(t, redis, disk, &issuer{isDown: true})
	defer stop()
	expectSerial(t, []*Manager{node}, want)
}

// expectEncrypted checks that no file in the directory has readable PEM.
func expectEncrypted(t *testing.T, dir string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range files {
		if text, err := os.ReadFile(file); err != nil || bytes.Contains(text, []byte("PRIVATE KEY")) {
			t.Errorf("%s: got %q and the error %v, want no readable key", file, text, err)
		}
	}
}

// Only one of the nodes orders the certificate.
func TestEachNodeKeepsAnEncryptedCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		authority := &issuer{}
		keyring := newKeyring(t, "key")
		dirs := []string{t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "not", "created", "yet")}

		for _, dir := range dirs {
			runForAMinute(t, redis, NewEncryptedDirectory(dir, keyring), authority)
		}

		for _, dir := range dirs {
			expectSerialWithoutRedis(t, NewEncryptedDirectory(dir, keyring), 1)
			expectEncrypted(t, dir)
		}
	})
}

func TestCopyRestoresAnEmptyRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{}
		disk := NewEncryptedDirectory(t.TempDir(), newKeyring(t, "key"))
		runForAMinute(t, newMemory(), disk, authority)

		emptyRedis := newMemory()
		startWithDisk(t, emptyRedis, disk, authority)
		nodesWithoutDisk := startNodes(t, emptyRedis, authority)

		expectSerial(t, nodesWithoutDisk, 1)
		time.Sleep(time.Minute)
		authority.expectOrders(t, 1)
	})
}

func TestScheduleSurvivesRestartsWithAnEmptyRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		authority := &issuer{isDown: true}
		disk := NewEncryptedDirectory(t.TempDir(), newKeyring(t, "key"))

		for range 5 {
			runForAMinute(t, newMemory(), disk, authority)
		}

		authority.expectOrders(t, 2) // at once and after a minute; the third is due after six minutes
	})
}

func TestUselessCopyIsReplaced(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name  string
		spoil func(t *testing.T, dir string)
	}{
		{"old", func(*testing.T, string) {}},
		{"corrupt", func(t *testing.T, dir string) {
			if err := os.Truncate(filepath.Join(dir, domain), 100); err != nil {
				t.Fatal(err)
			}
		}},
		{"from another cluster", func(t *testing.T, dir string) {
			runForAMinute(t, newMemory(), NewEncryptedDirectory(dir, newKeyring(t, "other")), &issuer{orders: 100})
		}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				redis := newMemory()
				authority := &issuer{}
				dir := t.TempDir()
				disk := NewEncryptedDirectory(dir, newKeyring(t, "key"))
				runForAMinute(t, redis, disk, authority)

				// While the node is stopped, another one renews the certificate.
				time.Sleep(lifetime)
				runForAMinute(t, redis, nil, authority)
				test.spoil(t, dir)
				node, _ := startWithDisk(t, redis, disk, authority)

				expectSerial(t, []*Manager{node}, 2)
				expectSerialWithoutRedis(t, disk, 2)
			})
		})
	}
}

func TestCopyFollowsAKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		keyring := newKeyring(t, "old")
		_, stop := startWithDisk(t, newMemory(), NewEncryptedDirectory(dir, keyring), &issuer{})
		time.Sleep(time.Minute)

		if err := keyring.Use([]secret.String{"new", "old"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(checkInterval + time.Second)
		stop()

		expectSerialWithoutRedis(t, NewEncryptedDirectory(dir, newKeyring(t, "new")), 1)
	})
}

// readOnly is a directory on a read-only file system. File modes would not stop a test that runs as root.
type readOnly struct{ *Directory }

func (readOnly) Put(context.Context, string, []byte) error {
	return errors.New("read-only file system")
}

func TestReadOnlyCopyIsServedDuringAKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		runForAMinute(t, newMemory(), NewEncryptedDirectory(dir, newKeyring(t, "old")), &issuer{})

		disk := sealed.Store{Values: readOnly{&Directory{path: dir}}, Keyring: newKeyring(t, "new", "old")}

		expectSerialWithoutRedis(t, disk, 1)
	})
}

func TestUnusableDirectoryIsReportedUntilItIsRepaired(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "a-file")
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		disk := NewEncryptedDirectory(path, newKeyring(t, "key"))

		node, _ := startWithDisk(t, newMemory(), disk, &issuer{})
		time.Sleep(time.Minute)
		expectSerial(t, []*Manager{node}, 1)
		if got := node.Statuses()[0]; got.StorageFailure == "" {
			t.Errorf("got %+v, want a storage failure", got)
		}

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		expectSerialWithoutRedis(t, disk, 1)
		if got := node.Statuses()[0]; got.StorageFailure != "" {
			t.Errorf("after the repair: got %+v, want no storage failure", got)
		}
	})
}

// The certificate with the latest NotBefore wins, so no renewal would replace one from the future.
func TestOnlyAUsableCertificateIsTakenFromTheStore(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		domain  string
		validIn time.Duration

		wantSerial int64
	}{
		{
			name:       "the node's clock is an hour behind",
			domain:     domain,
			validIn:    time.Hour,
			wantSerial: 100,
		},
		{
			name:       "valid from next year",
			domain:     domain,
			validIn:    365 * 24 * time.Hour,
			wantSerial: 1,
		},
		{
			name:       "for another domain",
			domain:     secondDomain,
			wantSerial: 1,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				shared := newMemory()
				nodes := startNodes(t, shared, &issuer{})
				time.Sleep(time.Minute + time.Second) // between two checks

				certificate, _ := issue(test.domain, 100, time.Now().Add(test.validIn))
				text, _ := successor(nil, certificate).encode()
				if err := nodes[0].store.put(t.Context(), domain, text); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)

				expectSerial(t, nodes, test.wantSerial)
			})
		})
	}
}

// hanging is a Redis that never responds.
type hanging struct{ *memory }

func (hanging) Get(ctx context.Context, _ string) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestAllCopiesAreLoadedWhileRedisHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		disk := NewEncryptedDirectory(t.TempDir(), newKeyring(t, "key"))
		options := Options{Domains: []string{domain, secondDomain}, Values: redis, Locks: redis, Disk: disk}
		_, stop := startNode(t, options, (&issuer{}).order)
		time.Sleep(time.Minute)
		stop()

		options.Values = hanging{redis}
		node, stop := startNode(t, options, (&issuer{}).order)
		stop()

		for _, got := range node.Statuses() {
			if got.Expires.IsZero() || got.StorageFailure != "" {
				t.Errorf("got %+v, want a certificate and no storage failure", got)
			}
		}
	})
}
