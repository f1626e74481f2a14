package node_test

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// timeout only ends tests that would hang.
const timeout = testutil.Timeout

func TestMain(m *testing.M) { harness.Main(leakCheck{m}) }

// leakCheck runs the tests and then waits until all goroutines that they started have ended.
type leakCheck struct{ tests *testing.M }

func (c leakCheck) Run() int {
	_ = flag.Set("test.parallel", "16") // most tests wait; the -parallel flag overrides this
	if code := c.tests.Run(); code != 0 {
		return code
	}
	var err error
	for start := time.Now(); time.Since(start) < timeout; {
		if err = goleak.Find(
			// fasthttp keeps the date for the whole process. Its workers end some seconds after the server.
			goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.updateServerDate.func1"),
			goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*workerPool).Start.func2"),
			goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*HostClient).connsCleaner"),
		); err == nil {
			return 0
		}
	}
	fmt.Fprintln(os.Stderr, "goroutines are left after all tests:", err)
	return 1
}

// publicMetrics is the default of the server section, which tests have to ask for.
const publicMetrics = "builtin: {metrics: data}"

// start runs a node and an upstream until the test ends. It takes the same arguments as [configFile].
func start(tb testing.TB, sections string, server ...string) (*harness.Node, *harness.Upstream) {
	tb.Helper()
	upstream := harness.StartUpstream(tb)
	return harness.Start(tb, configFile(sections, server...), "UPSTREAM="+upstream.URL, "HTTP2_UPSTREAM=h2c://"+upstream.Addr), upstream
}

// run runs a node without the harness, for tests of the log writer or the shutdown. The test must call stop, which
// returns the error of the node.
func run(tb testing.TB, config string, log io.Writer) (gateway *node.Node, stop func() error) {
	tb.Helper()
	path := filepath.Join(tb.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		tb.Fatal(err)
	}
	gateway, err := node.New(node.Options{Path: path, Log: log, Lookup: func(string) (string, bool) { return "", false }})
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan error, 1)
	go func() { stopped <- gateway.Run(ctx) }()
	return gateway, func() error { cancel(); return <-stopped }
}

// configFile returns a configuration with extra keys for the server section. ${UPSTREAM} is the URL of the upstream,
// and ${HTTP2_UPSTREAM} its h2c URL. Quotas do not reset during a test, see [harness.QuotasAtNoon].
func configFile(sections string, server ...string) string {
	keys := strings.Join(server, ", ")
	for _, key := range []string{
		"drain_delay_ms: 0", "max_header_bytes: 2048",
		"builtin: {metrics: admin}",                         // see harness.Node.MetricsPage
		"read_timeout_ms: 60000", "write_timeout_ms: 60000", // so that a busy machine does not reach them
	} {
		if name, _, _ := strings.Cut(key, ":"); !strings.Contains(keys, name) {
			keys = key + ", " + keys
		}
	}
	if !strings.Contains(sections, "jwt:") {
		sections = fmt.Sprintf("jwt: {secret: %q, forward_claims: {sub: X-User-ID, tenant: X-Tenant}}\n", harness.Secret) + sections
	}
	return "server: {host: 127.0.0.1, port: 0, " + keys + "}\nadmin: {port: 0}\n" + harness.QuotasAtNoon(sections)
}

// bodyLimit returns a section that limits the request bodies of all routes.
func bodyLimit(bytes int) string { return fmt.Sprintf("defaults: {max_body_bytes: %d}\n", bytes) }

// reload replaces the configuration file with a valid one, and returns once it is in effect.
func reload(tb testing.TB, n *harness.Node, config string) {
	tb.Helper()
	n.Replace(config)
	if err := n.Gateway.Reload(); err != nil {
		tb.Fatal(err)
	}
}

// received returns the request as the upstream received it and echoed it in its response.
func received(tb testing.TB, resp harness.Response) echoserver.Answer {
	tb.Helper()
	if resp.Status != 200 {
		tb.Fatalf("got status %d and %s, want the response of the upstream", resp.Status, resp.Body)
	}
	var request echoserver.Answer
	resp.JSON(tb, &request)
	return request
}

// waitForLog returns the first line of the node's log that contains all parts.
func waitForLog(tb testing.TB, n *harness.Node, parts ...string) string {
	tb.Helper()
	var line string
	testutil.Eventually(tb, fmt.Sprintf("the log has a line with %q", parts), func() bool {
		line = n.Log.Line(parts...)
		return line != ""
	})
	return line
}

// dial opens a connection to the data port and sends text.
func dial(tb testing.TB, n *harness.Node, text string) (net.Conn, *bufio.Reader) {
	tb.Helper()
	conn, err := net.Dial("tcp", n.Addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(conn, text); err != nil {
		tb.Fatal(err)
	}
	return conn, bufio.NewReader(conn)
}
