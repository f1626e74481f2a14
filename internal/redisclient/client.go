// Package redisclient connects a node to the Redis that all nodes share. The limiter keeps its buckets there, and other
// parts of the gateway keep [Values].
//
// Its tests with real servers, Sentinel and Redis Cluster are in tests/integration.
package redisclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
	"github.com/go-api-gateway-pro/gateway/internal/rawsock"
)

const (
	// MinConns is how many connections stay open, even when they are not used.
	MinConns = 4
	// MaxConns is the size of the connection pool. The gateway has four [Batcher]s (for rates, quotas, permits and
	// lockouts) with MinConns workers each, and every worker needs a connection. If all workers are busy, a call that
	// is not batched waits for a connection.
	MaxConns = 4 * MinConns

	// minDialTimeout is the least time that a new connection gets, however short the timeout of a call is.
	minDialTimeout = 100 * time.Millisecond
	// staleDNSDelay is how long a new connection waits for DNS before it uses the previous addresses of a name.
	staleDNSDelay = 50 * time.Millisecond
	// setupRoundTrips is how many round trips [Client.SetupTimeout] allows. They cover the TCP and TLS 1.2 handshakes,
	// HELLO and resending a script after NOSCRIPT, with two to spare.
	setupRoundTrips = 8
	// keepAlive is the interval of TCP keep-alive probes.
	keepAlive = 30 * time.Second
	// clusterReload is how often the client reloads the slot map of a Redis Cluster. It must poll, because Redis does
	// not notify clients of a failover.
	clusterReload = time.Second

	// maxElements and maxBytes bound the array and string lengths that Redis may announce.
	maxElements = 1 << 20
	maxBytes    = 8 << 20
)

// Client is a go-redis client that never retries a call, and gives up when the call's timeout expires. Both differ from
// the defaults of go-redis.
type Client struct {
	redis.UniversalClient

	// Prefix begins all keys. It includes the colon.
	Prefix string
	// Timeout is how long a request waits for a call, unless this node is behind.
	Timeout time.Duration
	// SetupTimeout is the timeout for calls that no request waits for. It allows for a new connection with its
	// handshakes.
	SetupTimeout time.Duration

	mode     string // see [Config.Mode]
	addrs    string // the configured addresses, for error messages
	resolver *dns.Resolver
	lag      LagFunc

	// generation is raised to retire all connections. Each finishes its current call, and is then replaced.
	generation *atomic.Int64
	// connectAgain returns another client for the same Redis, with connections of its own.
	connectAgain func() redis.UniversalClient

	// hidesShards means that the server has refused a script for keys in several hash slots, see [Client.HasShards].
	hidesShards atomic.Bool

	// unreadable maps each key whose last read has failed to its [scanPage], see [Client.readOrRepair].
	unreadable sync.Map
}

// DialFunc opens a connection.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// New returns a client, or nil if the configuration has no address. It does not wait for Redis. If dial is nil, the
// client opens ordinary TCP connections. If lag is nil, the node is never behind. The caller must call [Client.Close].
func New(cfg Config, dial DialFunc, lag LagFunc) (*Client, error) {
	return newClient(cfg, dial, lag, dns.System, net.DefaultResolver.LookupAddr)
}

