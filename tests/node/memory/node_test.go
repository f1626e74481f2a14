//go:build !race

package memory

import (
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/etag"

	"github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

var (
	inContainer = flag.Bool("container", false, "run the node in a container with 512 MiB, and use all its connections")
	profiles    = flag.String("profiles", "", "`directory` for a heap profile of each row")
)

// runAsNode is the variable that makes the test binary run as a gateway with middleware.
const runAsNode = "RUN_AS_NODE=1"

func TestMain(m *testing.M) {
	if os.Getenv("RUN_AS_NODE") == "" {
		os.Exit(m.Run())
	}

	gateway.Main(gateway.Middleware{
		"etag": etag.New(),
		"echo": func(c fiber.Ctx) error { return c.Send(c.Body()) },
		"form": func(c fiber.Ctx) error {
			c.Set("X-Last", c.FormValue("last")) // parses the query and the body
			return c.Next()
		},
	})
}

const adminToken = "the-admin-token-of-the-memory-tests"

// config has timeouts that never expire, so that a client keeps whatever it has taken until the test has measured it.
const config = `
server: {host: 127.0.0.1, port: $PORT, read_timeout_ms: 600000, write_timeout_ms: 600000, $SERVER}
admin: {port: $ADMIN_PORT, token: ` + adminToken + `}
cluster: {bind: "$GOSSIP", secret_key: "bWVtb3J5LXRlc3RzLW1lbW9yeS10ZXN0cy1tZW1vcnk="}
log: {access: off}
defaults: {timeout_ms: 600000, connections: {max_per_client: 1024, connect_timeout_ms: 600000}}
routes:
  - {path: "/plain/*", upstream: "http://$UPSTREAM"}
  - {path: "/h2c/*", upstream: "h2c://$UPSTREAM"}
  - {path: "/retry/*", upstream: "http://$UPSTREAM", retry: {attempts: 2}}
  - {path: "/buffer/*", upstream: "http://$UPSTREAM", buffer_requests: true}
  - {path: "/json/*", upstream: "http://$UPSTREAM", require: {json: {model: small}}}
  - {path: "/compress/*", upstream: "http://$UPSTREAM", compress: true}
  - {path: "/cache/*", upstream: "http://$UPSTREAM", cache: {ttl_s: 600}}
  - {path: "/cache-form/*", upstream: "http://$UPSTREAM", cache: {ttl_s: 600}, middleware: [form]}
  - {path: "/auth/*", upstream: "http://$UPSTREAM", forward_auth: {url: "http://$UPSTREAM/", timeout_ms: 60000}}
  - {path: "/etag/*", upstream: "http://$UPSTREAM", middleware: [etag]}
  - {path: "/echo/*", upstream: "http://$UPSTREAM", middleware: [echo]}
  - {path: "/form/*", upstream: "http://$UPSTREAM", middleware: [form]}
`

// node is a gateway in another process, whose heap has nothing of the clients or the upstream.
type node struct {
	t        *testing.T
	protocol protocol

	addr, admin, gossip string
	container           string // its name, if there is one
	pid                 int
	hostileAddr         net.Addr // where hostile clients come from; nil if they share 127.0.0.1 with honest ones
}

// startNode starts a node and its upstream. sections are added to its configuration.
func startNode(t *testing.T, p protocol, sections string) *node {
	t.Helper()
	return startNodeWithLimit(t, p, sections, 0)
}

// startNodeWithLimit is [startNode] for a node that derives its budgets from a memory limit in bytes, unless that is 0.
// With -container, the limit is always the container's.
func startNodeWithLimit(t *testing.T, p protocol, sections string, memoryLimit int) *node {
	t.Helper()
	dir := t.TempDir()
	ports := testutil.Ports(t, 3)
	addrs := testutil.Addresses(ports)
	n := &node{t: t, protocol: p, addr: addrs[0], admin: addrs[1], gossip: addrs[2]}

	var server []string
	if *inContainer || memoryLimit > 0 {
		n.hostileAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}
	} else {
		server = append(server, fmt.Sprint("max_buffered_bytes: ", 4*bufferShare))
	}
	if p.isTLS {
		certFile, keyFile := testutil.WriteCertificate(t, dir, "gateway")
		server = append(server,
			fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}", certFile, keyFile, writeRoot(t, dir)))
	}

	text := strings.NewReplacer(
		"$PORT", strconv.Itoa(ports[0]),
		"$ADMIN_PORT", strconv.Itoa(ports[1]),
		"$GOSSIP", n.gossip,
		"$SERVER", strings.Join(server, ", "),
		"$UPSTREAM", startUpstream(t),
	).Replace(config + sections)
	file := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	env := []string{runAsNode, "GOMAXPROCS=2"} // the runtime keeps some memory for each core
	if memoryLimit > 0 {
		env = append(env, fmt.Sprint("GOMEMLIMIT=", memoryLimit/10*9)) // as a node sets it in a container
	}
	cmd := harness.Command(env, "-config", file)
	if *inContainer {
		// Any image can run the static binary. Other tests use this one anyway.
		n.container = fmt.Sprint("gateway-memory-", ports[0])
		cmd = exec.Command("docker", "run", "--name", n.container, "--memory", "512m", "--memory-swap", "512m",
			"--network", "host", "--user", "0", "--env", runAsNode, "--volume", dir+":"+dir,
			"--volume", testutil.Must(os.Executable())+":/gateway", "--entrypoint", "/gateway",
			harness.ComposeImage("redis"), "-config", file)
	}

	process := harness.StartServer(t, cmd)
	t.Cleanup(func() {
		if process.HasExited() {
			t.Errorf("the node has exited with code %d", process.ExitCode())
		}
		process.Kill() // a shutdown would wait for the clients
		if *inContainer {
			n.docker("rm", "--force", "--volumes", n.container)
		}
	})
	for _, addr := range addrs {
		process.WaitForPort(t, addr)
	}

	n.pid = process.PID()
	if *inContainer {
		pid := n.docker("inspect", "--format", "{{.State.Pid}}", n.container)
		n.pid = testutil.Must(strconv.Atoi(strings.TrimSpace(string(pid))))
	}
	return n
}

