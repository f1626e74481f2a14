package tickets

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const clusterKey = "one-key-for-all-nodes"

// testCluster connects keyrings as package cluster does, in virtual time.
type testCluster struct {
	t           *testing.T
	certificate tls.Certificate // of all nodes
	nodes       []*testNode     // the running ones
	network     testutil.Network
}

// testNode is a TLS server with a keyring.
type testNode struct {
	*Keyring

	name        string
	certificate tls.Certificate
	clientCAs   *x509.CertPool // nil: it asks for no client certificate
	stop        context.CancelFunc
}

// newCluster starts a node for each name. It must be called in a synctest bubble.
func newCluster(t *testing.T, names ...string) *testCluster {
	t.Helper()
	c := &testCluster{t: t, certificate: newCertificate(t, "gateway")}
	c.network.Delay = func(_, _ string) time.Duration { return time.Millisecond }

	for _, name := range names {
		c.start(name, time.Now, clusterKey)
	}
	return c
}

// start adds a node, which exchanges its state with the others before it serves.
func (c *testCluster) start(name string, now func() time.Time, secrets ...secret.String) *testNode {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.t.Context())
	node := &testNode{Keyring: New(now), name: name, certificate: c.certificate, stop: stop}
	node.useSecrets(c.t, secrets...)

	for _, other := range c.nodes {
		c.connect(node, other)
		c.connect(other, node)
	}
	c.nodes = append(c.nodes, node)
	c.antiEntropy()

	go node.Run(ctx)
	synctest.Sleep(time.Second)
	return node
}

// connect adds a receiver to the broadcasts of a node.
func (c *testCluster) connect(from, to *testNode) {
	from.mu.Lock()
	toOthers := from.broadcast
	from.mu.Unlock()

	from.SetBroadcast(func(message []byte) {
		toOthers(message)
		c.send(from, to, message)
	})
}

func (c *testCluster) send(from, to *testNode, message []byte) {
	c.network.Send(from.name, to.name, func() {
		if err := to.Merge(message); err != nil {
			c.t.Errorf("%s rejects a message from %s: %v", to.name, from.name, err)
		}
	})
}

// antiEntropy sends the state of each node to all that it can reach.
func (c *testCluster) antiEntropy() {
	for _, from := range c.nodes {
		for _, to := range c.nodes {
			if from != to {
				c.send(from, to, testutil.Must(from.MarshalBinary()))
			}
		}
	}
	synctest.Sleep(time.Second)
}

// expectAllResume checks that a session that begins on any node resumes on each node.
func (c *testCluster) expectAllResume(when string) {
	c.t.Helper()
	for _, first := range c.nodes {
		session := begin(c.t, first, &tls.Config{})
		for _, second := range c.nodes {
			if !session.resumesOn(second) {
				c.t.Errorf("%s: a session from %s does not resume on %s", when, first.name, second.name)
			}
		}
	}
}

func (n *testNode) useSecrets(t *testing.T, secrets ...secret.String) {
	t.Helper()
	if err := n.UseSecrets(secrets); err != nil {
		t.Fatal(err)
	}
}

func (n *testNode) countKeys() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.keys)
}

// handshake connects a client to the node, and returns the result as the node sees it.
func (n *testNode) handshake(client *tls.Config) (tls.ConnectionState, error) {
	config := &tls.Config{Certificates: []tls.Certificate{n.certificate}, ClientCAs: n.clientCAs}
	if n.clientCAs != nil {
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	n.Configure(config)

	clientSide, serverSide := bufferedPipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer clientSide.Close()
		tls.Client(clientSide, client).Read(make([]byte, 1)) // in TLS 1.3, the ticket follows the handshake
	}()

	server := tls.Server(serverSide, config)
	_, err := server.Write([]byte{0})
	serverSide.Close()
	<-done
	return server.ConnectionState(), err
}

// bufferedPipe is like [net.Pipe], but both sides can write at the same time, as they do in TLS 1.3.
func bufferedPipe() (a, b net.Conn) {
	a, fromA := net.Pipe()
	b, fromB := net.Pipe()

	relay := func(to, from net.Conn) {
		defer to.Close()
		io.Copy(to, from)
	}
	go relay(fromA, fromB)
	go relay(fromB, fromA)
	return a, b
}

// session is a client that keeps its first ticket, and offers it in each handshake.
type session struct {
	t      *testing.T
	config *tls.Config
	first  *tls.ClientSessionState
}

// begin runs a client's first handshake.
func begin(t *testing.T, node *testNode, config *tls.Config) *session {
	t.Helper()
	s := &session{t: t, config: config}
	config.InsecureSkipVerify = true
	config.ClientSessionCache = s

	// A client discards its session when the server's certificate expires. These tests are about the server's decision.
	start := time.Now()
	config.Time = func() time.Time { return start }

	if _, err := node.handshake(config); err != nil || s.first == nil {
		t.Fatalf("got no ticket from %s; the error is %v", node.name, err)
	}
	return s
}

func (s *session) Get(string) (*tls.ClientSessionState, bool) { return s.first, s.first != nil }

func (s *session) Put(_ string, state *tls.ClientSessionState) {
	if s.first == nil {
		s.first = state
	}
}

// resumesOn reports whether a node resumes the session. The handshake must succeed either way.
func (s *session) resumesOn(node *testNode) bool {
	s.t.Helper()
	state, err := node.handshake(s.config)
	if err != nil {
		s.t.Fatalf("the handshake with %s fails: %v", node.name, err)
	}
	return state.DidResume
}

// keyName returns the name of the key that has encrypted the ticket.
func (s *session) keyName() [nameSize]byte {
	ticket, _, _ := s.first.ResumptionState()
	return [nameSize]byte(ticket)
}

// newCertificate returns a self-signed certificate that expires in 24 hours.
func newCertificate(t *testing.T, name string) tls.Certificate {
	t.Helper()
	return testutil.Must(tls.LoadX509KeyPair(testutil.WriteCertificate(t, t.TempDir(), name)))
}

func trusting(certificates ...tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate.Leaf)
	}
	return pool
}

// forEachVersion runs a test in virtual time, once with TLS 1.2 and once with TLS 1.3.
func forEachVersion(t *testing.T, test func(t *testing.T, version uint16)) {
	t.Helper()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, version) })
		})
	}
}
