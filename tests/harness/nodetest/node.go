// Package nodetest has what the packages in tests/node share: a single node in front of one upstream, configured by a
// few lines of YAML, and the requests and responses that tests of several subjects need.
//
//	node, upstream := nodetest.Start(t, `routes: [{path: /a, upstream: "${UPSTREAM}"}]`)
//	request := nodetest.Received(t, node.Get("/a"))
package nodetest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/node"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Start runs a node and an upstream until the test ends. It takes the same arguments as [ConfigFile]. So the node
// accepts at most 2048 bytes of headers by default, and has no Redis. The upstream echoes each request: see
// [harness.StartUpstream].
func Start(tb testing.TB, sections string, server ...string) (*harness.Node, *harness.Upstream) {
	tb.Helper()
	upstream := harness.StartUpstream(tb)
	env := []string{"UPSTREAM=" + upstream.URL, "HTTP2_UPSTREAM=h2c://" + upstream.Addr}
	return harness.Start(tb, ConfigFile(sections, server...), env...), upstream
}

// StartWithMiddleware starts a node whose upstream responds with the request headers that the query lists as echo. The
// other parameters of the query are its response headers.
func StartWithMiddleware(t *testing.T, sections string, handlers middleware.Handlers) *harness.Node {
	t.Helper()
	upstream := harness.StartUpstream(t)
	upstream.Handle(func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		maps.Copy(w.Header(), query)
		for _, name := range query["echo"] {
			fmt.Fprint(w, strings.Join(r.Header.Values(name), "|"))
		}
	})

	env := []string{"UPSTREAM=" + upstream.URL, "HTTP2_UPSTREAM=h2c://" + upstream.Addr}
	return harness.StartWithMiddleware(t, ConfigFile(sections), handlers, env...)
}

// Run runs a node without the harness, for tests of the log writer or the shutdown. The test must call stop, which
// returns the error of the node.
func Run(tb testing.TB, config string, log io.Writer) (gateway *node.Node, stop func() error) {
	tb.Helper()
	path := filepath.Join(tb.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		tb.Fatal(err)
	}

	gateway, err := node.New(node.Options{
		Path:   path,
		Log:    log,
		Lag:    harness.NoLag,
		Lookup: harness.WithStateBeside(path, func(string) (string, bool) { return "", false }),
	})
	if err != nil {
		tb.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan error, 1)
	go func() { stopped <- gateway.Run(ctx) }()
	return gateway, func() error {
		cancel()
		return <-stopped
	}
}

// Reload replaces the configuration file with a valid one, and returns once it is in effect.
func Reload(tb testing.TB, n *harness.Node, config string) {
	tb.Helper()
	n.Replace(config)
	if err := n.Gateway.Reload(); err != nil {
		tb.Fatal(err)
	}
}

// WaitForLog returns the first line of the node's log that contains all parts.
func WaitForLog(tb testing.TB, n *harness.Node, parts ...string) string {
	tb.Helper()
	var line string
	testutil.Eventually(tb, fmt.Sprintf("the log has a line with %q", parts), func() bool {
		line = n.Log.Line(parts...)
		return line != ""
	})
	return line
}

// ParseLogLine returns the keys of a log line in their order, and its values.
func ParseLogLine(t *testing.T, line string) (keys []string, values map[string]any) {
	t.Helper()
	if err := json.Unmarshal([]byte(line), &values); err != nil {
		t.Fatalf("%v in %s", err, line)
	}

	dec := json.NewDecoder(strings.NewReader(line))
	_, _ = dec.Token() // {
	for dec.More() {
		key, _ := dec.Token()
		_ = dec.Decode(new(any)) // skips the value
		keys = append(keys, fmt.Sprint(key))
	}
	return keys, values
}

// OpenConns returns how many connections clients have open. The metrics must be on the admin port.
func OpenConns(t *testing.T, n *harness.Node) float64 {
	t.Helper()
	page := n.AdminRequest("GET", "/metrics", "")
	return harness.ParseMetrics(page.Body).Sum("gateway_connections_open")
}

// LimitOf returns what a caller has used of a limit, according to the admin port.
func LimitOf(t *testing.T, n *harness.Node, limit, key string) (state struct{ Used, Remaining, Capacity int }) {
	t.Helper()
	n.For(t).AdminRequest("GET", "/limits/"+limit+"?key="+key, "").JSON(t, &state)
	return state
}

// IsWaiting returns a condition for the number of requests that wait.
func IsWaiting(n *harness.Node, want float64) func() bool {
	return func() bool { return n.Metrics().Sum("gateway_limiter_waiting_requests") == want }
}
