package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
)

// Builtin says for each built-in endpoint which port serves it: "data", "admin" or "off". With "local", the data port
// serves it only to this machine and to private networks.
type Builtin struct {
	Health  string `yaml:"health" is:"off"`
	Ready   string `yaml:"ready" is:"off"`
	Metrics string `yaml:"metrics" is:"off"`
	Docs    string `yaml:"docs" is:"off"`
	OpenAPI string `yaml:"openapi" is:"off runtime"`
}

func defaultBuiltin() Builtin {
	return Builtin{
		Health:  "data",
		Ready:   "data",
		Metrics: "local",
		Docs:    "local",
		OpenAPI: "local",
	}
}

func (b Builtin) validate() error {
	return errors.Join(
		check.OneOf("health", b.Health, "data", "admin", "off"),
		check.OneOf("ready", b.Ready, "data", "admin", "off"),
		check.OneOf("metrics", b.Metrics, "local", "data", "admin", "off"),
		check.OneOf("docs", b.Docs, "local", "data", "admin", "off"),
		check.OneOf("openapi", b.OpenAPI, "local", "data", "admin", "off"),
	)
}

// DataPaths returns the built-in paths that the data port serves.
func (b Builtin) DataPaths() []string { return b.paths("data", "local") }

// IsLocal reports whether the data port hides a built-in path from the internet.
func (b Builtin) IsLocal(path string) bool {
	switch {
	case path == "/metrics":
		return b.Metrics == "local"
	case path == "/openapi.json":
		return b.OpenAPI == "local"
	case path == "/docs", strings.HasPrefix(path, "/docs/"):
		return b.Docs == "local"
	}
	return false
}

// AdminPaths returns the built-in paths that the admin port serves. It serves the health checks of the data port too,
// because an overloaded node is slow to accept connections there.
func (b Builtin) AdminPaths() []string {
	isDataOnly := func(path string) bool { return !IsHealthCheck(path) }
	return append(b.paths("admin"), slices.DeleteFunc(b.DataPaths(), isDataOnly)...)
}

// IsHealthCheck reports whether load balancers and orchestrators use a built-in path to check a node.
func IsHealthCheck(path string) bool { return path == "/health" || path == "/ready" }

func (b Builtin) paths(ports ...string) []string {
	endpoints := []struct{ path, port string }{
		{"/health", b.Health},
		{"/ready", b.Ready},
		{"/metrics", b.Metrics},
		{"/docs", b.Docs},
		{"/openapi.json", b.OpenAPI},
	}

	var paths []string
	for _, endpoint := range endpoints {
		if slices.Contains(ports, endpoint.port) {
			paths = append(paths, endpoint.path)
		}
	}
	return paths
}

// ReplacesBuiltin reports whether the route takes precedence over the built-in endpoint at path, which the route must
// match. It does if it names that path explicitly, rather than matching it with a pattern such as /*. A route with
// hosts also takes precedence, except for /ready: load balancers may send any Host header, and must still reach the
// gateway.
func (r *Route) ReplacesBuiltin(path string) bool {
	return r.namesPath(path) || (len(r.Hosts) > 0 && path != "/ready")
}

// namesPath reports whether one of the route's patterns begins with the first segment of a built-in path.
func (r *Route) namesPath(path string) bool {
	root := "/" + strings.SplitN(path, "/", 3)[1] // /docs has files below it
	return slices.ContainsFunc(r.Path, func(own string) bool { return own == root || strings.HasPrefix(own, root+"/") })
}

// Notes lists what users should know about a correct configuration. Unlike warnings, notes need no change.
func (c *Config) Notes() (notes []string) {
	if hidden := c.hiddenPaths(); len(hidden) > 0 {
		notes = append(notes, fmt.Sprintf("the gateway responds to %s itself. If an application needs one of them, "+
			"add a route for exactly this path, or change server.builtin.", strings.Join(hidden, ", ")))
	}
	if c.isProduction && c.Server.Builtin.Metrics == "data" {
		notes = append(notes, "/metrics is public. To move it to the admin port, set server.builtin.metrics: admin.")
	}
	return slices.Concat(notes, c.planNotes(), c.addressHeaderNotes(), c.quotaNotes(), c.guardNotes(),
		c.apiKeyNotes(), c.forwardJWTNotes())
}

// builtinWarnings warns if a load balancer cannot check the gateway's health: a route replaces /health or /ready, or
// /ready is on an admin port that listens only on loopback.
func (c *Config) builtinWarnings() []string {
	var warnings []string
	for i := range c.Routes {
		for _, path := range c.Routes[i].Path {
			if len(c.Routes[i].Hosts) == 0 && IsHealthCheck(path) {
				warnings = append(warnings, fmt.Sprintf("routes[%d] replaces %s of the gateway: "+
					"load balancers and orchestrators then check the application.", i, path))
			}
		}
	}

	ip, _ := netip.ParseAddr(c.Admin.Host)
	if c.Server.Builtin.Ready == "admin" && (ip.IsLoopback() || c.Admin.Host == "localhost") {
		warnings = append(warnings, fmt.Sprintf(
			"server.builtin.ready is admin, but other machines cannot reach the admin port: admin.host is %s.",
			c.Admin.Host))
	}
	return warnings
}

// hiddenPaths returns the built-in paths that match a route, but that the gateway serves itself.
func (c *Config) hiddenPaths() (hidden []string) {
	for _, path := range c.Server.Builtin.DataPaths() {
		for _, host := range c.hosts() {
			i, err := c.router.Match("GET", host, path)
			isHidden := c.routerErr == nil && err == nil && !c.Routes[i].ReplacesBuiltin(path)
			if isHidden && !slices.Contains(hidden, path) {
				hidden = append(hidden, path)
			}
		}
	}
	return hidden
}

// hosts returns the sorted hosts of all routes, and "", which stands for any other host.
func (c *Config) hosts() []string {
	hosts := []string{""}
	for i := range c.Routes {
		hosts = append(hosts, c.Routes[i].Hosts...)
	}
	return slices.Compact(slices.Sorted(slices.Values(hosts)))
}
