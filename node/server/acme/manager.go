// Package acme gets certificates from Let's Encrypt, or from another certificate authority (CA) that speaks
// ACME (RFC 8555), for all nodes together.
//
// The nodes share certificates and challenges in Redis, encrypted with the cluster key. So one node orders a
// certificate, and any node can answer the CA's challenges. Each node keeps its certificates in memory: it serves them
// while Redis or the CA is down. With [NewEncryptedDirectory], it does so even after a restart. A single node can use a
// [Directory] instead of Redis, and a cluster imports what it lacks from such a directory: see [Options.Plain].
//
// The package autocert of golang.org/x/crypto is not enough: with it, several nodes can renew a certificate at the same
// time, and its errors do not say why a challenge failed.
//
// Its tests with a node are in tests/node/protocols, and those with Pebble in tests/system/interop/protocols.
package acme

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/deadline"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// loadTimeout is how long a starting node waits for the store to return the certificates.
	loadTimeout = time.Second
	// checkInterval is how often a node compares its certificates with the store.
	checkInterval = 10 * time.Second
	// firstCheckInterval replaces checkInterval while there is no certificate.
	firstCheckInterval = time.Second

	// orderTimeout bounds one attempt to get a certificate.
	orderTimeout = 5 * time.Minute
	// orderLockTime is when the lock of a domain expires if its node has crashed. A running order extends it.
	orderLockTime = 15 * time.Second
)

// Manager holds and renews the certificates of one node. It is safe for concurrent use.
type Manager struct {
	options   Options
	store     *store
	disk      *store // nil without Options.Disk; has no locks
	tokens    *tokens
	authority atomic.Pointer[authority] // replaced with the key or the account

	accountMu    sync.Mutex              // held while key, account and authority change
	key          secret.String           // see Options.Key
	account      atomic.Pointer[account] // nil without Options.IsCluster, and while a cluster has none
	plainAccount atomic.Pointer[account] // found in Options.Plain, or nil

	// order gets a new certificate from the authority. Tests replace it.
	order orderFunc

	selfSigned *tls.Certificate // served until a real certificate is available

	domainsChanged chan struct{} // wakes up Run; capacity 1

	mu      sync.RWMutex
	domains []*domainState // in the order of the configuration; replaced, never modified
	byName  map[string]*domainState
}

// orderFunc is the type of [authority.order].
type orderFunc func(ctx context.Context, domain string, countAttempt func() error) (*tls.Certificate, error)

// domainState is what a node knows about a domain. Only one goroutine changes it.
type domainState struct {
	name         string
	certificate  atomic.Pointer[tls.Certificate] // nil until there is one
	attempts     atomic.Pointer[attempts]        // never nil
	diskFailure  lastFailure                     // of the last sync with the disk
	storeFailure lastFailure                     // of the store in the last check

	needsPlain       bool                            // Options.Plain has yet to be read
	plainCertificate atomic.Pointer[tls.Certificate] // found in Options.Plain, or nil
}

func newDomainState(name string) *domainState {
	d := &domainState{name: name}
	d.attempts.Store(&attempts{})
	return d
}

// served returns the certificate that clients get, or nil if there is none.
func (d *domainState) served() *tls.Certificate {
	return cmp.Or(d.certificate.Load(), d.plainCertificate.Load())
}

// shouldOrder reports whether a certificate is due, and the pause after the last attempt is over.
func (d *domainState) shouldOrder() bool {
	return isDue(d.certificate.Load()) && d.attempts.Load().isPauseOver()
}

// checkInterval returns the time between two checks of the domain.
func (d *domainState) checkInterval() time.Duration {
	if d.certificate.Load() == nil {
		return firstCheckInterval
	}
	return checkInterval
}

