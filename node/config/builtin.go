package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/proxy/router"
)

// Builtin says which port serves a built-in endpoint: data, admin or off.
type Builtin struct {
	Health  string `yaml:"health"`
	Ready   string `yaml:"ready"`
	Metrics string `yaml:"metrics"`
	Docs    string `yaml:"docs"`
	OpenAPI string `yaml:"openapi"`
}

// DataPaths returns the built-in paths that the data port serves.
func (b Builtin) DataPaths() []string { return b.paths("data") }

// AdminPaths returns the built-in paths that the admin port serves.
func (b Builtin) AdminPaths() []string { return b.paths("admin") }

func (b Builtin) paths(port string) []string {
	var out []string
	for _, e := range []struct{ path, on string }{
		{"/health", b.Health}, {"/ready", b.Ready}, {"/metrics", b.Metrics}, {"/docs", b.Docs}, {"/openapi.json", b.OpenAPI},
	} {
		if e.on == port {
			out = append(out, e.path)
		}
	}
	return out
}

// ReplacesBuiltin reports whether the application of the route responds to a built-in path that the route matches. That is so if the
// route is for exactly this path. A route with hosts also does it, except for /ready: load balancers ask for that with any host.
func (r *Route) ReplacesBuiltin(path string) bool {
	return r.namesPath(path) || len(r.Hosts) > 0 && path != "/ready"
}

func (r *Route) namesPath(path string) bool {
	root := "/" + strings.SplitN(path, "/", 3)[1] // /docs has files below it
	return r.Path == root || strings.HasPrefix(r.Path, root+"/")
}

// builtinWarnings names the paths of applications to which the gateway responds itself, and the reverse.
func (c *Config) builtinWarnings() []string {
	var warnings []string
	for i, paths := range c.hiddenPaths() {
		if len(paths) > 0 {
			advice := "Add a route for exactly this path"
			if len(c.Routes[i].Hosts) == 0 {
				advice = "Add hosts, or a route for exactly this path"
			}
			warnings = append(warnings, fmt.Sprintf("routes[%d] does not get %s, because the gateway responds itself. %s, or change server.builtin.",
				i, strings.Join(paths, ", "), advice))
		}
		if r := &c.Routes[i]; len(r.Hosts) == 0 && (r.Path == "/health" || r.Path == "/ready") {
			warnings = append(warnings, fmt.Sprintf("routes[%d] replaces %s of the gateway: load balancers and orchestrators then check the application.", i, r.Path))
		}
	}
	ip, _ := netip.ParseAddr(c.Admin.Host)
	if c.Server.Builtin.Ready == "admin" && (ip.IsLoopback() || c.Admin.Host == "localhost") {
		warnings = append(warnings, fmt.Sprintf("server.builtin.ready is admin, but other machines cannot reach the admin port: admin.host is %s.", c.Admin.Host))
	}
	return warnings
}

// hiddenPaths returns for each route the built-in paths that its application does not get.
func (c *Config) hiddenPaths() [][]string {
	hidden := make([][]string, len(c.Routes))
	routes, err := router.New(c.Matches())
	if err != nil {
		return hidden
	}
	for _, path := range c.Server.Builtin.DataPaths() {
		for _, host := range c.hosts() {
			i, err := routes.Match("GET", host, path)
			if err == nil && !c.Routes[i].ReplacesBuiltin(path) && !slices.Contains(hidden[i], path) {
				hidden[i] = append(hidden[i], path)
			}
		}
	}
	return hidden
}

// hosts returns the hosts of all routes, and "" for every other one.
func (c *Config) hosts() []string {
	hosts := []string{""}
	for i := range c.Routes {
		hosts = append(hosts, c.Routes[i].Hosts...)
	}
	return hosts
}
