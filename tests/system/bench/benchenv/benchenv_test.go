//go:build linux

package benchenv

import (
	"os"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func TestProxyReportsCPUTimeAndMemoryOfItsProcess(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, harness.Config{Sections: "routes: []"}.YAML())
	proxy := &Proxy{tb: t, Process: node.Process}

	// Starting the node has taken some CPU time.
	if used := proxy.CPU(); used <= 0 {
		t.Errorf("got a CPU time of %s, want more than 0", used)
	}
	// The bounds only catch a wrong unit.
	if mib := proxy.MiB(); mib < 1 || mib > 1e6 {
		t.Errorf("got %v MiB of memory, want 1 to 1,000,000", mib)
	}
}

// Only the full-length benchmarks restart and add nodes, so without this test a bug would show only there.
func TestClusterRestartsAndAddsNodes(t *testing.T) {
	t.Parallel()
	const upstreams, configuredNodes, startedNodes = 1, 3, 2
	cluster := NewCluster(t, upstreams)
	cluster.Configure(configuredNodes, harness.Config{
		Redis:    cluster.Redis.Addr,
		Upstream: cluster.Upstreams[0].URL,
		Sections: `
routes:
  - path: "/"
    upstream: "${UPSTREAM}"
`,
	})
	cluster.Start(startedNodes)
	before := cluster.Addrs()

	cluster.RestartNode(1)
	cluster.StartNode(2)       // the third node, which was configured but has not run yet
	cluster.WaitUntilHealthy() // fails the test unless each node sees all three, and uses Redis

	after := cluster.Addrs()
	if len(after) != 3 {
		t.Fatalf("got the nodes %v, want 3", after)
	}
	if after[1] != before[1] {
		t.Errorf("the restarted node has the address %s, want its old address %s", after[1], before[1])
	}
}

func TestConfigWithEverythingOnIsValid(t *testing.T) {
	t.Parallel()
	// The configuration is only parsed, so its addresses and ports are arbitrary.
	env := &Env{Upstream: "127.0.0.1:1003", Redis: &harness.Redis{Addr: "127.0.0.1:1002"}}
	tests := []struct {
		name      string
		routes    int
		userLimit int // in requests per second; 0: limits that are never hit
	}{
		{name: "one route", routes: 1},
		{name: "a limit for each user", routes: 1, userLimit: 100},
		{name: "three routes", routes: 3},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			generated := env.EverythingOn(test.routes, test.userLimit)
			generated.Port = 1000
			generated.AdminPort = 1001
			generated.NoClusterKey = true // as in the benchmarks

			parsed, err := config.Parse([]byte(generated.YAML()), os.LookupEnv)
			if err != nil {
				t.Fatal(err)
			}

			if len(parsed.Routes) != test.routes {
				t.Errorf("got %d routes, want %d", len(parsed.Routes), test.routes)
			}
			if parsed.Server.Port != 1000 {
				t.Errorf("got port %d, want 1000", parsed.Server.Port)
			}
		})
	}
}
