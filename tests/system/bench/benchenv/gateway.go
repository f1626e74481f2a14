//go:build linux

package benchenv

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// StartGateway starts a gateway to measure. If binary is empty, it is built from this working tree.
func (e *Env) StartGateway(binary string, c harness.Config) *Proxy {
	e.tb.Helper()
	return proxyOf(e.tb, e.launch(binary, c.WithFreePorts(e.tb)))
}

// StartCluster is like [Env.StartGateway] for several nodes. It returns when each node sees all others. All clusters of
// an environment share its Redis.
func (e *Env) StartCluster(size int, binary string, c harness.Config) *Cluster {
	e.tb.Helper()
	cluster := &Cluster{
		TB:    e.tb,
		Redis: e.Redis,
		Launch: func(_ int, config harness.Config) *harness.Node {
			return e.launch(binary, config)
		},
	}
	cluster.Configure(size, c)
	cluster.Start(size)
	return cluster
}

// launch runs a gateway on the core of the proxies. Its configuration must have ports.
func (e *Env) launch(binary string, c harness.Config) *harness.Node {
	e.tb.Helper()
	if binary == "" {
		binary = e.Build("./cmd/gateway")
	}
	c.NoClusterKey = true

	n := harness.StartCommand(e.tb, e.pin(proxyCore, binary), filepath.Join(e.dir, fmt.Sprint(c.Port, ".yaml")), c)
	e.tb.Cleanup(n.Kill) // a graceful shutdown takes seconds
	return n
}

// Proxies returns the nodes as processes whose CPU time and memory can be read.
func (c *Cluster) Proxies() []*Proxy {
	var proxies []*Proxy
	for _, n := range c.Nodes {
		proxies = append(proxies, proxyOf(c.TB, n))
	}
	return proxies
}

func proxyOf(tb testing.TB, n *harness.Node) *Proxy {
	return &Proxy{Process: n.Process, Addr: n.Addr, Node: n, tb: tb}
}

// TraceRatio is the share of the requests that [Env.EverythingOn] traces. There is no collector.
const TraceRatio = 0.01

// EverythingOn returns a configuration with every feature on. Its routes are /route/0/*, /route/1/* and so on, and need
// a [harness.Token]. userLimit is the only limit, in requests per second and user; 0: three limits that are never hit.
func (e *Env) EverythingOn(routes, userLimit int) harness.Config {
	const plenty = "rps: 100000, burst: 100000"
	const route = `
  - path: "/route/%d/*"
    upstream: "http://%s"
    auth_required: true
    rate_limit: [%s]
    retry: {attempts: 2}`

	var sections strings.Builder
	fmt.Fprintf(&sections, `
otel: {endpoint: "127.0.0.1:1", sample_ratio: %g}
cors: {allow_origins: ["https://app.example"]}
`, TraceRatio)

	// The limits have names, so that the routes share them.
	var limits string
	if userLimit > 0 {
		limits = fmt.Sprintf("{name: users, key_by: user, rps: %[1]d, burst: %[1]d}", userLimit)
	} else {
		limits = "{name: users, key_by: user, " + plenty + "}, {name: addresses, key_by: ip, " + plenty + "}"
		sections.WriteString("global_rate_limit: {" + plenty + "}\n")
	}

	sections.WriteString("routes:")
	for i := range routes {
		fmt.Fprintf(&sections, route, i, e.Upstream, limits)
	}
	return harness.Config{
		Server:   "max_connections_per_client: unlimited",
		Redis:    e.Redis.Addr,
		Sections: sections.String(),
	}
}
