package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const (
	size    = 3 // nodes
	last    = 2 // index of the node that faults affect
	maxSize = 5 // nodes after scaling out

	userRate  = 40 // requests per second that the limited route allows each user
	userBurst = 60

	fewDescriptors = 256 // the limit of the last node, see [setup]
)

// cluster is what a fault is injected into. The nodes reach Redis and each other through relays.
type cluster struct {
	*harness.Topology // of maxSize nodes

	tb        testing.TB
	needs     setup
	nodes     []*harness.Node
	nginx     *nginx
	redis     *harness.Redis
	upstreams []*harness.Upstream // two for the route /free, one for the route /limited
	collector *harness.Relay      // to a trace collector; nil: there is none

	redisClock *redisClock
	nodeClock  atomic.Int64 // clock offset of the last node, in ns

	slowRequests sync.WaitGroup         // that use up the file descriptors of the last node
	slowFailure  atomic.Pointer[string] // nil: none of them has failed
}

// startCluster returns when the cluster is healthy.
func startCluster(tb testing.TB, needs setup) *cluster {
	tb.Helper()
	c := &cluster{tb: tb, needs: needs, redis: harness.StartRedis(tb)}
	if needs.redisClock {
		c.redisClock = newRedisClock(tb)
		c.redis.Stop()
		c.redis.Env = c.redisClock.env()
		c.redis.Start()
	}
	if needs.traceCollector {
		c.collector = harness.StartRelay(tb, harness.StartUpstream(tb).Addr)
	}
	for range 3 {
		c.upstreams = append(c.upstreams, harness.StartUpstream(tb))
	}
	c.configure()
	for i := range size {
		c.start(i)
	}
	tb.Cleanup(func() {
		for _, n := range c.nodes {
			if n.Process != nil {
				n.Kill() // a graceful shutdown takes seconds
			}
		}
	})
	c.nginx = startNginx(tb, c.Configs[:size])
	c.waitUntilHealthy()
	return c
}

func (c *cluster) configure() {
	common := harness.Config{
		Server: `trusted_proxies: ["127.0.0.1"]`, More: `log: {access: errors}`, RedisTimeout: 50,
		Routes: []string{
			fmt.Sprintf(`path: "/free/*", upstreams: [{url: %q}, {url: %q}], timeout_ms: 1000, retry: {attempts: 2, backoff_ms: 10}, breaker: {open_ms: 1000}`,
				c.upstreams[0].URL, c.upstreams[1].URL),
			fmt.Sprintf(`path: "/limited/*", upstream: %q, auth_required: true, rate_limit: {key_by: user, rps: %d, burst: %d}`, c.upstreams[2].URL, userRate, userBurst),
		},
	}
	if c.needs.fullLogDisk {
		common.More = `log: {access: all}`
	}
	if c.needs.fewDescriptors {
		common.Server += ", max_in_flight_per_client: 10000" // the load stands for many clients, but has one address
		common.Routes = append(common.Routes, fmt.Sprintf(`path: "/slow", upstream: %q`, harness.StartUpstream(c.tb).URL))
	}
	if c.needs.sentinels {
		common.More += fmt.Sprintf("\nredis: {mode: sentinel, master_name: main, addrs: [%s]}", strings.Join(c.redis.StartSentinels(), ", "))
	}
	if c.collector != nil {
		common.Otel = c.collector.Addr
	}
	c.Topology = harness.StartTopology(c.tb, maxSize, common)
	for i := range c.Configs {
		c.Configs[i].Join = strings.Join(c.Gossip.Addrs[:size], ",") // the other nodes rarely run
	}
	if !c.needs.sentinels {
		c.RelayRedis(c.tb, c.redis.Addr)
	}
}

// start starts node i, for the first time or again.
func (c *cluster) start(i int) {
	c.tb.Helper()
	var n *harness.Node
	switch {
	case i == last && c.needs.fullLogDisk:
		disk, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
		if err != nil {
			c.tb.Fatal(err)
		}
		defer disk.Close()
		n = harness.StartProcessWithLog(c.tb, c.Configs[i], disk)
	case i == last && c.needs.fewDescriptors:
		gateway := harness.Command(nil)
		cmd := exec.Command("prlimit", fmt.Sprint("--nofile=", fewDescriptors), gateway.Path)
		cmd.Env = gateway.Env
		n = harness.StartCommand(c.tb, cmd, filepath.Join(c.tb.TempDir(), "config.yaml"), c.Configs[i])
	case i == last && c.needs.nodeClock:
		n = harness.StartWithClock(c.tb, c.Configs[i].YAML(), func() time.Time {
			return changeWallClock(time.Now(), time.Duration(c.nodeClock.Load()))
		})
	default:
		n = harness.StartProcess(c.tb, c.Configs[i].YAML())
	}
	if i == len(c.nodes) {
		c.nodes = append(c.nodes, n)
	}
	c.nodes[i] = n
}

