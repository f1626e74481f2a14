package acme

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	plainSerial = 100
	plainSecret = "the secret of a single node"
	clusterKey  = "key" // as in startNode
)

// writePlainFiles leaves in dir what a single node does: its secret, and a new certificate for each domain.
func writePlainFiles(t *testing.T, dir string, domains ...string) {
	t.Helper()
	files := map[string][]byte{"account": []byte(plainSecret)}
	for _, name := range domains {
		certificate, _ := issue(name, plainSerial, time.Now())
		files[name], _ = successor(nil, certificate).encode()
	}

	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// clusterOptions returns the options of a node in a cluster, with dir as its storage_dir.
func clusterOptions(redis *memory, dir string, keyring *sealed.Keyring) Options {
	return Options{
		Domains:   []string{domain},
		Values:    sealed.Store{Values: redis, Keyring: keyring},
		Locks:     redis,
		Disk:      NewEncryptedDirectory(dir, keyring),
		Plain:     NewDirectory(dir),
		IsCluster: true,
	}
}

// startWithoutCA starts a node that can only have a stored certificate.
func startWithoutCA(t *testing.T, options Options) (node *Manager, stop func()) {
	t.Helper()
	return startNode(t, options, (&issuer{isDown: true}).order)
}

// setError makes all reads fail with err, or succeed again if it is nil.
func (m *memory) setError(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = err
}

// expectAccount checks that a node uses the account that is derived from this secret.
func expectAccount(t *testing.T, node *Manager, want secret.String) {
	t.Helper()
	wanted, err := newAuthority(&Options{}, nil, want)
	if err != nil {
		t.Fatal(err)
	}

	if got := node.authority.Load().thumbprint; got != wanted.thumbprint {
		t.Errorf("the node has the account %s, want %s from %q", got, wanted.thumbprint, string(want))
	}
}

// expectImported checks that a node has the certificate and the account from [writePlainFiles].
func expectImported(t *testing.T, node *Manager) {
	t.Helper()
	expectSerial(t, []*Manager{node}, plainSerial)
	expectAccount(t, node, plainSecret)
}

// expectNoPlainFiles checks that neither a private key nor the secret of the account can be read in dir.
func expectNoPlainFiles(t *testing.T, dir string) {
	t.Helper()
	expectEncrypted(t, dir)
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range files {
		if text, _ := os.ReadFile(file); bytes.Contains(text, []byte(plainSecret)) {
			t.Errorf("%s has the secret of the account", file)
		}
	}
}

func TestClusterImportsTheFilesOfASingleNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		keyring := newKeyring(t, clusterKey)
		dir := t.TempDir()
		writePlainFiles(t, dir, domain, secondDomain)
		options := clusterOptions(redis, dir, keyring)
		options.Domains = []string{domain, secondDomain}

		first, stop := startWithoutCA(t, options)
		expectImported(t, first)
		stop()
		expectNoPlainFiles(t, dir)

		// Redis and the directory each have everything.
		joined, _ := startWithoutCA(t, clusterOptions(redis, t.TempDir(), keyring))
		expectImported(t, joined)
		restarted, _ := startWithoutCA(t, clusterOptions(newMemory(), dir, keyring))
		expectImported(t, restarted)
	})
}

func TestPlainCertificateIsServedUntilRedisReturns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		redis.setError(errors.New("connection refused"))
		dir := t.TempDir()
		writePlainFiles(t, dir, domain)

		node, _ := startWithoutCA(t, clusterOptions(redis, dir, newKeyring(t, clusterKey)))
		expectSerial(t, []*Manager{node}, plainSerial)
		if got := node.Statuses()[0]; got.Expires.IsZero() || node.AnyCertificate() != node.Certificate(domain) {
			t.Errorf("got %+v, want the certificate in the status, and as the default", got)
		}

		redis.setError(nil)
		synctest.Sleep(time.Minute)
		expectImported(t, node)
		expectNoPlainFiles(t, dir)
	})
}

func TestReadOnlyDirectoryIsImported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		keyring := newKeyring(t, clusterKey)
		dir := t.TempDir()
		writePlainFiles(t, dir, domain)
		options := clusterOptions(redis, dir, keyring)
		options.Disk = sealed.Store{Values: readOnly{NewDirectory(dir)}, Keyring: keyring}

		node, stop := startWithoutCA(t, options)
		expectImported(t, node)
		stop()

		// Once the directory is writable, its files are encrypted.
		restarted, _ := startWithoutCA(t, clusterOptions(redis, dir, keyring))
		synctest.Sleep(time.Minute)
		expectImported(t, restarted)
		expectNoPlainFiles(t, dir)
	})
}

// dying is a store of a node that is killed after a number of writes.
type dying struct {
	sealed.Values
	writesLeft *atomic.Int64
}

func (d dying) Put(ctx context.Context, name string, value []byte) error {
	if d.writesLeft.Add(-1) < 0 {
		return errors.New("killed")
	}
	return d.Values.Put(ctx, name, value)
}

func TestInterruptedImportLosesNothing(t *testing.T) {
	t.Parallel()
	const allWrites = 6 // the account and two certificates, to Redis and to the disk

	for writes := range int64(allWrites + 1) {
		for _, losesRedis := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d writes, Redis is lost: %t", writes, losesRedis), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					redis := newMemory()
					dir := t.TempDir()
					writePlainFiles(t, dir, domain, secondDomain)
					options := clusterOptions(redis, dir, newKeyring(t, clusterKey))
					options.Domains = []string{domain, secondDomain}

					var writesLeft atomic.Int64
					writesLeft.Store(writes)
					killed := options
					killed.Values = dying{options.Values, &writesLeft}
					killed.Disk = dying{options.Disk, &writesLeft}
					_, stop := startWithoutCA(t, killed)
					stop()
					if losesRedis {
						redis.flush()
					}

					node, _ := startWithoutCA(t, options)
					synctest.Sleep(time.Minute)
					expectImported(t, node)
					if node.Certificate(secondDomain) == nil {
						t.Error("the second domain has no certificate")
					}
					expectNoPlainFiles(t, dir)
				})
			})
		}
	}
}

