//go:build linux

package chaos

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var binary = flag.String("binary", "", "absolute path of the gateway to test")

const (
	patience     = 2 * time.Minute // for anything that must happen; only a failing test waits that long
	pollInterval = 250 * time.Millisecond
)

// machine is a gateway or a Redis server with its disk.
type machine struct {
	name  string
	disk  string // the working directory
	addr  string // of the data port, or of Redis
	admin string
	spawn func() *harness.Process

	process *harness.Process // nil while it is stopped
	server  *harness.Redis   // nil for a gateway
	paused  bool
}

// persistence is what Redis has after a crash.
type persistence int

const (
	appendOnly    persistence = iota // all writes
	stockSettings                    // only its last snapshot
)

// cluster runs the processes and records the history. Its faults do nothing if they do not apply, so that they can
// overlap in any order. Only the goroutine of the test may use it.
type cluster struct {
	t       *testing.T
	dir     string // has the disks, the logs and the history; it is kept if the test fails
	history *os.File
	checker *checker
	limits  *limitChecker
	network *harness.Topology

	nodes       []*machine
	redis       *machine
	replica     *machine // nil unless a failover is under way
	persistence persistence
	workload
}

// startCluster returns three nodes that are ready, and makes the test parallel. From then on, the checkers judge every
// event by the rules of the package comment, so a test needs no assertions of its own.
//
// The nodes keep keys, revocations, blocks and overrides on their disks and in Redis. Each caller has a quota of 30, a
// burst of 30, or 6 permits, and no token is refilled during a test; see [sections].
func startCluster(t *testing.T, redis persistence) *cluster {
	if *binary == "" {
		t.Skip("make test-chaos runs this test")
	}
	t.Parallel()

	c := &cluster{t: t, checker: newChecker(), limits: newLimitChecker(), persistence: redis}
	var err error
	c.dir, err = os.MkdirTemp("", "chaos-")
	c.must(err)
	c.history, err = os.Create(filepath.Join(c.dir, "history"))
	c.must(err)
	t.Cleanup(c.report)

	c.startUpstream()
	c.redis = c.newRedis()
	c.network = harness.StartTopology(t, 3, harness.Config{
		Server:       "drain_delay_ms: 0, trusted_proxies: [127.0.0.1]",
		Token:        adminToken,
		RedisTimeout: 500,
		RedisMore:    "min_nodes: 3",
		Upstream:     c.upstream,
		Sections:     sections,
	})
	c.network.RelayRedis(t, c.redis.addr)
	for i, config := range c.network.Configs {
		c.nodes = append(c.nodes, c.newGateway(fmt.Sprint("g", 1+i), config))
	}

	c.start(c.redis)
	c.start(c.nodes...)
	c.settle()
	return c
}

// must ends the test if there is an error.
func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// await ends the test unless the condition becomes true.
func (c *cluster) await(what string, condition func() bool) {
	c.t.Helper()
	if !harness.Poll(patience, pollInterval, condition) {
		c.t.Fatalf("waited for %v until %s", patience, what)
	}
}

// record adds an event to the history, and gives it to both checkers.
func (c *cluster) record(e event) {
	fmt.Fprintln(c.history, time.Now().Format("15:04:05.000"), e)
	before := len(c.checker.violations)
	c.checker.apply(e)
	c.limits.apply(e)
	for _, violation := range c.checker.violations[before:] {
		fmt.Fprintln(c.history, "  # violation:", violation)
	}
}

// report fails the test for each broken rule. It keeps the history and the logs only if the test has failed.
func (c *cluster) report() {
	c.history.Close()
	for _, violation := range c.checker.violations {
		c.t.Error(violation)
	}
	c.t.Logf("%d promises checked to the end, %d until their last known copy was lost",
		len(c.checker.promises), c.checker.released)
	if c.t.Failed() {
		c.t.Logf("the history and the logs are in %s", c.dir)
	} else {
		os.RemoveAll(c.dir)
	}
}

