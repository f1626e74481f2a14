package protocols

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// A diskScenario is a node with ACME and without storage_dir, whose state directory outlasts its restarts.
type diskScenario struct {
	t         *testing.T
	stateDir  string
	config    harness.Config
	authority *acmeServer
}

func newDiskScenario(t *testing.T) *diskScenario {
	t.Helper()
	s := &diskScenario{t: t, stateDir: t.TempDir(), config: harness.Config{}.WithFreePorts(t)}
	s.authority = startACMEServer(t, func() error { return checkTLSChallenge(testutil.Loopback(s.config.Port)) })
	s.config.Server = fmt.Sprintf("state_dir: %q, %s", s.stateDir, s.authority.serverKeys())
	return s
}

// yaml returns the configuration with this cluster.secret_key.
func (s *diskScenario) yaml(keys string) string {
	return strings.Replace(s.config.YAML(), `"one-key-for-all-nodes"`, keys, 1)
}

// start starts the node with this cluster.secret_key, and waits until it serves the authority's certificate.
func (s *diskScenario) start(keys string) *harness.Node {
	s.t.Helper()
	node := harness.StartWithDomainsAt(s.t, s.yaml(keys), testutil.Loopback(s.config.Port))
	s.authority.expectCertificate(s.t, node)
	return node
}

// countPlainKeys returns the number of files in which a private key or the account's secret is not encrypted.
func (s *diskScenario) countPlainKeys() (count int) {
	for _, file := range testutil.Must(filepath.Glob(filepath.Join(s.stateDir, "*", "certificates", "*"))) {
		if filepath.Base(file) == "account" || bytes.Contains(testutil.Must(os.ReadFile(file)), []byte("PRIVATE KEY")) {
			count++
		}
	}
	return count
}

const (
	noKey  = `[]`
	oldKey = `"the-old-key-of-the-cluster"`
	newKey = `"the-new-key-of-the-cluster"`
)

func TestSingleNodeKeepsItsCertificateInTheStateDirectory(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)

	s.start(noKey).Stop()
	s.authority.Close()

	s.start(noKey)
}

func TestClusterKeyEncryptsTheCertificateOfASingleNode(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)

	s.start(oldKey).Stop()
	s.authority.Close()

	if got := s.countPlainKeys(); got != 0 {
		t.Errorf("%d files have an unencrypted key, want none", got)
	}
	s.start(oldKey)
}

// The authority is gone after the first step, so each later one must find the certificate that the one before has left.
func TestCertificateFollowsASingleNodeIntoACluster(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)
	s.start(noKey).Stop()
	s.authority.Close()
	if got := s.countPlainKeys(); got != 2 {
		t.Fatalf("%d files have an unencrypted key, want the certificate and the account", got)
	}

	// The node gets a key.
	s.start(oldKey).Stop()
	if got := s.countPlainKeys(); got != 0 {
		t.Errorf("%d files have an unencrypted key, want none", got)
	}

	// The key is rotated.
	s.start("[" + newKey + ", " + oldKey + "]").Stop()
	s.start(newKey).Stop()

	// The node gets Redis, and shares the certificate with a node on another disk.
	s.config.Redis = harness.StartRedis(t).Addr
	s.start(newKey).Stop()
	s.config.Server = s.authority.serverKeys()
	s.start(newKey)
}

func TestReloadRotatesTheKeyOfASingleNodesCertificate(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)
	node := s.start(oldKey)
	s.authority.Close()

	// The node does not wait for its next regular check, which a restart could precede.
	nodetest.Reload(t, node, s.yaml("["+newKey+", "+oldKey+"]"))
	node.Stop()

	s.start(newKey)
}

func TestClusterKeepsACopyInTheStateDirectory(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)
	redis := harness.StartRedis(t)
	s.config.Redis = redis.Addr

	s.start(oldKey).Stop()
	s.authority.Close()
	redis.Stop()

	s.start(oldKey)
}

func TestACMEWithoutAUsableStateDirectory(t *testing.T) {
	t.Parallel()
	s := newDiskScenario(t)
	s.config.Server = `state_dir: /dev/null/state, ` + s.authority.serverKeys()

	// A single node would order a new certificate at each start.
	file := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(file, []byte(s.yaml(oldKey)), 0o600); err != nil {
		t.Fatal(err)
	}
	noVariables := func(string) (string, bool) { return "", false }
	_, err := node.New(node.Options{Path: file, Log: io.Discard, Lookup: noVariables})
	const want = "a single node needs a directory for its certificates"
	if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "/dev/null/state") {
		t.Fatalf("got %v, want %q and the path", err, want)
	}

	// A cluster has them in Redis.
	s.config.Redis = harness.StartRedis(t).Addr
	s.start(oldKey)
}
