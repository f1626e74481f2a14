//go:build linux

package benchenv

import (
	"os"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

func TestProcessUsage(t *testing.T) {
	t.Parallel()
	n := harness.StartProcess(t, harness.Config{}.YAML()+"  []\n")
	p := &Proxy{tb: t, Process: n.Process}
	if used := p.CPU(); used <= 0 {
		t.Errorf("CPU time: %s", used)
	}
	if mib := p.MiB(); mib < 1 || mib > 1e6 {
		t.Errorf("memory: %v MiB", mib)
	}
}

// Only the full-length benchmarks restart and add nodes.
func TestClusterRestartsAndAddsNodes(t *testing.T) {
	t.Parallel()
	c := NewCluster(t, 1)
	c.Configure(3, harness.Config{
		Redis:  c.Redis.Addr,
		Routes: []string{`path: "/", upstream: "` + c.Upstreams[0].URL + `"`},
	})
	c.Start(2)
	before := c.Addrs()

	c.RestartNode(1)
	c.StartNode(2)
	c.WaitUntilHealthy()

	after := c.Addrs()
	if len(after) != 3 || after[1] != before[1] {
		t.Errorf("got nodes %v after %v, want one more and the same addresses", after, before)
	}
}

func TestGatewayConfigIsValid(t *testing.T) {
	t.Parallel()
	e := &Env{Upstream: "127.0.0.1:1003", Redis: &harness.Redis{Addr: "127.0.0.1:1002"}}
	f := func(routes, userLimit int) {
		t.Helper()
		t.Run(testutil.CaseName(routes, userLimit), func(t *testing.T) {
			c := e.EverythingOn(routes, userLimit)
			c.Port = 1000
			c.AdminPort = 1001
			c.NoClusterKey = true
			cfg, err := config.Parse([]byte(c.YAML()), os.LookupEnv)
			if err != nil {
				t.Fatal(err)
			}
			if len(cfg.Routes) != routes || cfg.Server.Port != 1000 {
				t.Errorf("got %d routes and port %d", len(cfg.Routes), cfg.Server.Port)
			}
		})
	}
	f(1, 0)
	f(1, 100)
	f(3, 0)
}