func newClient(
	cfg Config, dial DialFunc, lag LagFunc, lookUp dns.LookupFunc, reverse dns.ReverseFunc,
) (*Client, error) {
	if !cfg.Enabled() {
		return nil, nil // there is no Redis
	}
	if lag == nil {
		lag = noLag
	}

	cfg, err := cfg.expandURL()
	if err != nil {
		return nil, err
	}

	logging.Disable() // go-redis would write a line to stderr for each failed connection

	encryption, err := cfg.TLS.config()
	if err != nil {
		return nil, err
	}

	resolver := dns.NewResolver(dns.Options{
		Lookup:                 lookUp,
		Reverse:                reverse,
		StaleDelay:             staleDNSDelay,
		DistrustAfterDialError: true,
	})
	d := &dialer{
		open:       dial,
		encryption: encryption,
		hostNames:  cfg.hostNames(),
		timeout:    cfg.dialTimeout(),
		resolver:   resolver,
		generation: new(atomic.Int64),
		lag:        lag,
	}
	if d.open == nil {
		d.open = resolver.Dialer(d.dialIP)
	}
	open := func() redis.UniversalClient { return connect(cfg, d) }

	return &Client{
		UniversalClient: open(),
		Prefix:          cfg.KeyPrefix + ":",
		Timeout:         cfg.timeout(),
		SetupTimeout:    setupRoundTrips * cfg.dialTimeout(),
		mode:            cfg.Mode,
		addrs:           strings.Join(cfg.addresses(), ", "),
		resolver:        resolver,
		lag:             lag,
		generation:      d.generation,
		connectAgain:    open,
	}, nil
}

// replaceConns retires all connections, but only if a new one works. After a change of the password, or at Redis's
// maxclients, the old connections are the only ones that do. It then returns the error of the new connection.
func (c *Client) replaceConns(ctx context.Context) error {
	other := c.connectAgain()
	defer other.Close()

	ctx, cancel := c.WithTimeout(ctx, c.SetupTimeout)
	defer cancel()

	if err := other.Ping(ctx).Err(); err != nil {
		return err
	}

	c.generation.Add(1)
	return nil
}

// Close closes all connections, and cancels running DNS lookups.
func (c *Client) Close() error {
	defer c.resolver.Close()
	return c.UniversalClient.Close()
}

// LookupFailure says why a host name that the client uses does not resolve, although its last known addresses may still
// work. It returns "" if all names resolve, or if c is nil.
func (c *Client) LookupFailure() string {
	if c == nil {
		return ""
	}

	var failures []string
	for _, state := range c.resolver.Unresolved() {
		failures = append(failures, state.Err.Error())
	}
	slices.Sort(failures)
	return strings.Join(failures, "; ")
}

// dialTimeout returns the timeout for each step of opening a connection, and for each reply on it. It is at least
// redis.timeout_ms, so that raising that setting also gives a distant or busy Redis more time for handshakes.
func (c Config) dialTimeout() time.Duration { return max(c.timeout(), minDialTimeout) }

// connect returns the go-redis client for the configured mode.
//
// The timeouts of go-redis cannot be extended while the node is behind, so they include maxPatience from the start.
// The shorter timeouts of [dialer], [patientConn], [Client.WithTimeout] and [Health.Await] normally end a wait first.
// They do not end a write, which blocks only if Redis has left the whole socket buffer unread.
func connect(cfg Config, d *dialer) redis.UniversalClient {
	options := &redis.UniversalOptions{
		Addrs:                    cfg.addresses(),
		MasterName:               cfg.MasterName,
		DB:                       cfg.DB,
		Protocol:                 2,
		Username:                 cfg.Username,
		Password:                 string(cfg.Password),
		SentinelUsername:         cfg.SentinelUsername,
		SentinelPassword:         string(cfg.SentinelPassword),
		Dialer:                   d.dial,
		TLSConfig:                d.encryption,
		MaxRetries:               -1,
		DialerRetries:            1,
		DialTimeout:              d.totalTimeout() + maxPatience,
		ReadTimeout:              d.timeout, // patientConn extends it
		WriteTimeout:             d.timeout + maxPatience,
		PoolTimeout:              cfg.timeout() + maxPatience,
		ContextTimeoutEnabled:    true,
		PoolSize:                 MaxConns,
		MinIdleConns:             MinConns,
		PipelinePoolSize:         -1, // no separate pool: pipelines use the connections that are already open
		DisableIdentity:          true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}

	switch cfg.Mode {
	case ModeSentinel:
		failover := options.Failover()
		// Dialing includes asking the sentinels for the master. Allow enough time to wait twice for a sentinel that
		// hangs, to ask all sentinels, and to connect to the master.
		failover.DialTimeout = 2*staleDNSDelay + 5*d.timeout + maxPatience
		return redis.NewFailoverClient(failover)

	case ModeCluster:
		cluster := options.Cluster()
		cluster.MaxRedirects = 3 // following a redirect is safe: the first server has not executed the call
		cluster.ClusterStateReloadInterval = clusterReload
		cluster.MinRetryBackoff = time.Millisecond
		cluster.MaxRetryBackoff = 2 * time.Millisecond

		client := redis.NewClusterClient(cluster)
		client.OnNewNode(func(server *redis.Client) { server.AddHook(preferSlots{}) })
		return client

	default:
		return redis.NewClient(options.Simple())
	}
}