// changeWallClock returns what [time.Now] would return if somebody had set the clock of the machine by
// whole seconds: only the wall clock changes, not the monotonic clock. No method of time.Time does
// that. The first word of a time.Time has 30 bits of nanoseconds and then the seconds of the wall clock.
func changeWallClock(now time.Time, by time.Duration) time.Time {
	*(*uint64)(unsafe.Pointer(&now)) += uint64(int64(by/time.Second)) << 30
	return now
}

func TestChangeWallClock(t *testing.T) {
	for _, by := range []time.Duration{time.Hour, -time.Hour, 0} {
		before := time.Now()
		after := changeWallClock(before, by)
		if got := after.Round(0).Sub(before.Round(0)); got != by {
			t.Errorf("the wall clock changed by %s, want %s", got, by)
		}
		if got := after.Sub(before); got != 0 {
			t.Errorf("the monotonic clock changed by %s", got)
		}
	}
}

// status is what a node reports about itself and the cluster.
type status struct {
	limits       string // redis or local
	members      int
	openBreakers int
	configs      int // different configurations in the cluster
}

// status returns false if node i does not respond within two seconds. A node may wait one second for its peers.
func (c *cluster) status(i int) (status, bool) {
	var ready harness.Ready
	var cluster harness.Cluster
	if !get("http://"+c.nodes[i].Addr+"/ready", &ready) || !get("http://"+c.nodes[i].Admin+"/cluster", &cluster) {
		return status{}, false
	}
	s := status{limits: ready.Limits, members: len(cluster.Members)}
	configs := map[string]bool{}
	for _, m := range cluster.Members {
		configs[m.Config.Hash] = true
	}
	s.configs = len(configs)
	for _, b := range cluster.Breakers {
		if b.State != "closed" {
			s.openBreakers++
		}
	}
	return s, true
}

func get(url string, v any) bool {
	client := harness.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Send(context.Background(), http.MethodGet, url, "")
	return err == nil && json.Unmarshal([]byte(resp.Body), v) == nil
}

// countNodes returns how many nodes respond and fulfil a condition.
func (c *cluster) countNodes(ok func(status) bool) int {
	n := 0
	for i := range c.nodes {
		if s, responds := c.status(i); responds && ok(s) {
			n++
		}
	}
	return n
}

// isHealthy reports whether each node sees all others, uses Redis, has closed all breakers and runs the
// same configuration as the others.
func (c *cluster) isHealthy() bool {
	healthy := status{limits: "redis", members: len(c.nodes), configs: 1}
	for i := range c.nodes {
		if s, responds := c.status(i); !responds || s != healthy {
			return false
		}
	}
	return true
}

func (c *cluster) waitUntilHealthy() {
	c.tb.Helper()
	testutil.Eventually(c.tb, "the cluster is healthy", c.isHealthy)
}

// changedConfig returns the configuration of node i with another timeout for odd versions.
func (c *cluster) changedConfig(i, version int) string {
	return strings.Replace(c.Configs[i].YAML(), "timeout_ms: 1000", fmt.Sprintf("timeout_ms: %d", 1000+version%2), 1)
}

func (c *cluster) write(path, text string) {
	c.tb.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		c.tb.Fatal(err)
	}
}

// link replaces the configuration of the last node as Kubernetes does with a ConfigMap: the file is a
// link into a directory that is a link too, and only the latter is replaced.
func (c *cluster) link(version, config string) {
	c.tb.Helper()
	dir, file := filepath.Split(c.nodes[last].File)
	if err := os.MkdirAll(filepath.Join(dir, version), 0o700); err != nil {
		c.tb.Fatal(err)
	}
	c.write(filepath.Join(dir, version, file), config)
	for _, link := range [][2]string{{version, "..data"}, {"..data/" + file, file}} {
		path := filepath.Join(dir, link[1])
		if err := os.Symlink(link[0], path+".next"); err != nil {
			c.tb.Fatal(err)
		}
		if err := os.Rename(path+".next", path); err != nil {
			c.tb.Fatal(err)
		}
	}
}

// exhaustDescriptors sends more slow requests to the last node than it has file descriptors for, since each needs two.
// All of them must succeed.
func (c *cluster) exhaustDescriptors() {
	client := harness.Client{Timeout: recoveryTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	url := c.nodes[last].URL("/slow?delay_ms=2000")
	for range fewDescriptors * 5 / 8 {
		c.slowRequests.Go(func() {
			if resp, err := client.Send(context.Background(), http.MethodGet, url, ""); resp.Status != http.StatusOK {
				c.slowFailure.Store(new(fmt.Sprintf("a slow request failed: status %d, error %v", resp.Status, err)))
			}
		})
	}
}
