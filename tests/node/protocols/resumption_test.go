package protocols

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// tlsCluster is a cluster without Redis whose data ports use TLS. Its nodes share one clock.
type tlsCluster struct {
	t      *testing.T
	config harness.Config
	clock  *testutil.Clock
	nodes  []*harness.Node
}

// newTLSCluster returns a cluster without nodes. /open is public. With a clientCAFile, /whoami needs a certificate.
func newTLSCluster(t *testing.T, clientCAFile string) *tlsCluster {
	t.Helper()
	certFile, keyFile := testutil.WriteCertificate(t, t.TempDir(), "gateway")

	config := harness.Config{
		Token: "a-token-for-the-admin-port-0123456789",
		Server: fmt.Sprintf("drain_delay_ms: 0, tls: {cert_file: %q, key_file: %q, client_ca_file: %q}",
			certFile, keyFile, clientCAFile),
		Sections: `
routes:
  - {path: /open, respond: {}}
  - {path: /whoami, auth_required: true, respond: {body: "{user}"}}
`,
	}
	return &tlsCluster{t: t, config: config, clock: testutil.NewRunningClock()}
}

// grow starts nodes one after the other. It returns when they serve requests and all nodes see each other.
func (c *tlsCluster) grow(count int) {
	c.t.Helper()
	for range count {
		c.config.Bind = testutil.Loopback(testutil.Ports(c.t, 1)[0])
		node := harness.StartWithClock(c.t, c.config.YAML(), c.clock.Now)
		node.Token = c.config.Token
		c.nodes = append(c.nodes, node)
		c.config.Join = c.config.Bind

		beginSession(c.t, node, &tls.Config{})
		harness.WaitForMembers(c.t, c.nodes)
	}
}

// beginOnEach returns a new session from each node.
func (c *tlsCluster) beginOnEach(version uint16) (sessions []*tlsSession) {
	c.t.Helper()
	for _, node := range c.nodes {
		sessions = append(sessions, beginSession(c.t, node, &tls.Config{MaxVersion: version}))
	}
	return sessions
}

// expectResumed offers each session to each node.
func (c *tlsCluster) expectResumed(when string, sessions []*tlsSession, want bool) {
	c.t.Helper()
	for i, session := range sessions {
		for j, node := range c.nodes {
			got := session.get(node, "/open")
			if got != (tlsResult{status: 200, isResumed: want}) {
				c.t.Errorf("%s: session %d on node %d: got %+v, want 200 and isResumed:%t", when, i, j, got, want)
			}
		}
	}
}

// tlsSession is a client that keeps its first ticket, and offers it on each connection.
type tlsSession struct {
	client *http.Client
	first  *tls.ClientSessionState
}

// beginSession sends a client's first request.
func beginSession(t *testing.T, node *harness.Node, config *tls.Config) *tlsSession {
	t.Helper()
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: config}
	s := &tlsSession{client: &http.Client{Timeout: testutil.Timeout, Transport: transport}}
	config.InsecureSkipVerify = true
	config.ClientSessionCache = s

	if got := s.get(node, "/open"); got.status != 200 || s.first == nil {
		t.Fatalf("got %+v, want 200 and a ticket", got)
	}
	return s
}

func (s *tlsSession) Get(string) (*tls.ClientSessionState, bool) { return s.first, s.first != nil }

func (s *tlsSession) Put(_ string, state *tls.ClientSessionState) {
	if s.first == nil {
		s.first = state
	}
}

// tlsResult is the outcome of a request on a new connection.
type tlsResult struct {
	status    int
	body      string
	isResumed bool
	err       error
}

func (s *tlsSession) get(node *harness.Node, path string) tlsResult {
	resp, err := s.client.Get("https://" + node.Addr + path)
	if err != nil {
		return tlsResult{err: err}
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	return tlsResult{status: resp.StatusCode, body: string(body), isResumed: resp.TLS.DidResume, err: err}
}

func forEachTLSVersion(t *testing.T, test func(t *testing.T, version uint16)) {
	t.Helper()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			t.Parallel()
			test(t, version)
		})
	}
}

