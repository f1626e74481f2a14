//go:build linux

package chaos

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
)

var binary = flag.String("binary", "", "absolute path of the gateway to test")

const (
	patience     = 2 * time.Minute // for anything that must happen; only a failing test waits that long
	pollInterval = 250 * time.Millisecond
)

// nodeConfig has the sections that belong to each node.
const nodeConfig = `server: {host: 127.0.0.1, port: %d, drain_delay_ms: 0, trusted_proxies: [127.0.0.1]}
admin: {port: %d, token: %q}
redis: {addrs: [%q], timeout_ms: 500}
cluster: {bind: %q, advertise: %q, join: ["%s"], secret_key: "Y2hhb3MtY2hhb3MtY2hhb3MtY2hhb3MtY2hhb3MtMzI="}
log: {access: "off"}
`

// machine is a gateway or a Redis server with its disk.
type machine struct {
	name    string
	command []string
	disk    string // the working directory
	image   string // config.yaml on a new disk
	addr    string // of the data port, or of Redis
	admin   string

	process *os.Process // nil while it is stopped
	exited  chan struct{}
	paused  bool
}

// cluster runs the processes and records the history. Its faults do nothing if they do not apply, so that they can
// overlap in any order. Only the goroutine of the test may use it.
type cluster struct {
	t       *testing.T
	dir     string // has the disks, the logs and the history; it is kept if the test fails
	history *os.File
	checker *checker
	network network

	nodes      []*machine
	redis      *machine
	replica    *machine               // nil unless a failover is under way
	masterAddr atomic.Pointer[string] // where the relays to Redis lead, like a virtual IP
	workload
}