// newGateway returns a gateway that finds config on each new disk.
func (c *cluster) newGateway(name string, config harness.Config) *machine {
	m := &machine{name: name, disk: filepath.Join(c.dir, name)}
	m.addr, m.admin = testutil.Loopback(config.Port), testutil.Loopback(config.AdminPort)
	m.spawn = func() *harness.Process {
		if os.Mkdir(m.disk, 0o700) == nil {
			c.must(os.WriteFile(filepath.Join(m.disk, "config.yaml"), []byte(config.YAML()), 0o600))
		}
		log, err := os.OpenFile(m.disk+".log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		c.must(err)
		defer log.Close()
		cmd := exec.Command(*binary, "-config", "config.yaml")
		cmd.Dir = m.disk
		cmd.Env = []string{"STATE_DIRECTORY=" + filepath.Join(m.disk, "state")}
		cmd.Stdout = log
		cmd.Stderr = log
		return harness.Spawn(c.t, cmd)
	}
	return m
}

// newRedis returns a server with the persistence of the cluster.
func (c *cluster) newRedis() *machine {
	port := testutil.Ports(c.t, 1)[0]
	m := &machine{name: "redis", disk: filepath.Join(c.dir, fmt.Sprint("redis-", port)), addr: testutil.Loopback(port)}

	args := []string{"--dir", m.disk, "--logfile", m.disk + ".log", "--repl-diskless-sync-delay", "0"}
	switch c.persistence {
	case appendOnly:
		args = append(args, "--appendonly", "yes", "--appendfsync", "no") // the page cache survives SIGKILL
	case stockSettings:
		args = append(args, "--save", "3600 1 300 100 60 10000") // the default, which the harness turns off
	}

	m.spawn = func() *harness.Process {
		c.must(os.MkdirAll(m.disk, 0o700))
		m.server = harness.StartRedisServer(c.t, port, args...)
		return m.server.Process
	}
	return m
}

// launch starts a process without recording that.
func (c *cluster) launch(m *machine) {
	m.process = m.spawn()
	c.t.Cleanup(func() { c.terminate(m, syscall.SIGKILL) })
}

// terminate ends a process and waits for it, without recording that.
func (c *cluster) terminate(m *machine, signal syscall.Signal) {
	if m.process == nil {
		return
	}
	if m.process.HasExited() {
		c.t.Errorf("%s exited unexpectedly", m.name)
	}
	m.process.Signal(signal)
	c.awaitExit(m, signal)
}

// awaitExit waits for the end of a process that has got a signal.
func (c *cluster) awaitExit(m *machine, signal syscall.Signal) {
	if !harness.Poll(patience, time.Millisecond, m.process.HasExited) {
		c.t.Fatalf("%s still runs %v after the signal %q", m.name, patience, signal)
	}
	m.process = nil
}

// start does not wait for a gateway, so that its first answers are observed.
func (c *cluster) start(machines ...*machine) {
	for _, m := range machines {
		if m.process == nil {
			c.record(event{actor: m.name, action: "starts"})
			c.launch(m)
		}
	}
}

// stop ends the processes with a signal. Their disks stay.
func (c *cluster) stop(signal syscall.Signal, machines ...*machine) {
	for _, m := range machines {
		if m.process != nil {
			c.setPaused(m, false)
			c.closeStreams(m)
			c.terminate(m, signal)
			c.recordStop(m, signal)
		}
	}
}

// recordStop records the end of a process, and what its disk lacks.
func (c *cluster) recordStop(m *machine, signal syscall.Signal) {
	c.record(event{actor: m.name, action: "stops", subject: signal.String()})
	if m == c.redis && c.persistence == stockSettings && signal == syscall.SIGKILL {
		c.record(event{actor: m.name, action: "loses-writes"})
	}
}

// snapshot makes Redis save its data, as the stock settings do after a minute at the earliest.
func (c *cluster) snapshot() {
	if c.redis.process == nil || c.redis.paused {
		return
	}
	c.await("Redis has saved a snapshot", func() bool { return c.redis.server.Client.Save(c.t.Context()).Err() == nil })
	c.record(event{actor: "redis", action: "snapshots"})
}

// loseDisk kills the processes and deletes their data. It does not start them again.
func (c *cluster) loseDisk(machines ...*machine) {
	for _, m := range machines {
		c.stop(syscall.SIGKILL, m)
		c.must(os.RemoveAll(m.disk))
		c.record(event{actor: m.name, action: "loses-disk"})
	}
}

// setPaused freezes a process with SIGSTOP, or lets it continue.
func (c *cluster) setPaused(m *machine, paused bool) {
	if m.process == nil || m.paused == paused {
		return
	}
	action := "resumes"
	signal := syscall.SIGCONT
	m.paused = paused
	if paused {
		action = "pauses"
		signal = syscall.SIGSTOP
	}
	m.process.Signal(signal)
	c.record(event{actor: m.name, action: action})
}

// cut separates a gateway from other machines until heal is called.
func (c *cluster) cut(m *machine, others ...*machine) (heal func()) {
	var heals []func()
	for _, other := range others {
		if i := slices.Index(c.nodes, m); other == c.redis {
			heals = append(heals, c.network.RedisRelays[i].Cut())
		} else {
			heals = append(heals, c.network.Gossip.Cut(i, slices.Index(c.nodes, other)))
		}
		c.record(event{actor: m.name, action: "loses-link", subject: other.name})
	}
	return func() {
		for i, other := range others {
			heals[i]()
			c.record(event{actor: m.name, action: "heals", subject: other.name})
		}
	}
}

// lagReplica starts a replica and ends its replication. failOver replaces the master with that replica, so the writes
// in between are lost, as asynchronous replication allows.
func (c *cluster) lagReplica() (failOver func()) {
	if c.replica != nil || c.redis.process == nil || c.redis.paused {
		return func() {}
	}
	c.replica = c.newRedis()
	c.launch(c.replica)
	replica := c.replica.server.Client
	ctx := c.t.Context()
	host, port, _ := strings.Cut(c.redis.addr, ":")
	c.must(replica.Do(ctx, "replicaof", host, port).Err())
	c.await("the replica has all data on its disk", func() bool {
		info := replica.Info(ctx).Val()
		return strings.Contains(info, "master_link_status:up") &&
			strings.Contains(info, "aof_rewrite_in_progress:0") && strings.Contains(info, "aof_rewrite_scheduled:0")
	})
	c.await("the replica is promoted", func() bool { return replica.Do(ctx, "replicaof", "no", "one").Err() == nil })
	c.record(event{actor: "redis", action: "lags"})
	return func() {
		c.stop(syscall.SIGKILL, c.redis)
		c.redis = c.replica
		c.replica = nil
		for _, relay := range c.network.RedisRelays {
			relay.SetTarget(c.redis.addr)
		}
		c.record(event{actor: "redis", action: "fails-over"})
	}
}
