package proxy

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/httptoken"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/proxy/rewrite"
	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// UpstreamConfig configures where a route sends its requests.
type UpstreamConfig struct {
	// URL has the scheme http or https, or for HTTP/2 h2c (clear text) or h2 (TLS). Its path is prepended to the
	// path of every request.
	URL string `yaml:"upstream"`
	// Upstreams lists several weighted upstreams. It replaces URL.
	Upstreams []WeightedURL `yaml:"upstreams"`
	// Balance is p2c, round_robin or hash.
	Balance string `yaml:"balance"`
	// HashBy is the key for Balance hash: ip, user or header:NAME.
	HashBy string `yaml:"hash_by"`
	// StripPrefix is removed from the request path. It matches whole segments only.
	StripPrefix string `yaml:"strip_prefix"`
	// PreserveHost forwards the client's Host header.
	PreserveHost bool `yaml:"preserve_host"`
	// TranslateDestination gives the Destination of a WebDAV request the address of the upstream. Otherwise it keeps the public one.
	TranslateDestination bool `yaml:"translate_destination"`
	// TimeoutMS limits a request including all retries.
	TimeoutMS int `yaml:"timeout_ms"`
	// IdleTimeoutMS limits how long streamed bodies and WebSockets may be idle. Their total
	// duration is not limited.
	IdleTimeoutMS int         `yaml:"idle_timeout_ms"`
	Retry         RetryConfig `yaml:"retry"`
	// Breaker, Connections and HealthCheck belong to the upstream. If several routes use it, they
	// share these settings, and only one route has to define them.
	Breaker        *breaker.Config              `yaml:"breaker"`
	Connections    *ConnectionsConfig           `yaml:"connections"`
	HealthCheck    *HealthCheckConfig           `yaml:"health_check"`
	RequestHeaders rewrite.Rules[secret.String] `yaml:"request_headers"`
	// TLS applies to https and h2 URLs.
	TLS TLSConfig `yaml:"upstream_tls"`
}

// WeightedURL is one of several upstreams of a route.
type WeightedURL struct {
	URL string `yaml:"url"`
	// Weight applies to every address that the host name resolves to.
	Weight int `yaml:"weight"`
	// Backup means that the upstream only gets requests while no other one of the route is available.
	Backup bool `yaml:"backup"`
}

// SetDefaults is called for each list element before it is decoded.
func (w *WeightedURL) SetDefaults() { w.Weight = 1 }

// RetryConfig limits retries.
type RetryConfig struct {
	// Attempts is the number of retries. 0 disables them.
	Attempts int `yaml:"attempts"`
	// BackoffMS is the maximum wait before the first retry. It doubles with every further retry.
	// The actual wait is random, between 0 and the maximum.
	BackoffMS int `yaml:"backoff_ms"`
	// TryTimeoutMS limits one attempt. At 0, an attempt may use half of the remaining time if
	// another backend can be tried afterwards, otherwise all of it.
	TryTimeoutMS int `yaml:"try_timeout_ms"`
	// Methods lists idempotent methods. Other requests are only retried if no byte was written to
	// the upstream.
	Methods []string `yaml:"methods"`
	// Statuses lists the response statuses that cause a retry.
	Statuses []int `yaml:"statuses"`
	// BudgetRatio limits retries to this fraction of the requests to an upstream.
	BudgetRatio float64 `yaml:"budget_ratio"`
}

// ConnectionsConfig limits the connections to each address of an upstream.
type ConnectionsConfig struct {
	// Max is the maximum number of connections, and so of concurrent requests.
	Max int `yaml:"max"`
	// MaxPerClient is the maximum for one client address. 0 is a quarter of Max.
	MaxPerClient int `yaml:"max_per_client"`
	// WaitMS is how long a request waits for a free connection. At most Max requests wait. At 0,
	// requests do not wait.
	WaitMS int `yaml:"wait_ms"`
}

func (c ConnectionsConfig) maxPerClient() int {
	if c.MaxPerClient == 0 {
		return max(c.Max/4, 1)
	}
	return c.MaxPerClient
}

// SetDefaults is called before the section is decoded.
func (c *ConnectionsConfig) SetDefaults() { *c = ConnectionsConfig{Max: 1024, WaitMS: 100} }

// HealthCheckConfig configures active health checks.
type HealthCheckConfig struct {
	// Path is requested with GET. A status from 200 to 399 means healthy.
	Path string `yaml:"path"`
	// IntervalMS is the time between checks. It varies randomly by 10 %.
	IntervalMS int `yaml:"interval_ms"`
	// TimeoutMS limits one check.
	TimeoutMS int `yaml:"timeout_ms"`
}

// SetDefaults is called before the section is decoded.
func (c *HealthCheckConfig) SetDefaults() { *c = HealthCheckConfig{IntervalMS: 5000, TimeoutMS: 1000} }