// Otherwise, whoever can write to the directory could give all nodes a certificate and an account, without the cluster
// key.
func TestClusterKeepsItsOwnCertificateAndAccount(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name         string
		isRedisLate  bool
		lacksAccount bool // Redis has only the certificate
	}{
		{name: "Redis is up"},
		{name: "Redis is down at the start", isRedisLate: true},
		{name: "no account is stored", lacksAccount: true},
		{name: "no account is stored, and Redis is down at the start", lacksAccount: true, isRedisLate: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				redis := newMemory()
				keyring := newKeyring(t, clusterKey)
				first := clusterOptions(redis, t.TempDir(), keyring)
				first.IsCluster = !test.lacksAccount
				_, stop := startNode(t, first, (&issuer{}).order)
				synctest.Sleep(time.Minute)
				stop()

				// The plain certificate is the newer one, and the cluster has none for the first domain.
				dir := t.TempDir()
				writePlainFiles(t, dir, domain)
				options := clusterOptions(redis, dir, keyring)
				options.Domains = []string{secondDomain, domain}
				if test.isRedisLate {
					redis.setError(errors.New("connection refused"))
				}
				node, _ := startWithoutCA(t, options)
				synctest.Sleep(time.Minute)
				redis.setError(nil)
				synctest.Sleep(time.Minute)

				expectSerial(t, []*Manager{node}, 1)
				expectAccount(t, node, clusterKey)
				expectEncrypted(t, dir)
			})
		})
	}
}

func TestClusterKeepsItsAccountWhenAllDomainsChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		options := clusterOptions(newMemory(), dir, newKeyring(t, clusterKey))
		_, stop := startNode(t, options, (&issuer{}).order)
		synctest.Sleep(time.Minute)
		stop()

		writePlainFiles(t, dir)
		options.Domains = []string{secondDomain}
		node, _ := startWithoutCA(t, options)

		expectAccount(t, node, clusterKey)
	})
}

func TestRunningNodeImportsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		node, _ := startWithoutCA(t, clusterOptions(newMemory(), dir, newKeyring(t, clusterKey)))

		writePlainFiles(t, dir, domain, secondDomain)
		node.SetDomains([]string{domain, secondDomain})
		synctest.Sleep(time.Minute)

		if node.Certificate(domain) != nil || node.Certificate(secondDomain) != nil {
			t.Error("the node serves a plain certificate")
		}
		expectAccount(t, node, clusterKey)
	})
}

func TestImportedAccountOutlastsAKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		keyring := newKeyring(t, clusterKey)
		dir := t.TempDir()
		writePlainFiles(t, dir, domain)
		node, stop := startWithoutCA(t, clusterOptions(redis, dir, keyring))

		if err := errors.Join(keyring.Use([]secret.String{"new", clusterKey}), node.UseKey("new")); err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(time.Minute)
		expectImported(t, node)
		stop()

		fromRedis, _ := startWithoutCA(t, clusterOptions(redis, t.TempDir(), newKeyring(t, "new")))
		expectImported(t, fromRedis)
		fromDisk, _ := startWithoutCA(t, clusterOptions(newMemory(), dir, newKeyring(t, "new")))
		expectImported(t, fromDisk)
	})
}

// Whoever has a leaked cluster key can derive its account.
func TestDerivedAccountFollowsAKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node, _ := startNode(t, clusterOptions(newMemory(), t.TempDir(), newKeyring(t, clusterKey)), (&issuer{}).order)
		synctest.Sleep(time.Minute)

		if err := node.UseKey("new"); err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(time.Minute)

		expectAccount(t, node, "new")
	})
}

// Redis keeps a certificate long after a node has switched to a directory of its own.
func TestPlainCertificateReplacesAnExpiredOneInRedis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		keyring := newKeyring(t, clusterKey)
		_, stop := startNode(t, clusterOptions(redis, t.TempDir(), keyring), (&issuer{}).order)
		synctest.Sleep(time.Minute)
		stop()
		time.Sleep(2 * lifetime)
		dir := t.TempDir()
		writePlainFiles(t, dir, domain)

		upgraded, _ := startWithoutCA(t, clusterOptions(redis, dir, keyring))
		joined, _ := startWithoutCA(t, clusterOptions(redis, t.TempDir(), keyring))

		expectSerial(t, []*Manager{upgraded, joined}, plainSerial)
	})
}

func TestUnreadablePlainAccountDoesNotHideTheEncryptedCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		redis := newMemory()
		keyring := newKeyring(t, clusterKey)
		dir := t.TempDir()
		_, stop := startNode(t, clusterOptions(redis, dir, keyring), (&issuer{}).order)
		synctest.Sleep(time.Minute)
		stop()
		if err := os.Mkdir(filepath.Join(dir, "account"), 0o700); err != nil { // not even root can read that as a file
			t.Fatal(err)
		}
		redis.setError(errors.New("connection refused"))

		node, _ := startWithoutCA(t, clusterOptions(redis, dir, keyring))

		expectSerial(t, []*Manager{node}, 1)
		if got := node.Statuses()[0]; got.StorageFailure == "" {
			t.Errorf("got %+v, want the unreadable file in the status", got)
		}
	})
}
