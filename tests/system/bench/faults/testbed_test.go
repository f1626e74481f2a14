package faults

import (
	"bufio"
	"fmt"
	"io"
	"net"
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
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
)

const (
	size    = 3 // nodes
	last    = 2 // index of the node that faults affect
	maxSize = 5 // nodes after scaling out

	userRate  = 40 // requests per second that the limited route allows each user
	userBurst = 60

	fewDescriptors = 256  // the limit of the last node, see [setup]
	manyUsers      = 5000 // the number of client addresses, see [setup]
)

// testbed is what a fault is injected into: a cluster behind a load balancer, and what some faults need besides. The
// nodes reach Redis and each other through relays. Two upstreams serve the route /free, the third serves /limited.
type testbed struct {
	*benchenv.Cluster // with configurations for maxSize nodes

	needs     setup
	collector *harness.Relay // to a trace collector; nil: there is none

	redisClock *redisClock
	nodeClock  atomic.Int64 // clock offset of the last node, in ns

	slowRequests sync.WaitGroup         // that use up the file descriptors of the last node
	slowFailure  atomic.Pointer[string] // nil: none of them has failed
}

// startTestbed returns when the cluster is healthy.
func startTestbed(tb testing.TB, needs setup) *testbed {
	tb.Helper()
	t := &testbed{Cluster: benchenv.NewCluster(tb, 3), needs: needs}
	t.Launch = t.launch

	if needs.redisClock {
		t.redisClock = newRedisClock(tb)
		t.Redis.Stop()
		t.Redis.Env = t.redisClock.env()
		t.Redis.Start()
	}
	if needs.traceCollector {
		t.collector = harness.StartRelay(tb, harness.StartUpstream(tb).Addr)
	}

	t.ConfigureWithRelays(maxSize, t.commonConfig())
	for i := range t.Configs {
		t.Configs[i].Join = strings.Join(t.Gossip.Addrs[:size], ",") // the other nodes rarely run
	}
	if !needs.sentinels {
		t.RelayRedis(tb, t.Redis.Addr)
	}

	t.Start(size)
	t.StartBalancer()
	t.WaitUntilHealthy()
	return t
}

// commonConfig returns what all nodes have in common. It starts the servers that only this configuration refers to.
func (t *testbed) commonConfig() harness.Config {
	common := harness.Config{
		Server:       `proxy_protocol: true, trusted_proxies: ["127.0.0.1"]`, // nginx, and the load as a proxy
		RedisTimeout: 50,
	}
	if t.collector != nil {
		common.Otel = t.collector.Addr
	}

	if t.needs.fullLogDisk {
		common.Sections = "log: {access: all}"
	} else {
		common.Sections = "log: {access: errors}"
	}
	if t.needs.sentinels {
		sentinels := strings.Join(t.Redis.StartSentinels(), ", ")
		common.Sections += fmt.Sprintf("\nredis: {mode: sentinel, master_name: main, addrs: [%s]}", sentinels)
	}

	if t.needs.manyUsers {
		common.Sections += fmt.Sprintf(`
routes:
  - path: "/free/*"
    upstream: %q
    timeout_ms: 1000`, t.Upstreams[0].URL)
	} else {
		common.Sections += fmt.Sprintf(`
routes:
  - path: "/free/*"
    upstreams: [{url: %q}, {url: %q}]
    timeout_ms: 1000
    retry: {attempts: 2, backoff_ms: 10}
    breaker: {open_ms: 1000}`, t.Upstreams[0].URL, t.Upstreams[1].URL)
	}
	common.Sections += fmt.Sprintf(`
  - path: "/limited/*"
    upstream: %q
    auth_required: true
    rate_limit: {key_by: user, rps: %d, burst: %d}`, t.Upstreams[2].URL, userRate, userBurst)

	if t.needs.fewDescriptors {
		common.Server += ", max_in_flight_per_client: 10000" // the load stands for many clients, but has one address
		common.Sections += `
  - path: "/slow"
    respond: {body: "done"}`
	}
	return common
}

