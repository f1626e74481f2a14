// Package acme gets certificates from Let's Encrypt, or from another certificate authority (CA) that speaks
// ACME (RFC 8555), for all nodes together.
//
// The nodes share certificates and challenges in Redis, encrypted with the cluster key. So one node orders a
// certificate, and any node can answer the CA's challenges. Each node keeps its certificates in memory: it serves them
// while Redis or the CA is down. A single node can use a [Directory] instead of Redis.
//
// The package autocert of golang.org/x/crypto is not enough: with it, several nodes can renew a certificate at the same
// time, and its errors do not say why a challenge failed.
package acme

import (
	"context"
	"crypto/tls"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// loadTimeout is how long a node waits for its certificates before the first request.
	loadTimeout = time.Second
	// checkTime is how often a node compares its certificates with the store.
	checkTime = 10 * time.Second
	// firstCheckTime replaces checkTime while there is no certificate.
	firstCheckTime = time.Second

	// orderTimeout is how long a node tries to get a certificate.
	orderTimeout = 10 * time.Minute
	// secondOrderTime is how long it waits after the first failure. A load balancer may need that long until it
	// forwards requests to the node.
	secondOrderTime = time.Minute
	// retryTime is the cluster-wide backoff after two failures. Let's Encrypt allows five per hour. It must be longer
	// than orderTimeout.
	retryTime = 30 * time.Minute
)

// Manager has the certificates of one node. It is safe for concurrent use.
type Manager struct {
	options   Options
	store     *store
	authority atomic.Pointer[authority]                                          // changes with the key
	order     func(ctx context.Context, domain string) (*tls.Certificate, error) // tests replace it

	selfSigned *tls.Certificate // served until a real certificate is available

	mu           sync.RWMutex
	certificates map[string]*tls.Certificate // by domain
}

// Options configure a [Manager].
type Options struct {
	Domains []string // each gets a certificate of its own
	// The keys of the same names in server.tls.acme.
	Email, DirectoryURL, CAFile string

	Values sealed.Values // shared by all nodes; includes private keys
	Locks  Locks
	Key    secret.String // the cluster key, or the key from [OpenDirectory]
	Log    zerolog.Logger
	// HasHTTPPort asks for challenges over HTTP, see [Manager.HTTPChallenge]. Otherwise they arrive over TLS.
	HasHTTPPort bool
}

// New returns a manager. It orders nothing before [Manager.Run].
func New(o Options) (*Manager, error) {
	m := &Manager{
		options:      o,
		store:        &store{values: o.Values, locks: o.Locks, authority: o.DirectoryURL},
		certificates: map[string]*tls.Certificate{},
	}
	m.order = func(ctx context.Context, domain string) (*tls.Certificate, error) {
		return m.authority.Load().order(ctx, domain)
	}
	err := m.UseKey(o.Key)
	if err != nil {
		return nil, err
	}
	if m.selfSigned, err = newSelfSigned(o.Domains[0]); err != nil {
		return nil, err
	}
	return m, nil
}

// UseKey replaces the cluster key.
func (m *Manager) UseKey(key secret.String) error {
	a, err := newAuthority(m.options, m.store, key)
	if err == nil {
		m.authority.Store(a)
	}
	return err
}

// Certificate returns the certificate of a domain, and nil if there is none yet. It never waits for an order.
func (m *Manager) Certificate(domain string) *tls.Certificate {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.certificates[strings.ToLower(domain)]
}

// AnyCertificate returns a certificate for clients that name no domain, such as health checks.
func (m *Manager) AnyCertificate() *tls.Certificate {
	for _, domain := range m.options.Domains {
		if certificate := m.Certificate(domain); certificate != nil {
			return certificate
		}
	}
	return m.selfSigned
}

// Challenge returns the answer to a handshake for which [IsChallenge] is true.
func (m *Manager) Challenge(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	return m.authority.Load().answerTLS(hello)
}

// Load reads the certificates that other nodes have ordered, for at most a second. Call it before the first request.
func (m *Manager) Load() {
	ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
	defer cancel()
	for _, domain := range m.options.Domains {
		m.compareWithStore(ctx, domain)
	}
}

// Run gets a certificate for each domain and renews it in time. It ends with ctx.
func (m *Manager) Run(ctx context.Context) {
	var running sync.WaitGroup
	for _, domain := range m.options.Domains {
		running.Go(func() { m.keepCertificate(ctx, domain) })
	}
	running.Wait()
}

func (m *Manager) keepCertificate(ctx context.Context, domain string) {
	if m.Certificate(domain) == nil {
		m.options.Log.Warn().Str("domain", domain).Msg("no certificate yet, clients receive a self-signed one")
	}
	for ctx.Err() == nil {
		if m.compareWithStore(ctx, domain) && isDue(m.Certificate(domain)) && m.store.lock(ctx, domain, retryTime) {
			m.renew(ctx, domain)
		}
		if m.Certificate(domain) == nil {
			deadline.Sleep(ctx, firstCheckTime)
		} else {
			deadline.Sleep(ctx, checkTime)
		}
	}
}

// compareWithStore makes sure that this node and the store have the same certificate, the newer one. Redis may have
// lost it. It returns false if the store cannot be reached.
func (m *Manager) compareWithStore(ctx context.Context, domain string) bool {
	text, err := m.store.get(ctx, domain)
	if err != nil {
		return false
	}
	stored := decode(text)
	own := m.Certificate(domain)
	switch {
	case isNewer(stored, own):
		m.use(domain, stored)
	case isNewer(own, stored):
		text, err := encode(own)
		return err == nil && m.store.put(ctx, domain, text) == nil
	}
	return true
}

func (m *Manager) use(domain string, certificate *tls.Certificate) {
	m.mu.Lock()
	m.certificates[domain] = certificate
	m.mu.Unlock()
	m.options.Log.Info().Str("domain", domain).Time("expires", expiry(certificate)).Msg("certificate loaded")
}

// renew orders a certificate. This node has the lock, which stays until retryTime has passed if the certificate is due
// even then: after two failures, or if the clock is wrong.
func (m *Manager) renew(ctx context.Context, domain string) {
	orderCtx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	if !m.replace(orderCtx, domain, secondOrderTime) && deadline.Sleep(orderCtx, secondOrderTime) {
		m.replace(orderCtx, domain, retryTime)
	}
	if ctx.Err() != nil || !isDue(m.Certificate(domain)) {
		m.store.unlock(domain)
	}
}

// replace returns false after a failure. The log says why, and when the next order follows.
func (m *Manager) replace(ctx context.Context, domain string, next time.Duration) bool {
	// Another node may have ordered a certificate before this one had the lock.
	if m.compareWithStore(ctx, domain) && !isDue(m.Certificate(domain)) {
		return true
	}
	certificate, err := m.order(ctx, domain)
	if err != nil {
		if !errors.Is(err, context.Canceled) { // this node stops
			err = certfile.WithAdvice(err, "server.tls.acme.ca_file")
			m.options.Log.Error().Err(err).Str("domain", domain).Stringer("retry_in", next).Msg("cannot get a certificate")
		}
		return false
	}
	m.options.Log.Info().Str("domain", domain).Msg("certificate ordered")
	m.use(domain, certificate)
	m.compareWithStore(ctx, domain)
	return true
}
