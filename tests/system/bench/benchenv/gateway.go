//go:build linux

package benchenv

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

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

// WriteProfile writes a CPU profile of a gateway, and calls load again and again until the profile is complete. The
// duration must be whole seconds, and less than 30.
func (p *Proxy) WriteProfile(file string, duration time.Duration, load func()) {
	p.tb.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		path := fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", duration.Seconds())
		response := p.Node.AdminRequest(http.MethodGet, path, "")
		response.CheckStatus(p.tb, path, http.StatusOK)
		if err := os.WriteFile(file, []byte(response.Body), 0o644); err != nil {
			p.tb.Error(err)
		}
	}()

	for {
		select {
		case <-done:
			return
		default:
			load()
		}
	}
}

// AddAPIKey adds a key on a gateway's admin port, and returns its secret. claims is a JSON object.
func AddAPIKey(tb testing.TB, adminAddr, adminToken, name, claims string) string {
	tb.Helper()
	body := fmt.Sprintf(`{"name": %q, "claims": %s}`, name, claims)
	resp := harness.Request(tb, http.MethodPost, "http://"+adminAddr+"/keys", body,
		"Authorization", "Bearer "+adminToken)
	if resp.Status != http.StatusCreated {
		tb.Fatalf("cannot add a key: status %d, %s", resp.Status, resp.Body)
	}

	var added struct{ Key string }
	resp.JSON(tb, &added)
	return added.Key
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