const (
	maxTimeoutMS   = 3_600_000
	maxAttempts    = 10
	maxBackoffMS   = 60_000
	maxWeight      = 1_000
	maxUpstreams   = 1_000
	maxConnections = 100_000
)

// DefaultUpstreamConfig returns the defaults. URL has none.
func DefaultUpstreamConfig() UpstreamConfig {
	return UpstreamConfig{
		Balance:              balanceP2C,
		HashBy:               hashByIP,
		TranslateDestination: true,
		TimeoutMS:            120_000, IdleTimeoutMS: 300_000,
		Retry: RetryConfig{
			Attempts: 0, BackoffMS: 100, BudgetRatio: 0.2,
			Methods:  []string{"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"},
			Statuses: []int{fasthttp.StatusBadGateway, fasthttp.StatusServiceUnavailable, fasthttp.StatusGatewayTimeout},
		},
	}
}

// Validate returns all problems joined. Each message starts with the path of the field.
func (c UpstreamConfig) Validate() error {
	return errors.Join(
		c.checkURLs(),
		checkBalance(c.Balance, c.HashBy),
		checkStripPrefix(c.StripPrefix),
		check.Between("timeout_ms", c.TimeoutMS, 1, maxTimeoutMS),
		check.Between("idle_timeout_ms", c.IdleTimeoutMS, 1, 24*maxTimeoutMS),
		c.Retry.validate(),
		c.checkBreaker(),
		c.Connections.validate(),
		c.HealthCheck.validate(),
		c.RequestHeaders.Validate("request_headers"),
		check.Section("upstream_tls", c.TLS.Validate()),
	)
}

// ValidateShared reports routes with different settings for the same upstream. Every error starts
// with "routes[i].".
func ValidateShared(routes []UpstreamConfig) error {
	return errors.Join(
		checkConsistent(routes, "breaker", func(c UpstreamConfig) *breaker.Config { return c.Breaker }),
		checkConsistent(routes, "connections", func(c UpstreamConfig) *ConnectionsConfig { return c.Connections }),
		checkConsistent(routes, "health_check", func(c UpstreamConfig) *HealthCheckConfig { return c.HealthCheck }),
		checkConsistent(routes, "upstream_tls", func(c UpstreamConfig) *TLSConfig { return &c.TLS }),
	)
}

// omitHint returns a hint that the section may be omitted. This does not apply to upstream_tls,
// because omitting it means the default trust settings.
func omitHint(section string) string {
	if section == "upstream_tls" {
		return ""
	}
	return ", or be omitted"
}

// checkConsistent compares the section of each route with the first route that defines it.
func checkConsistent[T comparable](routes []UpstreamConfig, section string, sectionOf func(UpstreamConfig) *T) error {
	var errs []error
	first := map[poolKey]int{}
	for i, c := range routes {
		value := sectionOf(c)
		if value == nil {
			continue
		}
		for _, w := range c.urls() {
			a, err := parseURL(w.URL)
			if err != nil {
				continue // reported by UpstreamConfig.Validate
			}
			other, known := first[a.key()]
			if !known {
				first[a.key()] = i
			} else if *sectionOf(routes[other]) != *value {
				errs = append(errs, fmt.Errorf("routes[%d].%s: must equal that of routes[%d], which has the same upstream %s%s",
					i, section, other, w.URL, omitHint(section)))
			}
		}
	}
	return errors.Join(errs...)
}

// urls returns the upstreams from either URL or Upstreams.
func (c UpstreamConfig) urls() []WeightedURL {
	if len(c.Upstreams) > 0 {
		return c.Upstreams
	}
	return []WeightedURL{{URL: c.URL, Weight: 1}}
}

// backupsLast returns the upstreams in another order, because the first one names the route in metrics and errors.
func backupsLast(in []WeightedURL) []WeightedURL {
	out := slices.Clone(in)
	slices.SortStableFunc(out, func(a, b WeightedURL) int {
		switch {
		case a.Backup == b.Backup:
			return 0
		case a.Backup:
			return 1
		}
		return -1
	})
	return out
}

func (c UpstreamConfig) checkURLs() error {
	if len(c.Upstreams) == 0 {
		_, err := parseURL(c.URL)
		return check.Field("upstream", err)
	}
	errs := []error{check.Between("upstreams", len(c.Upstreams), 1, maxUpstreams)}
	if c.URL != "" {
		errs = append(errs, errors.New("upstreams: must not be set together with upstream"))
	}
	seen := map[poolKey]int{}
	for i, w := range c.Upstreams {
		at := fmt.Sprintf("upstreams[%d]", i)
		a, err := parseURL(w.URL)
		errs = append(errs, check.Field(at+".url", err), check.Between(at+".weight", w.Weight, 1, maxWeight))
		if first, twice := seen[a.key()]; twice && err == nil {
			errs = append(errs, fmt.Errorf("%s.url: must differ from upstreams[%d] in host or port, got %q", at, first, w.URL))
		}
		seen[a.key()] = i
	}
	if !slices.ContainsFunc(c.Upstreams, func(w WeightedURL) bool { return !w.Backup }) {
		errs = append(errs, errors.New("upstreams[0].backup: must be false for at least one of the upstreams"))
	}
	return errors.Join(errs...)
}