// docker runs a command that must succeed, and returns its output.
func (n *node) docker(args ...string) []byte {
	n.t.Helper()
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		n.t.Fatalf("docker %v: %v: %s", args, err, out)
	}
	return out
}

// dial opens a connection from the hostile address. It stays open until the test ends.
func (n *node) dial(addr string) (net.Conn, error) {
	dialer := net.Dialer{LocalAddr: n.hostileAddr}
	conn, err := dialer.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	n.t.Cleanup(func() { _ = conn.Close() })

	// With a buffer of fixed size, the node soon has to keep what the client does not read.
	socket := conn.(*net.TCPConn)
	_ = socket.SetReadBuffer(64 << 10)
	_ = socket.SetWriteBuffer(128 << 10)
	_ = socket.SetLinger(0) // thousands of connections would use up the local ports
	return socket, nil
}

// honestClient returns a client of net/http, and the URL of the node. Each request has a connection of its own.
func (n *node) honestClient(config *tls.Config) (client *http.Client, url string) {
	config.InsecureSkipVerify = true

	var protocols http.Protocols
	protocols.SetHTTP1(!n.protocol.isHTTP2)
	protocols.SetHTTP2(n.protocol.isHTTP2)
	protocols.SetUnencryptedHTTP2(n.protocol.isHTTP2)

	client = &http.Client{
		Timeout:   testutil.Timeout,
		Transport: &http.Transport{Protocols: &protocols, TLSClientConfig: config, DisableKeepAlives: true},
	}
	if n.protocol.isTLS {
		return client, "https://" + n.addr
	}
	return client, "http://" + n.addr
}

