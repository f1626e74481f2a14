package config

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/go-api-gateway-pro/gateway/auth/clientip"
	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// environmentDefault is a key whose default comes from an environment variable.
type environmentDefault struct {
	key      string
	variable string
	field    any // points to the value of the key

	// isReplaced is true if the file sets another key that makes the variable irrelevant, as redis.url does for
	// REDIS_ADDR. The variable is then ignored.
	isReplaced bool
}

// environmentDefaults lists the keys that take their value from an environment variable if the file omits them. Docker
// Compose sets these variables, so that even a file with nothing but routes results in a cluster. All of the keys are
// in local sections, which may differ between nodes.
func (c *Config) environmentDefaults() []environmentDefault {
	hasRedisURL := c.Redis.URL != ""
	isSingleNode := c.source.IsSet("cluster.bind") && c.Cluster.Bind == ""

	// Ignore ADMIN_TOKEN if the file lists accounts in admin.tokens. The variable then probably holds one person's
	// token for the command line, or the public default of Docker Compose. As admin.token, it would get the role admin.
	hasAdministrators := c.source.IsSet("admin.tokens")

	return []environmentDefault{
		{key: "server.host", variable: "GATEWAY_HOST", field: &c.Server.Host},
		{key: "server.port", variable: "PORT", field: &c.Server.Port},
		{key: "server.trusted_proxies", variable: "TRUSTED_PROXIES", field: &c.Server.TrustedProxies},
		{key: "server.proxy_protocol", variable: "PROXY_PROTOCOL", field: &c.Server.ProxyProtocol},
		{key: "server.load_balancer", variable: "LOAD_BALANCER_ADDR", field: &c.Server.LoadBalancer},
		{key: "server.drain_delay_ms", variable: "DRAIN_DELAY_MS", field: &c.Server.DrainDelayMS},
		{key: "server.state_dir", variable: "STATE_DIRECTORY", field: &c.Server.StateDir},

		{key: "admin.host", variable: "ADMIN_HOST", field: &c.Admin.Host},
		{key: "admin.port", variable: "ADMIN_PORT", field: &c.Admin.Port},
		{key: "admin.allowed_hosts", variable: "ADMIN_HOSTS", field: &c.Admin.AllowedHosts},
		{key: "admin.token", variable: "ADMIN_TOKEN", field: &c.Admin.Token, isReplaced: hasAdministrators},

		{key: "redis.addrs", variable: "REDIS_ADDR", field: &c.Redis.Addrs, isReplaced: hasRedisURL},
		{key: "redis.password", variable: "REDIS_PASSWORD", field: &c.Redis.Password, isReplaced: hasRedisURL},
		{key: "redis.min_nodes", variable: "MIN_NODES", field: &c.Redis.MinNodes},

		{key: "cluster.bind", variable: "CLUSTER_BIND", field: &c.Cluster.Bind},
		{key: "cluster.join", variable: "CLUSTER_JOIN", field: &c.Cluster.Join, isReplaced: isSingleNode},
		{key: "cluster.secret_key", variable: "CLUSTER_SECRET_KEY", field: &c.Cluster.SecretKey},

		{key: "log.level", variable: "LOG_LEVEL", field: &c.Log.Level},
		{key: "log.access", variable: "LOG_ACCESS", field: &c.Log.Access},

		{key: "otel.endpoint", variable: "OTEL_ENDPOINT", field: &c.Otel.Endpoint},
		{key: "otel.sample_ratio", variable: "OTEL_SAMPLE_RATIO", field: &c.Otel.SampleRatio},
	}
}

// applyEnvironment gives omitted keys the values of their variables. The error joins all problems.
func (c *Config) applyEnvironment(options strictyaml.Options) error {
	var errs []error
	for _, setting := range c.environmentDefaults() {
		if !setting.isReplaced {
			errs = append(errs, c.source.DecodeDefault(setting.key, setting.variable, setting.field, options))
		}
	}
	return errors.Join(append(errs, c.trustLoadBalancer(options))...)
}

// trustLoadBalancer keeps a file from failing all connections of a load balancer that PROXY_PROTOCOL=true announces, as
// in Docker Compose. It adds TRUSTED_PROXIES to the file's own list, and rejects proxy_protocol: false.
func (c *Config) trustLoadBalancer(options strictyaml.Options) error {
	// Read the variables as an empty file would. Any text is a list, and applyEnvironment reports a bad boolean.
	var defaults Server
	empty, _ := strictyaml.Decode(nil, &defaults, options)
	_ = empty.DecodeDefault("server.proxy_protocol", "PROXY_PROTOCOL", &defaults.ProxyProtocol, options)
	_ = empty.DecodeDefault("server.trusted_proxies", "TRUSTED_PROXIES", &defaults.TrustedProxies, options)
	if !defaults.ProxyProtocol {
		return nil
	}

	if !c.Server.ProxyProtocol {
		return check.Errorf("server.proxy_protocol", "must be true or left out, because PROXY_PROTOCOL says that "+
			"the load balancer sends it, got false")
	}
	if !c.source.IsSet("server.trusted_proxies") {
		return nil // the variable is its default
	}

	_, err := clientip.ParseNetworks("", defaults.TrustedProxies)
	if err != nil || slices.ContainsFunc(defaults.TrustedProxies, isAnyAddress) {
		return check.Errorf("server.trusted_proxies", "is extended by TRUSTED_PROXIES, which must have IP addresses "+
			"or CIDR ranges other than /0, got %q", defaults.TrustedProxies)
	}
	c.Server.TrustedProxies = append(c.Server.TrustedProxies, defaults.TrustedProxies...)
	return nil
}

// validateDefaultProxies rejects a /0 in TRUSTED_PROXIES. Applications behind a proxy often have that value, and may
// share their environment with the gateway, whose clients could then forge their addresses.
func (c *Config) validateDefaultProxies() error {
	const key = "server.trusted_proxies"

	isDefault := c.source.Position(key).Variable != ""
	return check.If(isDefault && slices.ContainsFunc(c.Server.TrustedProxies, isAnyAddress), key,
		"must list only your proxies, got %q; with a /0, any client can forge its address. "+
			"If the variable is for another program, write this key in the file", c.Server.TrustedProxies)
}

// isAnyAddress reports whether a network has all addresses of IPv4 or of IPv6.
func isAnyAddress(network string) bool {
	parsed, _ := clientip.ParseNetworks("", []string{network}) // the section that has the network reports the error
	return slices.ContainsFunc(parsed, func(prefix netip.Prefix) bool { return prefix.Bits() == 0 })
}

// FromEnvironment maps each omitted key whose value came from the environment to the name of its variable.
func (c *Config) FromEnvironment() map[string]string {
	variables := map[string]string{}
	for _, setting := range c.environmentDefaults() {
		if variable := c.source.Position(setting.key).Variable; variable != "" {
			variables[setting.key] = variable
		}
	}
	return variables
}
