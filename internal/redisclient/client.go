// Package redisclient connects a node to the Redis that all nodes share. The limiter keeps its buckets there, and other
// parts of the gateway keep [Values].
package redisclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/dns"
)

const (
	// MinConns is how many connections stay open, even when they are not used.
	MinConns = 4
	// MaxConns is one connection for each worker of the three [Batcher]s: rates, permits and lockouts. If all workers
	// are busy, a call that is not batched waits for a connection, for at most the timeout.
	MaxConns = 3 * MinConns

	minDialTimeout = 100 * time.Millisecond
	// staleDNSDelay is how long a new connection waits for DNS before it uses the previous addresses of a name.
	staleDNSDelay = 50 * time.Millisecond
	// setupRoundTrips cover TCP, TLS 1.2, HELLO, a script that Redis does not know yet, and two to spare.
	setupRoundTrips = 8
	keepAlive       = 30 * time.Second
	// clusterReload is how often the client reads which server of a Redis Cluster has which buckets. It gets no
	// message when a server fails.
	clusterReload = time.Second
	// maxElements and maxBytes bound the array and string lengths that Redis may announce.
	maxElements, maxBytes = 1 << 20, 8 << 20
)

// Client calls Redis. It never retries a call, and gives up after the timeout. By default, go-redis would do neither.
type Client struct {
	redis.UniversalClient
	Prefix  string        // prefix of all keys
	Timeout time.Duration // for a call
	// SetupTimeout is for calls that no request waits for. It allows for a new connection with its handshakes.
	SetupTimeout time.Duration

	mode     string // see [Config.Mode]
	addrs    string // for messages
	resolver *dns.Resolver
}

// DialFunc opens a connection.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// New returns a client, or nil if the configuration has no address. It does not wait for Redis. dial can be nil. The
// caller must call Close.
func New(cfg Config, dial DialFunc) (*Client, error) {
	return newClient(cfg, dial, dns.System)
}

func newClient(cfg Config, dial DialFunc, lookUp dns.LookupFunc) (*Client, error) {
	if !cfg.Enabled() {
		return nil, nil //nolint:nilnil // there is no Redis
	}
	cfg, err := cfg.expandURL()
	if err != nil {
		return nil, err
	}
	logging.Disable() // it would write a line to stderr for each failed connection

	resolver := dns.NewResolver(lookUp, staleDNSDelay)
	client, err := connect(cfg, dial, resolver)
	if err != nil {
		resolver.Close()
		return nil, err
	}
	return &Client{
		UniversalClient: client,
		Prefix:          cfg.KeyPrefix + ":",
		Timeout:         cfg.timeout(),
		SetupTimeout:    setupRoundTrips * cfg.dialTimeout(),
		mode:            cfg.Mode,
		addrs:           strings.Join(cfg.addresses(), ", "),
		resolver:        resolver,
	}, nil
}

// Close closes all connections, and cancels running lookups.
func (c *Client) Close() error {
	defer c.resolver.Close()
	return c.UniversalClient.Close()
}

// dialTimeout grows with the timeout of a call. Otherwise, no setting could make a distant or busy Redis usable.
func (c Config) dialTimeout() time.Duration { return max(c.timeout(), minDialTimeout) }

