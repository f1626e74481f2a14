package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/internal/sealed"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

const (
	// loadTimeout is how long a starting node waits for the store to return the certificates.
	loadTimeout = time.Second

	// maxSyncs is how many domains of a node sync with the store at the same time. The limits need the other
	// connections to Redis.
	maxSyncs = 4
	// maxCASessions is how many domains of a node talk to the CA at the same time. Let's Encrypt limits the calls of an
	// address, with bursts of ten for some of them.
	maxCASessions = 8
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

	syncs      semaphore // of maxSyncs
	caSessions semaphore // of maxCASessions

	selfSigned *tls.Certificate // served until a real certificate is available

	domainsChanged chan struct{} // wakes up Run; capacity 1

	mu           sync.RWMutex
	domains      []*domainState // in the order of the configuration; replaced, never modified
	byName       map[string]*domainState
	domainsAdded int // since the start
}

// orderFunc is the type of [authority.order].
type orderFunc func(ctx context.Context, request *orderRequest) (*tls.Certificate, error)

// Options configure a [Manager].
type Options struct {
	// Domains must not be empty. Each domain gets a certificate of its own. [Manager.SetDomains] replaces them.
	Domains []string

	// These are the settings of server.tls.acme.
	Email           string
	DirectoryURL    string
	Roots           *x509.CertPool // from ca_file; nil for the system roots
	Profile         string
	ExternalAccount ExternalAccount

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
	// Transport connects to the CA. The default uses Roots and HTTPS_PROXY.
	Transport http.RoundTripper
}

// ExternalAccount binds the ACME account to a customer of the CA (RFC 8555, section 7.3.4). The zero value binds none.
type ExternalAccount struct {
	KeyID   string
	HMACKey []byte
}

// New returns a manager. It orders nothing before [Manager.Run].
func New(opts Options) (*Manager, error) {
	if opts.Dial == nil {
		opts.Dial = new(net.Dialer).DialContext
	}
	if opts.Transport == nil {
		opts.Transport = newTransport(opts.Roots)
	}

	m := &Manager{
		options:        opts,
		store:          &store{values: opts.Values, locks: opts.Locks, authority: opts.DirectoryURL},
		syncs:          make(semaphore, maxSyncs),
		caSessions:     make(semaphore, maxCASessions),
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
	m.order = func(ctx context.Context, request *orderRequest) (*tls.Certificate, error) {
		return m.authority.Load().order(ctx, request)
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
		if byName[name] != nil {
			continue
		}

		d := m.byName[name]
		if d == nil {
			// The fractions of the multiples of the golden ratio are spread evenly, however many there are.
			_, phase := math.Modf(float64(m.domainsAdded) * math.Phi)
			m.domainsAdded++
			d = newDomainState(name, phase)
		}
		byName[name] = d
		domains = append(domains, d)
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