func (c UpstreamConfig) checkBreaker() error {
	if c.Breaker == nil {
		return nil
	}
	return check.Section("breaker", c.Breaker.Validate())
}

func (c RetryConfig) validate() error {
	errs := []error{
		check.Between("retry.attempts", c.Attempts, 0, maxAttempts),
		check.Between("retry.backoff_ms", c.BackoffMS, 0, maxBackoffMS),
		check.Between("retry.try_timeout_ms", c.TryTimeoutMS, 0, maxTimeoutMS),
		check.Between("retry.budget_ratio", c.BudgetRatio, 0, 1),
	}
	for i, method := range c.Methods {
		errs = append(errs, check.Field(fmt.Sprintf("retry.methods[%d]", i), router.CheckMethod(method)))
	}
	for i, status := range c.Statuses {
		errs = append(errs, check.Between(fmt.Sprintf("retry.statuses[%d]", i), status, 400, 599))
	}
	return errors.Join(errs...)
}

func (c *ConnectionsConfig) validate() error {
	if c == nil {
		return nil
	}
	return errors.Join(
		check.Between("connections.max", c.Max, 1, maxConnections),
		check.Between("connections.max_per_client", c.MaxPerClient, 0, maxConnections),
		check.Between("connections.wait_ms", c.WaitMS, 0, maxTimeoutMS),
	)
}

func (c *HealthCheckConfig) validate() error {
	if c == nil {
		return nil
	}
	errs := []error{
		check.Between("health_check.interval_ms", c.IntervalMS, 100, maxTimeoutMS),
		check.Between("health_check.timeout_ms", c.TimeoutMS, 1, c.IntervalMS),
	}
	path, query, _ := strings.Cut(c.Path, "?")
	if !router.IsPlainPath(path) || strings.ContainsFunc(query, func(r rune) bool { return r <= ' ' || r > '~' || r == '#' }) {
		errs = append(errs, fmt.Errorf("health_check.path: must be a canonical path such as /health, got %q", c.Path))
	}
	return errors.Join(errs...)
}

func checkBalance(balance, hashBy string) error {
	if err := check.OneOf("balance", balance, balanceP2C, balanceRoundRobin, balanceHash); err != nil {
		return err
	}
	name, isHeader := strings.CutPrefix(hashBy, hashByHeader)
	if known := hashBy == hashByIP || hashBy == hashByUser || isHeader && httptoken.IsValid(name); !known {
		return fmt.Errorf("hash_by: must be ip, user or header:NAME, got %q", hashBy)
	}
	return nil
}

func checkStripPrefix(prefix string) error {
	if prefix != "" && !router.IsPlainPath(prefix) {
		return fmt.Errorf("strip_prefix: must be a canonical path such as /api/users, got %q", prefix)
	}
	return nil
}

// address is a parsed upstream URL.
type address struct {
	tls       bool
	http2     bool
	host      string // name or IP address, without brackets
	port      uint16
	authority string // value of the Host header
	base      string // path prepended to requests, without trailing slash
}

func (a address) key() poolKey {
	return poolKey{tls: a.tls, http2: a.http2, host: a.host, port: a.port}
}

// parseURL returns errors without the field name.
func parseURL(raw string) (address, error) {
	u, err := url.Parse(raw)
	if err != nil || u.Host == "" || u.Hostname() == "" || !slices.Contains([]string{"http", "https", "h2c", "h2"}, u.Scheme) {
		return address{}, fmt.Errorf("must be an http, https, h2c or h2 URL with a host, got %q", secret.InURL(raw))
	}
	if u.User != nil || u.RawQuery != "" || u.ForceQuery || u.Fragment != "" {
		return address{}, fmt.Errorf("must have no user, query or fragment, got %q", secret.InURL(raw))
	}
	port, err := portOf(u)
	if err != nil {
		return address{}, err
	}
	base := strings.TrimRight(u.EscapedPath(), "/")
	if base != "" && !router.IsPlainPath(base) {
		return address{}, fmt.Errorf("must have a canonical path, got %q", raw)
	}
	return address{
		tls: isTLS(u), http2: strings.HasPrefix(u.Scheme, "h2"), host: strings.ToLower(u.Hostname()), port: port,
		authority: strings.ToLower(u.Host), base: base,
	}, nil
}

func isTLS(u *url.URL) bool { return u.Scheme == "https" || u.Scheme == "h2" }

func portOf(u *url.URL) (uint16, error) {
	text := u.Port()
	switch {
	case text == "" && isTLS(u):
		return 443, nil
	case text == "":
		return 80, nil
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return 0, fmt.Errorf("must have a port between 1 and 65535, got %q", text)
	}
	return uint16(port), nil
}