func connect(cfg Config, dial DialFunc, resolver *dns.Resolver) (redis.UniversalClient, error) {
	encryption, err := cfg.TLS.config()
	if err != nil {
		return nil, err
	}
	timeout := cfg.dialTimeout() // for a connection; contexts carry the shorter timeout
	if dial == nil {
		dial = resolver.Dialer((&net.Dialer{Timeout: timeout, KeepAlive: keepAlive}).DialContext)
	}
	o := &redis.UniversalOptions{
		Addrs:                    cfg.addresses(),
		MasterName:               cfg.MasterName,
		DB:                       cfg.DB,
		Protocol:                 2,
		Username:                 cfg.Username,
		Password:                 string(cfg.Password),
		SentinelUsername:         cfg.SentinelUsername,
		SentinelPassword:         string(cfg.SentinelPassword),
		Dialer:                   safeDialer(dial, encryption, timeout),
		TLSConfig:                encryption,
		MaxRetries:               -1,
		DialerRetries:            1,
		DialTimeout:              staleDNSDelay + 2*timeout, // for DNS, TCP and TLS
		ReadTimeout:              timeout,
		WriteTimeout:             timeout,
		PoolTimeout:              cfg.timeout(),
		ContextTimeoutEnabled:    true,
		PoolSize:                 MaxConns,
		MinIdleConns:             MinConns,
		PipelinePoolSize:         -1, // pipelines use the prepared connections
		DisableIdentity:          true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
	switch cfg.Mode {
	case ModeSentinel:
		failover := o.Failover()
		// Enough to find out twice that a sentinel hangs, to ask all of them, and to connect to the master.
		failover.DialTimeout = 2*staleDNSDelay + 5*timeout
		return redis.NewFailoverClient(failover), nil
	case ModeCluster:
		cluster := o.Cluster()
		cluster.MaxRedirects = 3 // a server that redirects a call has not executed it
		cluster.ClusterStateReloadInterval = clusterReload
		cluster.MinRetryBackoff = time.Millisecond
		cluster.MaxRetryBackoff = 2 * time.Millisecond
		return redis.NewClusterClient(cluster), nil
	}
	return redis.NewClient(o.Simple()), nil
}

// safeDialer adds TLS, if it is configured, and checks replies.
func safeDialer(dial DialFunc, encryption *tls.Config, timeout time.Duration) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		discardUnsentOnClose(conn)
		socket, isSocket := conn.(syscall.Conn)
		if encryption != nil {
			own := encryption.Clone()
			if own.ServerName == "" {
				own.ServerName, _, _ = net.SplitHostPort(addr)
			}
			encrypted := tls.Client(conn, own)
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			if err := encrypted.HandshakeContext(ctx); err != nil {
				_ = conn.Close()
				if IsTimeout(err) || errors.As(err, &tls.RecordHeaderError{}) {
					// A plain Redis waits for the end of a line.
					err = fmt.Errorf("%w: %w", errNoTLS, err)
				}
				return nil, err
			}
			conn = encrypted
		}
		checked := &replyChecker{Conn: conn}
		if isSocket {
			return &socketConn{Conn: checked, socket: socket, isTLS: encryption != nil}, nil
		}
		return checked, nil
	}
}

var errNoTLS = errors.New("the server accepted the connection, but did not complete the TLS handshake")

var errClosedWithoutReply = errors.New("the server closed a new connection without a reply")

var errReplyTooLarge = fmt.Errorf("redis announces a reply of more than %d elements or %d bytes", maxElements, maxBytes)

// replyChecker fails if Redis announces a reply that is too large. The client would allocate the memory for it at once,
// which can end the process.
type replyChecker struct {
	net.Conn

	hasReplied bool // whether Redis has sent anything

	kind   byte // first byte of the current line: * for an array, $ for a string; 0: between two lines
	length int  // the length that the line announces
	skip   int  // bytes of a string that are still to come
}

// Read implements [net.Conn].
func (c *replyChecker) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.check(b[:n]) {
		return 0, errReplyTooLarge
	}
	c.hasReplied = c.hasReplied || n > 0
	if !c.hasReplied && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) {
		return 0, fmt.Errorf("%w: %w", errClosedWithoutReply, err)
	}
	return n, err
}

func (c *replyChecker) check(b []byte) bool {
	for len(b) > 0 {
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
		case next == '-':
			c.length = -maxBytes // -1 is a missing value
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
	Enabled    bool   `yaml:"enabled"`
	CAFile     string `yaml:"ca_file" is:"file"`   // PEM; empty: the certificate authorities of the system
	CertFile   string `yaml:"cert_file" is:"file"` // PEM; empty: no client certificate
	KeyFile    string `yaml:"key_file" is:"file"`  // PEM; the private key for CertFile
	ServerName string `yaml:"server_name"`         // in the certificate of the server; empty: the host of the address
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

// config reads the files. It returns nil without encryption.
func (c TLSConfig) config() (*tls.Config, error) {
	if !c.Enabled {
		return nil, nil
	}
	roots, err := certfile.ReadRoots(c.CAFile)
	if err != nil {
		return nil, check.Errorf("tls.ca_file", "%w", err)
	}
	out := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: c.ServerName, RootCAs: roots}
	if c.CertFile != "" {
		own, err := certfile.NewReloader(c.CertFile, c.KeyFile, nil)
		if err != nil {
			return nil, check.Errorf("tls.cert_file", "%w", err)
		}
		out.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own.Certificate(), nil }
	}
	return out, nil
}
