package status

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

var binary = flag.String("binary", "", "absolute path of the gateway to test")

const adminToken = "a-token-for-the-admin-port"

// cluster is three gateway processes with a Redis.
type cluster struct {
	t     *testing.T
	nodes []*harness.Node
}

// startCluster starts three nodes without an access log. They get a Redis of their own unless config names one.
func startCluster(t *testing.T, config harness.Config) *cluster {
	t.Helper()
	config.Token = adminToken
	config.Server = "drain_delay_ms: 0, trusted_proxies: [127.0.0.1]"
	config.Sections = `log: {access: "off"}` + "\n" + config.Sections
	if config.Redis == "" {
		config.Redis = harness.StartRedis(t).Addr
	}

	nodes := harness.StartClusterWith(t, 3, config, func(c harness.Config) *harness.Node {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(c.YAML()), 0o600); err != nil {
			t.Fatal(err)
		}
		return harness.StartProgram(t, *binary, path)
	})
	return &cluster{t: t, nodes: nodes}
}

// requireBinary skips the test unless the flag -binary names a gateway.
func requireBinary(t *testing.T) {
	t.Helper()
	if *binary == "" {
		t.Skip("make test-status runs this test")
	}
}

// status runs `gateway status` for one node. It returns the lines before the table of nodes: "ok" or "degraded:" with
// the problems, and the notes.
func (c *cluster) status(node int) string {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), *binary, "status", "--admin", "http://"+c.nodes[node].Admin)
	cmd.Env = []string{"ADMIN_TOKEN=" + adminToken}
	out, err := cmd.CombinedOutput()

	verdict, _, _ := strings.Cut(string(out), "\n\n")
	if isOK := strings.HasPrefix(verdict, "ok"); isOK != (err == nil) {
		c.t.Fatalf("gateway status: %v\n%s", err, out)
	}
	return verdict
}

// crowd is clients that send requests at a steady rate, to all nodes in turn.
type crowd struct {
	path     string
	rate     int           // requests per second
	patience time.Duration // how long a client waits before it leaves; 0: for ever
	leaving  int           // how many of ten clients have this patience, while the others wait; 0: all
	isOne    bool          // all requests come from one address
}

// send sends the crowd's requests in the background until the test ends, by default from 100 addresses in turn.
func (c *cluster) send(clients crowd) {
	client := &http.Client{Transport: &http.Transport{}}

	request := func(i int) {
		ctx := c.t.Context()
		if clients.patience > 0 && (clients.leaving == 0 || i%10 < clients.leaving) {
			var leave context.CancelFunc
			ctx, leave = context.WithTimeout(ctx, clients.patience)
			defer leave()
		}

		address := fmt.Sprint("192.0.2.", i%100)
		if clients.isOne {
			address = "192.0.2.200"
		}

		url := c.nodes[i%len(c.nodes)].URL(clients.path)
		if resp, err := (*harness.Client)(client).Open(ctx, "GET", url, "", "X-Forwarded-For", address); err == nil {
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
		}
	}

	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; harness.Sleep(c.t.Context(), time.Second/time.Duration(clients.rate)); i++ {
			running.Go(func() { request(i) })
		}
	})
	c.t.Cleanup(running.Wait)
}