// heapProfile collects the node's garbage, and returns its heap profile as text or, with debug=0, for pprof.
func (n *node) heapProfile(debug int) []byte {
	n.t.Helper()
	url := fmt.Sprintf("http://%s/debug/pprof/heap?gc=1&debug=%d", n.admin, debug)
	return []byte(harness.Request(n.t, "GET", url, "", "Authorization", "Bearer "+adminToken).Body)
}

// heapStats describes the node's memory after a collection, in bytes.
type heapStats struct {
	inUse     int // the heap and the stacks, with the garbage that the node has made since the collection began
	allocated int // since the start of the process
}

// heapStats collects the node's garbage, and measures the rest.
func (n *node) heapStats() heapStats {
	n.t.Helper()
	n.heapProfile(1) // it takes two collections to empty a sync.Pool
	profile := n.heapProfile(1)

	return heapStats{
		inUse:     n.numberAfter("# HeapAlloc =", profile) + n.numberAfter("# Stack =", profile),
		allocated: n.numberAfter("# TotalAlloc =", profile),
	}
}

// settledBytes returns the size of the node's live heap and stacks, once it has stopped working on what the clients
// have sent. Until then, a reading can be half garbage, and two such readings can agree by chance.
func (n *node) settledBytes() int {
	n.t.Helper()

	last := n.heapStats()
	testutil.Eventually(n.t, "the node is idle, and its memory is constant", func() bool {
		time.Sleep(patience)
		previous := last
		last = n.heapStats()

		// An idle node still allocates for its profiles, about a twentieth of what it holds.
		isIdle := last.allocated-previous.allocated < last.inUse/5
		isConstant := max(last.inUse-previous.inUse, previous.inUse-last.inUse) < last.inUse/50
		return isIdle && isConstant
	})

	n.saveProfile()
	return last.inUse
}

// saveProfile writes the node's heap profile to the directory of -profiles, if there is one.
func (n *node) saveProfile() {
	n.t.Helper()
	if *profiles == "" {
		return
	}

	name := regexp.MustCompile(`\W+`).ReplaceAllString(n.t.Name(), "-")
	if err := os.WriteFile(filepath.Join(*profiles, name), n.heapProfile(0), 0o600); err != nil {
		n.t.Fatal(err)
	}
}

// peakBytes returns the most resident memory that the node has had, which includes garbage. It needs Linux.
func (n *node) peakBytes() int {
	n.t.Helper()
	return n.numberAfter("VmHWM:", n.readProc("status")) << 10
}

// cpuTime returns how long the node has run on a CPU. Time in which it has waited for one does not count. It needs
// Linux.
func (n *node) cpuTime() time.Duration {
	n.t.Helper()
	const tick = 10 * time.Millisecond

	// These are the fields 14 and 15, see proc_pid_stat(5). The second field is a name in parentheses.
	_, afterName, _ := strings.Cut(string(n.readProc("stat")), ") ")
	fields := strings.Fields(afterName)
	userTicks := testutil.Must(strconv.Atoi(fields[11]))
	systemTicks := testutil.Must(strconv.Atoi(fields[12]))
	return time.Duration(userTicks+systemTicks) * tick
}

// readProc returns a file in the /proc directory of the node's process.
func (n *node) readProc(file string) []byte {
	n.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.pid, file))
	if err != nil {
		n.t.Fatalf("the node's process is gone: %v", err)
	}
	return text
}

// numberAfter returns the first number that follows a label in a text.
func (n *node) numberAfter(label string, text []byte) int {
	n.t.Helper()
	match := regexp.MustCompile(label + `\s*(\d+)`).FindSubmatch(text)
	if match == nil {
		n.t.Fatalf("%q is missing in %.200q", label, text)
	}
	return testutil.Must(strconv.Atoi(string(match[1])))
}

// checkServed sends a request, which must get a complete 200.
func checkServed(t *testing.T, client *http.Client, req *http.Request) *http.Response {
	t.Helper()
	resp, err := client.Do(req)
	if err != nil {
		t.Fatalf("an honest client is not served: %v", err)
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("an honest client got status %d, %.200q and the error %v", resp.StatusCode, body, err)
	}
	return resp
}
