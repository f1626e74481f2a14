//go:build linux

package main

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	nodeCount          = 3
	redisTimeoutMillis = 50 // the default of production; the harness has a longer one

	// The cache streams responses above 64 KiB. A client has few encoders for streams, and gets the rest uncompressed.
	largeResponseBytes = 60 << 10
)

// The customer's quota is small enough to be strict, so each of its requests needs a reply from Redis.
const sections = `
log: {access: off}
routes:
  - path: /customer
    upstream: "${UPSTREAM}"
    rate_limit:
      - {key_by: ip, rps: 1000}
      - {key_by: ip, quota: 100000, per: month, on_redis_down: closed}
  - path: /limited
    upstream: "${UPSTREAM}"
    rate_limit: {key_by: ip, rps: 10}
  - path: /upload
    upstream: "${UPSTREAM}"
    buffer_requests: true
  - path: /large
    upstream: "${UPSTREAM}"
    cache: {ttl_s: 3600}
    compress: true
`

// startCluster starts Redis, an upstream and the nodes, and returns when all nodes use Redis. cpuLimit is in cores for
// each node; 0: no limit.
func startCluster(tb testing.TB, usesTLS bool, cpuLimit float64) (cluster *benchenv.Cluster, stop func()) {
	cluster = benchenv.NewCluster(tb, 1)
	cluster.Upstreams[0].Handle(newUpstreamHandler())

	dir := tb.TempDir()
	config := harness.Config{
		Redis:        cluster.Redis.Addr,
		RedisTimeout: redisTimeoutMillis,
		NoClusterKey: true, // a release build rejects the key of the harness
		Upstream:     cluster.Upstreams[0].URL,
		Sections:     sections,
	}
	if usesTLS {
		certFile, keyFile := testutil.WriteCertificate(tb, dir, "localhost")
		config.Server = fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile)
	}
	cluster.Configure(nodeCount, config)

	var containers []string
	cluster.Launch = func(i int, config harness.Config) *harness.Node {
		cmd := exec.Command(*binary)
		cmd.Env = append(os.Environ(), "STATE_DIRECTORY="+tb.TempDir())
		if cpuLimit > 0 {
			name := fmt.Sprintf("bench-floods-%d-%d", os.Getpid(), i)
			containers = append(containers, name)
			cmd = containerCommand(tb, name, dir, cpuLimit)
		}
		cmd.Stderr = os.Stderr
		return harness.StartCommand(tb, cmd, filepath.Join(dir, fmt.Sprint(i, ".yaml")), config)
	}

	stop = func() {
		for _, name := range containers {
			_ = exec.Command("docker", "rm", "--force", name).Run() // it may be gone already
		}
		containers = nil

		cluster.Kill()
		cluster.Redis.Stop()
	}
	tb.Cleanup(stop) // in case a node does not start
	cluster.Start(nodeCount)

	// Cluster.WaitForRedis asks the data port, and cannot use TLS.
	for _, node := range cluster.Nodes {
		testutil.Eventually(tb, node.Addr+" uses Redis", func() bool {
			return node.Metrics().Sum("gateway_limiter_mode", `mode="redis"`) == 1
		})
	}
	return cluster, stop
}

// containerCommand returns a command that runs the gateway with a CFS quota, and with access to the files in dir.
func containerCommand(tb testing.TB, name, dir string, cpuLimit float64) *exec.Cmd {
	gateway, err := filepath.Abs(*binary)
	if err != nil {
		tb.Fatal(err)
	}

	// Any image can run the static binary. The tests use this one anyway.
	return exec.Command("docker", "run", "--name", name, "--cpus", fmt.Sprint(cpuLimit),
		"--network", "host", "--user", "0", "-v", gateway+":/gateway:ro", "-v", dir+":"+dir+":ro",
		"--entrypoint", "/gateway", "redis:7-alpine")
}

func newUpstreamHandler() http.HandlerFunc {
	// Random numbers take real work to compress, unlike a repeated byte.
	var large bytes.Buffer
	random := rand.New(rand.NewPCG(1, 1))
	for large.Len() < largeResponseBytes {
		fmt.Fprintf(&large, "order %d costs %d cents\n", random.Uint32(), random.IntN(10000))
	}

	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/large" {
			w.Header().Set("Content-Type", "text/plain")
			w.Header().Set("Content-Length", fmt.Sprint(large.Len()))
			_, _ = w.Write(large.Bytes())
		}
	}
}

// counters are sums of the metrics of all nodes.
type counters struct {
	fallbackDecisions int
	switchesToLocal   int
	cpuSeconds        float64
}

func readCounters(cluster *benchenv.Cluster) counters {
	var sum counters
	for _, node := range cluster.Nodes {
		metrics := node.Metrics()
		decisions := metrics.SumBy("gateway_limiter_decisions_total", "source")

		sum.fallbackDecisions += int(decisions["local"] + decisions["open"] + decisions["closed"])
		sum.switchesToLocal += int(metrics.Sum("gateway_limiter_mode_switches_total", `to="local"`))
		sum.cpuSeconds += metrics.Sum("process_cpu_seconds_total")
	}
	return sum
}