// dialer opens the connections of a client. They reject replies that are too large, and are closed when their host name
// is gone. They leave the pool once generation has changed.
type dialer struct {
	open       DialFunc      // opens a connection without TLS
	encryption *tls.Config   // nil without TLS
	hostNames  []string      // see [Config.hostNames]
	timeout    time.Duration // see [Config.dialTimeout]
	resolver   *dns.Resolver
	generation *atomic.Int64 // see [Client]
	lag        LagFunc
}

// dialIP opens a TCP connection to an address that needs no lookup.
func (d *dialer) dialIP(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := withTimeout(ctx, d.timeout, d.lag)
	defer cancel()

	tcp := net.Dialer{KeepAlive: keepAlive}
	return tcp.DialContext(ctx, network, addr)
}

// dial is the [DialFunc] for go-redis.
func (d *dialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := withTimeout(ctx, d.totalTimeout(), d.lag)
	defer cancel()

	dialedIn := d.generation.Load()
	conn, err := d.open(ctx, network, addr)
	if err != nil {
		return nil, err
	}

	discardUnsentOnClose(conn)
	socket, isSocket := conn.(syscall.Conn)
	conn = d.resolver.CloseWhenGone(addr, rawsock.Wrap(conn))

	if d.encryption != nil {
		conn, err = d.startTLS(ctx, conn, addr)
		if err != nil {
			return nil, err
		}
	}

	patient := &patientConn{Conn: &replyChecker{Conn: conn}, lag: d.lag}
	if !isSocket {
		return patient, nil // only in tests
	}
	return &socketConn{
		patientConn: patient,
		socket:      socket,
		isTLS:       d.encryption != nil,
		isRetired:   func() bool { return d.generation.Load() != dialedIn },
	}, nil
}

// totalTimeout returns the timeout for DNS, TCP and TLS together.
func (d *dialer) totalTimeout() time.Duration { return staleDNSDelay + 2*d.timeout }

// startTLS runs the TLS handshake on a new connection to addr. If that fails, it closes the connection.
func (d *dialer) startTLS(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	encrypted := tls.Client(conn, d.tlsConfigFor(addr))

	ctx, cancel := withTimeout(ctx, d.timeout, d.lag)
	defer cancel()

	if err := encrypted.HandshakeContext(ctx); err != nil {
		_ = conn.Close()

		// A timeout also suggests that the port has no TLS. Redis without TLS takes the ClientHello for the start of a
		// command, and waits for the rest instead of replying.
		if IsTimeout(err) || errors.As(err, &tls.RecordHeaderError{}) {
			err = fmt.Errorf("%w: %w", errNoTLS, err)
		}
		return nil, err
	}

	return encrypted, nil
}

var errNoTLS = errors.New("the server accepted the connection, but did not complete the TLS handshake")

var errClosedWithoutReply = errors.New("the server closed a new connection without a reply")

var errReplyTooLarge = fmt.Errorf("redis announces a reply of more than %d elements or %d bytes", maxElements, maxBytes)