func TestSessionResumesOnEveryNode(t *testing.T) {
	t.Parallel()
	forEachTLSVersion(t, func(t *testing.T, version uint16) {
		c := newTLSCluster(t, "")
		c.grow(3)
		first := c.beginOnEach(version)
		c.expectResumed("on three nodes", first, true)

		for _, node := range c.nodes {
			if err := node.Gateway.Reload(); err != nil {
				t.Fatal(err)
			}
		}
		c.expectResumed("after a reload", first, true)

		// The next handshake creates a key, which is used five minutes later.
		c.clock.Advance(2 * time.Hour)
		c.expectResumed("during a rotation", c.beginOnEach(version), true)
		c.clock.Advance(5 * time.Minute)
		second := c.beginOnEach(version)
		testutil.Eventually(t, "the new key has reached all nodes", func() bool {
			for _, session := range second {
				for _, node := range c.nodes {
					if !session.get(node, "/open").isResumed {
						return false
					}
				}
			}
			return true
		})
		c.expectResumed("after a rotation", first, true)

		c.grow(1)
		c.expectResumed("with a new node, for the first key", first, true)
		c.expectResumed("with a new node, for the second key", second, true)

		c.clock.Advance(22 * time.Hour)
		c.expectResumed("after the first key has expired", first, false)
		c.expectResumed("before the second key has expired", second, true)
	})
}

func TestSessionDoesNotResumeInAnotherCluster(t *testing.T) {
	t.Parallel()
	own := newTLSCluster(t, "")
	other := &tlsCluster{t: t, config: own.config, clock: own.clock} // with the same certificate and secret_key
	own.grow(1)
	other.grow(1)

	other.expectResumed("TLS 1.2", own.beginOnEach(tls.VersionTLS12), false)
	other.expectResumed("TLS 1.3", own.beginOnEach(tls.VersionTLS13), false)
}

// Without a secret_key, any process on the machine can join the gossip, and would get the ticket keys.
func TestNodesWithoutASecretKeyResumeOnlyTheirOwnSessions(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, "")
	c.config.NoClusterKey = true
	c.grow(2)

	session := beginSession(t, c.nodes[0], &tls.Config{})

	if got := session.get(c.nodes[0], "/open"); got != (tlsResult{status: 200, isResumed: true}) {
		t.Errorf("on its own node: got %+v, want a resumed 200", got)
	}
	if got := session.get(c.nodes[1], "/open"); got != (tlsResult{status: 200, isResumed: false}) {
		t.Errorf("on the other node: got %+v, want a 200 after a full handshake", got)
	}
}

// Whoever had the old secret_key may have the ticket keys, and could forge a session with any client certificate.
func TestRotatingTheSecretKeyEndsSessions(t *testing.T) {
	t.Parallel()
	c := newTLSCluster(t, "")
	config := c.config
	node := harness.Start(t, config.YAML())
	c.nodes = []*harness.Node{node}
	before := c.beginOnEach(tls.VersionTLS13)

	const oldKey, newKey = `"one-key-for-all-nodes"`, `"another-key-for-all-nodes"`
	for _, keys := range []string{"[" + oldKey + ", " + newKey + "]", "[" + newKey + ", " + oldKey + "]", newKey} {
		nodetest.Reload(t, node, strings.Replace(config.YAML(), oldKey, keys, 1))
	}

	c.expectResumed("a session from before", before, false)
	c.expectResumed("a new session", c.beginOnEach(tls.VersionTLS13), true)
}

func TestResumedClientCertificateIsCheckedOnEveryNode(t *testing.T) {
	t.Parallel()
	forEachTLSVersion(t, func(t *testing.T, version uint16) {
		dir := t.TempDir()
		caFile, keyFile := testutil.WriteCertificate(t, dir, "billing") // self-signed, and so its own CA
		c := newTLSCluster(t, caFile)
		c.grow(3)
		config := presenting(testutil.Must(tls.LoadX509KeyPair(caFile, keyFile)))
		config.MaxVersion = version

		session := beginSession(t, c.nodes[0], config)
		for i, node := range c.nodes {
			want := tlsResult{status: 200, body: "cert:billing", isResumed: true}
			if got := session.get(node, "/whoami"); got != want {
				t.Errorf("node %d: got %+v, want %+v", i, got, want)
			}
		}

		// Revocations are checked for each request, so the session still resumes.
		c.nodes[0].AdminRequest("POST", "/auth/revocations", `{"user": "cert:billing"}`)
		for i, node := range c.nodes {
			testutil.Eventually(t, fmt.Sprintf("node %d refuses the revoked certificate in a resumed session", i),
				func() bool {
					got := session.get(node, "/whoami")
					return got.status == 401 && got.isResumed
				})
		}

		testutil.WriteCertificate(t, dir, "billing") // overwrites caFile with another CA of the same name
		for i, node := range c.nodes {
			if err := node.Gateway.Reload(); err != nil {
				t.Fatal(err)
			}
			if got := session.get(node, "/open"); got.err == nil {
				t.Errorf("node %d no longer trusts the CA: got %+v, want a failed handshake", i, got)
			}
			nodetest.WaitForLog(t, node, "tls: failed to verify certificate")
		}
	})
}