// launch runs node i. Some faults need a last node that differs from the others.
func (t *testbed) launch(i int, config harness.Config) *harness.Node {
	t.TB.Helper()
	switch {
	case i == last && t.needs.fullLogDisk:
		return benchenv.LaunchWithLog(t.TB, config, "/dev/full")
	case i == last && t.needs.fewDescriptors:
		gateway := harness.Command(nil)
		cmd := exec.Command("prlimit", fmt.Sprint("--nofile=", fewDescriptors), gateway.Path)
		cmd.Env = gateway.Env
		return harness.StartCommand(t.TB, cmd, filepath.Join(t.TB.TempDir(), "config.yaml"), config)
	case i == last && t.needs.nodeClock:
		return harness.StartWithClock(t.TB, config.YAML(), func() time.Time {
			return changeWallClock(time.Now(), time.Duration(t.nodeClock.Load()))
		})
	default:
		return harness.StartProcess(t.TB, config.YAML())
	}
}

// changeWallClock returns what [time.Now] would return if somebody had set the clock of the machine by
// whole seconds: only the wall clock changes, not the monotonic clock. No method of time.Time does
// that. The first word of a time.Time has 30 bits of nanoseconds and then the seconds of the wall clock.
func changeWallClock(now time.Time, by time.Duration) time.Time {
	*(*uint64)(unsafe.Pointer(&now)) += uint64(int64(by/time.Second)) << 30
	return now
}

// changeWallClock depends on the layout of time.Time, which a new release of Go may change.
func TestChangeWallClockLeavesTheMonotonicClock(t *testing.T) {
	for _, change := range []time.Duration{time.Hour, -time.Hour, 0} {
		before := time.Now()

		after := changeWallClock(before, change)

		// Round(0) strips the monotonic reading, which Sub would otherwise use.
		if got := after.Round(0).Sub(before.Round(0)); got != change {
			t.Errorf("the wall clock changed by %s, want %s", got, change)
		}
		if got := after.Sub(before); got != 0 {
			t.Errorf("a change of %s moved the monotonic clock by %s, want 0", change, got)
		}
	}
}

// changedConfig returns the configuration of node i with another timeout for odd versions.
func (t *testbed) changedConfig(i, version int) string {
	return strings.Replace(t.Configs[i].YAML(), "timeout_ms: 1000", fmt.Sprintf("timeout_ms: %d", 1000+version%2), 1)
}

// write overwrites a file in place, so a reader can see a part of the text.
func (t *testbed) write(path, text string) {
	t.TB.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.TB.Fatal(err)
	}
}

// link replaces the configuration of the last node as Kubernetes does with a ConfigMap: the file is a
// link into a directory that is a link too, and only the latter is replaced.
func (t *testbed) link(version, config string) {
	t.TB.Helper()
	dir, file := filepath.Split(t.Nodes[last].File)
	if err := os.MkdirAll(filepath.Join(dir, version), 0o700); err != nil {
		t.TB.Fatal(err)
	}
	t.write(filepath.Join(dir, version, file), config)
	for _, link := range [][2]string{{version, "..data"}, {"..data/" + file, file}} {
		path := filepath.Join(dir, link[1])
		if err := os.Symlink(link[0], path+".next"); err != nil {
			t.TB.Fatal(err)
		}
		if err := os.Rename(path+".next", path); err != nil {
			t.TB.Fatal(err)
		}
	}
}

// exhaustDescriptors connects more slow clients to the last node than it has file descriptors. All of them must be
// served. A slow upstream could not use up the descriptors, because it only gets its share of the node.
func (t *testbed) exhaustDescriptors() {
	for range fewDescriptors * 5 / 4 {
		t.slowRequests.Go(func() {
			if err := sendSlowly(t.Nodes[last].Addr); err != nil {
				failure := fmt.Sprint("a slow request failed: ", err)
				t.slowFailure.Store(&failure)
			}
		})
	}
}

// sendSlowly pauses in the middle of a request's header. It returns an error unless the response is a 200.
func sendSlowly(addr string) error {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(recoveryTimeout)); err != nil {
		return err
	}

	if _, err := io.WriteString(conn, "GET /slow HTTP/1.1\r\nHost: example.com\r\n"); err != nil {
		return err
	}
	time.Sleep(4 * time.Second) // less than read_timeout_ms
	if _, err := io.WriteString(conn, "Connection: close\r\n\r\n"); err != nil {
		return err
	}

	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("got status %d", resp.StatusCode)
	}
	return nil
}
