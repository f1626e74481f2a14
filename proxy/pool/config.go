package pool

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/certfile"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
	"github.com/go-api-gateway-pro/gateway/proxy/transport"
)

const (
	maxConnections      = 100_000
	minHealthIntervalMS = 100
	maxDurationMS       = 3_600_000

	// maxIdleTimeoutMS is the longest idle timeout that has an effect, because an older connection is not used anyway.
	maxIdleTimeoutMS = int(transport.MaxConnAge / time.Millisecond)
)

// Address identifies a pool.
type Address struct {
	TLS, HTTP2 bool
	Host       string // name or IP address, without brackets
	Port       uint16

	isProxied bool // connections go through HTTPS_PROXY; set by [Manager.Upstream]
}

// Scheme returns the scheme of requests, http or https.
func (a Address) Scheme() string {
	if a.TLS {
		return "https"
	}
	return "http"
}

// name returns the address as it appears in metrics, such as "10.0.0.1:80" or "https://api.example.com:443". It uses
// the given host name or IP address in place of a.Host, and omits the scheme if that is http.
func (a Address) name(host string) string {
	hostPort := a.hostPort(host)
	if a.isProxied {
		// Another route can reach the same address without the proxy. The suffix gives the two different names, so that
		// they do not share a breaker.
		hostPort += "+proxy"
	}

	switch {
	case a.HTTP2 && a.TLS:
		return "h2://" + hostPort
	case a.HTTP2:
		return "h2c://" + hostPort
	case a.TLS:
		return "https://" + hostPort
	}
	return hostPort
}

func (a Address) hostPort(host string) string {
	return net.JoinHostPort(host, strconv.Itoa(int(a.Port)))
}

// Config holds one route's settings for an upstream. If a section is nil, the pool uses that section from another route
// with the same upstream, or else the default.
type Config struct {
	Address Address
	// UseHTTPSProxy allows connections through [Options.Proxy].
	UseHTTPSProxy bool
	TLS           TLSConfig
	Breaker       *breaker.Config
	Connections   *ConnectionsConfig
	HealthCheck   *HealthCheckConfig
}

// Validate checks the sections and returns all problems joined. Each is a [check.FieldError].
func (c Config) Validate() error {
	var errs []error

	if c.Breaker != nil {
		errs = append(errs, check.Section("breaker", c.Breaker.Validate()))
	}

	if limits := c.Connections; limits != nil {
		errs = append(errs,
			check.Limit("connections.max", limits.Max, maxConnections),
			check.Limit("connections.max_per_client", cmp.Or(limits.MaxPerClient, 1), maxConnections),
			check.Between("connections.wait_ms", limits.WaitMS, 0, maxDurationMS),
			check.Between("connections.connect_timeout_ms", limits.ConnectTimeoutMS, 1, maxDurationMS),
			check.Between("connections.idle_timeout_ms", limits.IdleTimeoutMS, 0, maxIdleTimeoutMS))
	}

	if health := c.HealthCheck; health != nil {
		errs = append(errs,
			check.Between("health_check.interval_ms", health.IntervalMS, minHealthIntervalMS, maxDurationMS),
			check.Between("health_check.timeout_ms", health.TimeoutMS, 1, health.IntervalMS))

		path, query, _ := strings.Cut(health.Path, "?")
		needsEscape := func(r rune) bool { return r <= ' ' || r > '~' || r == '#' }
		if !router.IsPlainPath(path) || strings.ContainsFunc(query, needsEscape) {
			errs = append(errs, check.Errorf("health_check.path",
				"must be a canonical path such as /health, got %q", health.Path))
		}
	}

	// Load the TLS files only to check them. There are no reloads to report, so the callback is nil.
	_, err := c.TLS.load(&tls.Config{}, nil)
	errs = append(errs, check.Section("upstream_tls", err))

	return errors.Join(errs...)
}