// Options configure a [Manager].
type Options struct {
	// Domains must not be empty. Each domain gets a certificate of its own. [Manager.SetDomains] replaces them.
	Domains []string

	// These are the settings email, directory_url and ca_file of server.tls.acme.
	Email        string
	DirectoryURL string
	Roots        *x509.CertPool // nil for the system roots

	Values sealed.Values // shared by all nodes; includes private keys
	Locks  Locks
	Key    secret.String // the cluster key, or the key from [OpenDirectory]
	Log    zerolog.Logger

	// Disk is a directory, or nil. It keeps a copy of the certificates and the attempts, and its errors appear in
	// [Manager.Statuses]. For a node without Redis, it is the same as Values.
	Disk sealed.Values

	// IsCluster means that Values and Disk are encrypted, and also hold the account of the cluster. A single node
	// with a cluster key is a cluster of one.
	IsCluster bool
	// Plain is the directory of a cluster's Disk without the encryption, or nil. If a single node has left its account
	// and certificates there, the cluster imports those that it lacks, and encrypts them.
	Plain *Directory

	// HasHTTPPort selects the http-01 challenge, see [Manager.HTTPChallenge]. Otherwise, tls-alpn-01 is used.
	HasHTTPPort bool
	// Dial connects to port 80 or 443 of a domain for the self-check. The default is a [net.Dialer].
	Dial dns.DialFunc
}

// New returns a manager. It orders nothing before [Manager.Run].
func New(opts Options) (*Manager, error) {
	m := &Manager{
		options:        opts,
		store:          &store{values: opts.Values, locks: opts.Locks, authority: opts.DirectoryURL},
		domainsChanged: make(chan struct{}, 1),
	}
	if opts.Disk != nil {
		m.disk = &store{values: opts.Disk, authority: opts.DirectoryURL}
	}
	m.SetDomains(opts.Domains)
	for _, d := range m.domains {
		d.needsPlain = opts.Plain != nil
	}
	m.tokens = newTokens(m.store)
	m.order = func(ctx context.Context, domain string, countAttempt func() error) (*tls.Certificate, error) {
		return m.authority.Load().order(ctx, domain, countAttempt)
	}

	if err := m.UseKey(opts.Key); err != nil {
		return nil, err
	}

	selfSigned, err := newSelfSigned()
	if err != nil {
		return nil, err
	}
	m.selfSigned = selfSigned
	return m, nil
}

// SetDomains replaces the domains. Those that stay are not affected. A removed domain is no longer served or ordered,
// but its certificate stays in the store, because other nodes may still have the domain.
func (m *Manager) SetDomains(names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	var domains []*domainState
	byName := map[string]*domainState{}
	for _, name := range names {
		if byName[name] == nil {
			byName[name] = cmp.Or(m.byName[name], newDomainState(name))
			domains = append(domains, byName[name])
		}
	}
	m.domains = domains
	m.byName = byName

	select {
	case m.domainsChanged <- struct{}{}:
	default:
	}
}

func (m *Manager) allDomains() []*domainState {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.domains
}

// Challenge returns the certificate that answers a tls-alpn-01 challenge. Call it for a handshake for which
// [IsChallenge] is true.
func (m *Manager) Challenge(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	return m.authority.Load().answerTLS(hello)
}

// Load reads the certificates from the disk, and from Redis for at most a second. A disk that hangs adds storeTimeout.
// Call it before the first request.
func (m *Manager) Load() {
	var loading sync.WaitGroup
	defer loading.Wait()

	for _, d := range m.allDomains() {
		loading.Go(func() {
			// The disk and Redis have separate timeouts, because each must stand in for the other.
			m.syncWithDisk(context.Background(), d)

			ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
			defer cancel()
			_ = m.syncWithCluster(ctx, d) // Run tries again, and reports the error

			m.syncWithDisk(context.Background(), d)
		})
	}
}