// startCluster returns three nodes that are ready.
func startCluster(t *testing.T) *cluster {
	if *binary == "" {
		t.Skip("make test-chaos runs this test")
	}
	t.Parallel()
	c := &cluster{t: t, checker: newChecker(), network: network{cuts: map[link]int{}}}
	var err error
	c.dir, err = os.MkdirTemp("", "chaos-")
	c.must(err)
	c.history, err = os.Create(filepath.Join(c.dir, "history"))
	c.must(err)
	t.Cleanup(c.report)
	c.startUpstream()
	c.redis = c.newRedis()
	c.masterAddr.Store(&c.redis.addr)

	// Each node gossips from a loopback address of its own, by which the relays recognize it.
	names := map[string]string{"127.0.0.2": "g1", "127.0.0.3": "g2", "127.0.0.4": "g3"}
	var binds, advertised []string
	for i, port := range testutil.Ports(t, len(names)) {
		ip := fmt.Sprint("127.0.0.", 2+i)
		bind := fmt.Sprint(ip, ":", port)
		relay := c.network.relay(t, func(from string) (link, string) { return between(names[from], names[ip]), bind })
		binds, advertised = append(binds, bind), append(advertised, relay)
	}
	for i, bind := range binds {
		name, ports := fmt.Sprint("g", 1+i), testutil.Ports(t, 2)
		toRedis := c.network.relay(t, func(string) (link, string) { return between(name, "redis"), *c.masterAddr.Load() })
		own := fmt.Sprintf(nodeConfig, ports[0], ports[1], secret, toRedis, bind, advertised[i], strings.Join(advertised, `", "`))
		c.nodes = append(c.nodes, &machine{
			name: name, command: []string{*binary, "-config", "config.yaml"}, disk: filepath.Join(c.dir, name),
			image: own + c.sharedConfig(0), addr: testutil.Loopback(ports[0]), admin: testutil.Loopback(ports[1]),
		})
	}
	t.Cleanup(func() {
		for _, m := range append(c.nodes, c.redis, c.replica) {
			c.terminate(m, syscall.SIGKILL)
		}
	})
	c.start(c.redis)
	c.start(c.nodes...)
	c.settle()
	return c
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// poll reports whether a condition has become true in time.
func poll(condition func() bool) bool {
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func (c *cluster) await(what string, condition func() bool) {
	c.t.Helper()
	if !poll(condition) {
		c.t.Fatalf("waited for %v until %s", patience, what)
	}
}

func (c *cluster) record(e event) {
	fmt.Fprintln(c.history, time.Now().Format("15:04:05.000"), e)
	before := len(c.checker.violations)
	c.checker.apply(e)
	for _, violation := range c.checker.violations[before:] {
		fmt.Fprintln(c.history, "  # violation:", violation)
	}
}

func (c *cluster) report() {
	c.history.Close()
	for _, violation := range c.checker.violations {
		c.t.Error(violation)
	}
	c.t.Logf("%d promises checked to the end, %d until their last known copy was lost", len(c.checker.promises), c.checker.released)
	if c.t.Failed() {
		c.t.Logf("the history and the logs are in %s", c.dir)
	} else {
		os.RemoveAll(c.dir)
	}
}

// launch starts a process, on a new disk if there is none.
func (c *cluster) launch(m *machine) {
	if os.Mkdir(m.disk, 0o700) == nil {
		c.must(os.WriteFile(filepath.Join(m.disk, "config.yaml"), []byte(m.image), 0o600))
	}
	log, err := os.OpenFile(m.disk+".log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	c.must(err)
	defer log.Close()
	cmd := exec.Command(m.command[0], m.command[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = m.disk, []string{}, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // also a paused process ends with the test
	c.must(cmd.Start())
	exited := make(chan struct{})
	m.process, m.exited = cmd.Process, exited
	go func() {
		_ = cmd.Wait() // most processes are killed
		close(exited)
	}()
	if m.name == "redis" {
		c.await("Redis answers", func() bool { return strings.Contains(askRedis(m, "PING"), "PONG") })
	}
}

func (m *machine) hasExited() bool {
	select {
	case <-m.exited:
		return true
	default:
		return false
	}
}

func (c *cluster) terminate(m *machine, signal syscall.Signal) {
	if m == nil || m.process == nil {
		return
	}
	if m.hasExited() {
		c.t.Errorf("%s has ended by itself", m.name)
	}
	_ = m.process.Signal(signal) // fails only if it has ended
	select {
	case <-m.exited:
	case <-time.After(patience):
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

func (c *cluster) stop(signal syscall.Signal, machines ...*machine) {
	for _, m := range machines {
		if m.process != nil {
			c.setPaused(m, false)
			c.terminate(m, signal)
			c.record(event{actor: m.name, action: "stops", subject: signal.String()})
		}
	}
}

func (c *cluster) loseDisk(machines ...*machine) {
	for _, m := range machines {
		c.stop(syscall.SIGKILL, m)
		c.must(os.RemoveAll(m.disk))
		c.record(event{actor: m.name, action: "loses-disk"})
	}
}

func (c *cluster) setPaused(m *machine, paused bool) {
	if m.process == nil || m.paused == paused {
		return
	}
	action, signal := "resumes", syscall.SIGCONT
	if m.paused = paused; paused {
		action, signal = "pauses", syscall.SIGSTOP
	}
	c.must(m.process.Signal(signal))
	c.record(event{actor: m.name, action: action})
}

// cut separates a machine from others until heal is called.
func (c *cluster) cut(m *machine, others ...*machine) (heal func()) {
	change := func(action string, faults int) {
		for _, other := range others {
			c.network.change(between(m.name, other.name), faults)
			c.record(event{actor: m.name, action: action, subject: other.name})
		}
	}
	change("loses-link", 1)
	return func() { change("heals", -1) }
}

// newRedis returns a server that writes each change to its disk before it replies. The page cache survives SIGKILL.
func (c *cluster) newRedis() *machine {
	port := testutil.Ports(c.t, 1)[0]
	command := "redis-server --bind 127.0.0.1 --appendonly yes --appendfsync no --repl-diskless-sync-delay 0 --port " + strconv.Itoa(port)
	return &machine{
		name: "redis", command: strings.Fields(command),
		disk: filepath.Join(c.dir, fmt.Sprint("redis-", port)), addr: testutil.Loopback(port),
	}
}

// askRedis returns the reply to an inline command, or "" if there is none.
func askRedis(m *machine, command string) string {
	conn, err := net.Dial("tcp", m.addr)
	if err != nil {
		return ""
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(patience))
	fmt.Fprintf(conn, "%s\r\nQUIT\r\n", command)
	reply, _ := io.ReadAll(conn)
	return string(reply)
}

// lagReplica starts a replica and ends its replication. failOver replaces the master with that replica, so the writes
// in between are lost, as asynchronous replication allows.
func (c *cluster) lagReplica() (failOver func()) {
	if c.replica != nil || c.redis.process == nil || c.redis.paused {
		return func() {}
	}
	c.replica = c.newRedis()
	c.launch(c.replica)
	askRedis(c.replica, "REPLICAOF "+strings.Replace(c.redis.addr, ":", " ", 1))
	c.await("the replica has all data on its disk", func() bool {
		info := askRedis(c.replica, "INFO")
		return strings.Contains(info, "master_link_status:up") &&
			strings.Contains(info, "aof_rewrite_in_progress:0") && strings.Contains(info, "aof_rewrite_scheduled:0")
	})
	c.await("the replica is promoted", func() bool { return askRedis(c.replica, "REPLICAOF NO ONE") == "+OK\r\n+OK\r\n" })
	c.record(event{actor: "redis", action: "lags"})
	return func() {
		c.stop(syscall.SIGKILL, c.redis)
		c.redis, c.replica = c.replica, nil
		c.masterAddr.Store(&c.redis.addr)
		c.record(event{actor: "redis", action: "fails-over"})
	}
}