// ConnectionsConfig configures the connections to each address of an upstream.
type ConnectionsConfig struct {
	// Max is the maximum number of connections, and so of concurrent requests.
	Max int `yaml:"max" is:"unlimited"`
	// MaxPerClient is the maximum for one client address. If it is 0, a quarter of Max applies.
	MaxPerClient int `yaml:"max_per_client" is:"unlimited"`
	// WaitMS is how long a request waits for a free connection. At most Max requests wait at a time.
	// If it is 0, requests do not wait.
	WaitMS int `yaml:"wait_ms"`
	// ConnectTimeoutMS limits opening a connection, including the handshakes of TLS and HTTP/2.
	ConnectTimeoutMS int `yaml:"connect_timeout_ms"`
	// IdleTimeoutMS is how long a connection stays open without requests. If it is 0, each request has its own
	// connection.
	IdleTimeoutMS int `yaml:"idle_timeout_ms"`
}

// SetDefaults is called before the section is decoded.
func (c *ConnectionsConfig) SetDefaults() {
	*c = ConnectionsConfig{
		Max:    1024,
		WaitMS: 100,
		// This allows for one lost SYN, which is retransmitted after 1 s.
		ConnectTimeoutMS: 2000,
		// This is below the keep-alive timeout of common servers, such as gunicorn's 2 s. So the gateway closes idle
		// connections first, and sends no request on a connection that the server is closing.
		IdleTimeoutMS: 1500,
	}
}

func (c *ConnectionsConfig) idleTimeout() time.Duration {
	return time.Duration(c.IdleTimeoutMS) * time.Millisecond
}

// HealthCheckConfig configures active health checks.
type HealthCheckConfig struct {
	// Path is requested with GET. A status from 200 to 399 means healthy.
	Path string `yaml:"path"`
	// IntervalMS is the time between checks. It varies randomly by 10 %.
	IntervalMS int `yaml:"interval_ms"`
	// TimeoutMS limits one check.
	TimeoutMS int `yaml:"timeout_ms"`
	// Host and Headers are sent with each check. Package proxy adds the Host and the request_headers that the route's
	// requests would have.
	Host    string                   `yaml:"host"`
	Headers map[string]secret.String `yaml:"headers"`
}

// SetDefaults is called before the section is decoded.
func (c *HealthCheckConfig) SetDefaults() { *c = HealthCheckConfig{IntervalMS: 5000, TimeoutMS: 1000} }

// TLSConfig configures connections to https upstreams. Certificates are always verified. The zero
// value uses the system's root certificates and no client certificate.
type TLSConfig struct {
	// CAFile contains the trusted root certificates in PEM format. They replace the system's roots.
	// The file is read again at each reload.
	CAFile string `yaml:"ca_file" is:"file"`
	// CertFile and KeyFile are the client certificate, see [certfile.Reloader].
	CertFile string `yaml:"cert_file" is:"file watched"`
	KeyFile  string `yaml:"key_file" is:"file watched"`
	// ServerName is the expected name in the certificate. The default is the host of the URL.
	ServerName string `yaml:"server_name"`
}

// load reads the certificate files, and returns a copy of base with the settings applied. onReload is called with the
// result of each later reload of the client certificate. The error joins all problems.
func (c TLSConfig) load(base *tls.Config, onReload func(error)) (*tls.Config, error) {
	out := base.Clone()

	var caErr, certErr error
	if c.CAFile != "" {
		out.RootCAs, caErr = certfile.ReadRoots(c.CAFile)
	}

	switch {
	case (c.CertFile == "") != (c.KeyFile == ""):
		certErr = fmt.Errorf("must be set together with key_file, got %q and %q", c.CertFile, c.KeyFile)
	case c.CertFile != "":
		var reloader *certfile.Reloader
		reloader, certErr = certfile.NewReloader(c.CertFile, c.KeyFile, onReload)
		out.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return reloader.Certificate(), nil
		}
	}

	return out, errors.Join(check.Section("ca_file", caErr), check.Section("cert_file", certErr))
}