// Run gets a certificate for each domain and renews it in time. It blocks until ctx is canceled.
func (m *Manager) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	// Each domain has its own goroutine, so that one that fails delays no other.
	cancels := map[*domainState]context.CancelFunc{}
	for {
		domains := m.allDomains()
		for d, cancel := range cancels {
			if !slices.Contains(domains, d) {
				cancel()
				delete(cancels, d)
			}
		}
		for _, d := range domains {
			if cancels[d] == nil {
				domainCtx, cancel := context.WithCancel(ctx)
				cancels[d] = cancel
				running.Go(func() { m.keepCertificate(domainCtx, d) })
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-m.domainsChanged:
		}
	}
}

// keepCertificate keeps the certificate of one domain up to date, until ctx is canceled.
func (m *Manager) keepCertificate(ctx context.Context, d *domainState) {
	if d.served() == nil {
		m.options.Log.Warn().Str("domain", d.name).Msg("no certificate yet, clients receive an invalid one")
	}

	for ctx.Err() == nil {
		err := m.syncWithStore(ctx, d)
		mayBeInterrupted := isDue(d.certificate.Load()) && d.attempts.Load().lacksResult()
		if err == nil && (d.shouldOrder() || mayBeInterrupted) {
			err = m.renew(ctx, d)
		}
		if ctx.Err() == nil && d.storeFailure.set(err) {
			m.options.Log.Error().Err(err).Str("domain", d.name).Msg("certificate store failed, orders are suspended")
		}

		deadline.Sleep(ctx, d.checkInterval())
	}
}

// renew makes one attempt to order a certificate, unless another node is making one. It returns only errors of the
// store. The result of the order is in the domain's attempts.
func (m *Manager) renew(ctx context.Context, d *domainState) error {
	hasLock, err := m.store.lock(ctx, d.name, orderLockTime)
	if !hasLock {
		return err
	}
	unlock := m.store.keepLock(d.name, orderLockTime)
	defer unlock()

	// Another node may have made an attempt before this one had the lock.
	if err := m.syncWithStore(ctx, d); err != nil {
		return err
	}

	// A running attempt would have the lock. The version stays, so a result that arrives after all still wins.
	record := *d.attempts.Load()
	if record.lacksResult() {
		record.Failure = interrupted
		d.attempts.Store(&record)
	}

	if !d.shouldOrder() {
		return nil
	}
	return m.attempt(ctx, d)
}

// attempt orders a certificate, and records the result. The caller holds the domain's lock. It returns only errors of
// the store.
func (m *Manager) attempt(ctx context.Context, d *domainState) error {
	// The attempt counts from the moment at which it costs something at the CA, so an earlier restart causes no pause.
	begin := sync.OnceFunc(func() { d.attempts.Store(new(d.attempts.Load().begun())) })
	countAttempt := func() error {
		begin()
		return m.syncWithStore(ctx, d)
	}

	orderCtx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	certificate, err := m.order(orderCtx, d.name, countAttempt)
	if err != nil && ctx.Err() != nil {
		return nil // this node is stopping, or the domain was removed
	}

	minPause := retryAfter(err)
	if err == nil {
		m.options.Log.Info().Str("domain", d.name).Msg("certificate ordered")
		err = m.installOrdered(d, certificate)
		minPause = longPause // after an error here, the next certificate would be no better
	}

	begin() // an earlier error needs a pause too, or the nodes would call a CA that is down every second
	record := d.attempts.Load()
	result := record.succeeded()
	if err != nil {
		result = record.failed(err, minPause)
		m.options.Log.Error().
			Str("error", result.Failure).
			Str("domain", d.name).
			Stringer("retry_in", result.Pause).
			Msg("cannot get a certificate")
	}
	d.attempts.Store(&result)
	return m.syncWithStore(context.WithoutCancel(ctx), d) // a node that is stopping must not lose the certificate
}

// installOrdered serves a new certificate if it is usable. It returns an error if the domain still needs another one.
func (m *Manager) installOrdered(d *domainState, certificate *tls.Certificate) error {
	if err := checkUsable(certificate, d.name); err != nil {
		return err
	}

	m.install(d, certificate)
	if isDue(certificate) {
		return errors.New("the new certificate is already due for renewal; check the clock of the node")
	}
	return nil
}