// replyChecker is a connection that fails if Redis announces a reply that is too large. go-redis would allocate the
// memory for such a reply at once, which can crash the process.
type replyChecker struct {
	net.Conn

	hasReplied bool // whether Redis has sent anything

	kind   byte // the first byte of the current line, such as * for an array or $ for a string, or 0 between lines
	length int  // the length that the current line announces
	skip   int  // how many bytes of a string are still to come
}

// Read implements [net.Conn].
func (c *replyChecker) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)

	isAcceptable := c.check(b[:n])
	if !isAcceptable {
		return 0, errReplyTooLarge
	}

	c.hasReplied = c.hasReplied || n > 0
	if !c.hasReplied && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) {
		return 0, fmt.Errorf("%w: %w", errClosedWithoutReply, err)
	}

	return n, err
}

// check parses the next bytes from Redis just enough to find the lengths of arrays and strings, such as "*3\r\n" and
// "$5\r\n". It returns false if one of them is too large.
func (c *replyChecker) check(b []byte) bool {
	for len(b) > 0 {
		// Skip the contents of a string, which can be anything.
		if c.skip > 0 {
			n := min(c.skip, len(b))
			c.skip -= n
			b = b[n:]
			continue
		}

		next := b[0]
		b = b[1:]

		switch {
		case c.kind == 0:
			c.kind = next
			c.length = 0

		case next == '\n':
			if c.kind == '$' && c.length >= 0 {
				c.skip = c.length + len("\r\n")
			}
			c.kind = 0

		case c.kind != '*' && c.kind != '$':
			// Other kinds of lines announce no length.

		case next == '-':
			// "$-1" and "*-1" are null replies, with no contents to skip. The digit that follows is added to the
			// length, so start far enough below 0 that the length stays negative.
			c.length = -maxBytes

		case '0' <= next && next <= '9':
			c.length = 10*c.length + int(next-'0')
			if c.length > maxBytes || (c.kind == '*' && c.length > maxElements) {
				return false
			}
		}
	}

	return true
}

// TLSConfig encrypts the connections to Redis.
type TLSConfig struct {
	Enabled bool `yaml:"enabled"`
	// CAFile is a PEM file with the certificate authorities to trust. If it is empty, the system's are used.
	CAFile string `yaml:"ca_file" is:"file"`
	// CertFile is a PEM file with the client certificate. If it is empty, the client sends none.
	CertFile string `yaml:"cert_file" is:"file watched"`
	// KeyFile is a PEM file with the private key for CertFile.
	KeyFile string `yaml:"key_file" is:"file watched"`
	// ServerName is the name to expect in the server's certificate. It defaults to the host in the address. A
	// server that is announced by its IP address may also have a configured host name instead.
	ServerName string `yaml:"server_name"`
}

// Shorthand lets the configuration contain tls: true.
func (TLSConfig) Shorthand() string { return "enabled" }

func (c TLSConfig) validate() error {
	if c != (TLSConfig{}) && !c.Enabled {
		return check.Errorf("tls.enabled", "must be true when another key of tls is set, got false")
	}

	return check.If((c.CertFile == "") != (c.KeyFile == ""),
		"tls", "must have both cert_file and key_file or neither, got %q and %q", c.CertFile, c.KeyFile)
}

// config reads the files and returns the configuration for crypto/tls. It returns nil if TLS is not enabled.
func (c TLSConfig) config() (*tls.Config, error) {
	if !c.Enabled {
		return nil, nil
	}

	roots, err := certfile.ReadRoots(c.CAFile)
	if err != nil {
		return nil, check.Errorf("tls.ca_file", "%w", err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: c.ServerName, RootCAs: roots}

	if c.CertFile != "" {
		reloader, err := certfile.NewReloader(c.CertFile, c.KeyFile, nil)
		if err != nil {
			return nil, check.Errorf("tls.cert_file", "%w", err)
		}
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return reloader.Certificate(), nil
		}
	}

	return config, nil
}
