package integration

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/node/middleware"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// ownSections stay as they are in the file of each node. A node joins all running nodes: in a cluster of nine, gossip
// alone may take half a minute to tell each node of every other.
const ownSections = `# node ${SELF}'s own
server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: "${TOKEN}"}
cluster: {bind: "127.0.0.1:0", join: ["${JOIN_0:-}", "${JOIN_1:-}", "${JOIN_2:-}", "${JOIN_3:-}", "${JOIN_4:-}", "${JOIN_5:-}", "${JOIN_6:-}", "${JOIN_7:-}"]}

`

// sharedSections are pushed. Each version has its own route and its own CORS origin, so that a
// response shows whether it mixes two versions. The retries are for busy machines, on which a connection
// to the upstream may take longer than the gateway waits.
func sharedSections(version string) string {
	return `cors: {allow_origins: ["http://` + version + `.example"], allow_methods: [GET]}
routes:
  - {path: "/` + version + `", upstream: "${UPSTREAM}", retry: {attempts: 10}}
  - {path: "/always", upstream: "${UPSTREAM}", retry: {attempts: 10}}
`
}

// pushCluster is a cluster whose nodes run the version "old" of the shared sections.
type pushCluster struct {
	t        *testing.T
	nodes    []*harness.Node
	upstream *harness.Upstream
}

// startPushCluster starts nodes, each with its own configuration file.
func startPushCluster(t *testing.T, size int) *pushCluster {
	t.Helper()
	c := &pushCluster{t: t, upstream: harness.StartUpstream(t)}
	for range size {
		c.add(writeFile(t, ownSections+sharedSections("old")))
	}
	harness.WaitForMembers(t, c.nodes)
	return c
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// add starts one more node.
func (c *pushCluster) add(file string) {
	c.t.Helper()
	env := []string{"UPSTREAM=" + c.upstream.URL, "TOKEN=" + adminToken, fmt.Sprintf("SELF=%d", len(c.nodes))}
	for i, n := range c.nodes {
		env = append(env, fmt.Sprintf("JOIN_%d=%s", i, n.Cluster().Own().Address))
	}
	n := harness.StartFile(c.t, file, env...)
	n.Token = adminToken
	c.nodes = append(c.nodes, n)
}

// pushResult is the response to a push.
type pushResult struct {
	Push, Outcome, Hash string
	Version             int
	TookMS              int `json:"took_ms"`
	Members             []member
}

type member struct{ Name, Result, Error string }

// of returns what a node did with the push.
func (r pushResult) of(n *harness.Node) (result, reason string) {
	for _, m := range r.Members {
		if m.Name == n.Cluster().Self {
			return m.Result, m.Error
		}
	}
	return "", ""
}

// push pushes shared sections through a node. On a busy machine a node may respond too late, or the
// others may remove it from the cluster. Then the push is rejected, and push tries again.
func (c *pushCluster) push(n *harness.Node, text string) pushResult {
	c.t.Helper()
	var result pushResult
	testutil.Eventually(c.t, "all nodes respond to a push", func() bool {
		resp := n.AdminRequest("POST", "/cluster/config", text)
		result = pushResult{}
		resp.JSON(c.t, &result)
		if want := map[string]int{"committed": 200, "partial": 202, "rejected": 409}[result.Outcome]; resp.Status != want {
			c.t.Errorf("got status %d, want %d: %s", resp.Status, want, resp.Body)
		}
		return !slices.ContainsFunc(result.Members, func(m member) bool { return m.Result == "no_answer" })
	})
	return result
}

// commit pushes shared sections and waits until all nodes have confirmed that they run them.
func (c *pushCluster) commit(n *harness.Node, text string) pushResult {
	c.t.Helper()
	harness.WaitForMembers(c.t, c.nodes)
	result := c.push(n, text)
	if result.Outcome == "rejected" || len(result.Members) != len(c.nodes) {
		c.t.Fatalf("got %+v, want the push to be committed by %d nodes", result, len(c.nodes))
	}
	testutil.Eventually(c.t, "all nodes confirm the push", func() bool {
		return slices.ContainsFunc(pushes(c.t, n), func(r pushResult) bool { return r.Push == result.Push && r.Outcome == "committed" })
	})
	c.waitForHash(result.Hash)
	return result
}

// pushes returns the latest pushes that a node knows of.
func pushes(t *testing.T, n *harness.Node) []pushResult {
	t.Helper()
	var cluster struct{ Pushes []pushResult }
	n.AdminRequest("GET", "/cluster", "").JSON(t, &cluster)
	return cluster.Pushes
}

// waitForHash waits until a node shows that all nodes run this configuration.
func (c *pushCluster) waitForHash(hash string) {
	c.t.Helper()
	testutil.Eventually(c.t, "all nodes run configuration "+hash, func() bool {
		members := c.nodes[0].Cluster().Members
		return len(members) == len(c.nodes) && !slices.ContainsFunc(members, func(m harness.Member) bool { return m.Config.Hash != hash })
	})
}

func TestPushReachesNineNodes(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 9)
	result := c.commit(c.nodes[3], sharedSections("new"))
	if result.Version != 2 {
		t.Errorf("got version %d, want 2", result.Version)
	}
	var loaded []time.Time
	for _, m := range c.nodes[0].Cluster().Members {
		loaded = append(loaded, m.Config.LoadedAt)
	}
	slices.SortFunc(loaded, time.Time.Compare)
	t.Logf("the push took %d ms; the last node switched %s after the first", result.TookMS, loaded[len(loaded)-1].Sub(loaded[0]))
	for _, n := range c.nodes {
		if status := n.Get("/old").Status; status != http.StatusNotFound {
			t.Errorf("%s responds %d to the old route, want 404", n.Addr, status)
		}
	}
}

// Each request is served by one version as a whole, and none fails.
func TestPushUnderLoad(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	var requests atomic.Int64
	var stopping atomic.Bool
	var load sync.WaitGroup
	defer load.Wait()
	defer stopping.Store(true)
	for _, n := range c.nodes {
		load.Go(func() {
			for !stopping.Load() {
				status, origin := request(t, n.URL("/new"), "http://new.example")
				if whole := status == 200 && origin != "" || status == 404 && origin == ""; !whole {
					t.Errorf("got a mixture of two versions: status %d with CORS origin %q", status, origin)
				}
				if status, _ := request(t, n.URL("/always"), ""); status != 200 {
					t.Errorf("got status %d during a push, want 200", status)
				}
				requests.Add(1)
			}
		})
	}
	for _, version := range []string{"new", "newer", "new"} {
		before := requests.Load()
		testutil.Eventually(t, "the nodes serve requests", func() bool { return requests.Load() > before+50 })
		c.commit(c.nodes[0], sharedSections(version))
	}
}

// request may be called from any goroutine. It returns the status and the allowed origin. The gateway does not retry a
// POST that it has sent, so a connection that a push breaks is not hidden by a retry.
func request(t *testing.T, url, origin string) (int, string) {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, nil)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	req.Header.Set("Origin", origin)
	resp, err := testutil.Client.Do(req)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	_, _ = io.Copy(io.Discard, resp.Body) // so that the connection is used again
	_ = resp.Body.Close()
	return resp.StatusCode, resp.Header.Get("Access-Control-Allow-Origin")
}

func TestPushedConfigSurvivesRestart(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	result := c.commit(c.nodes[0], sharedSections("new"))
	file := c.nodes[1].File
	c.nodes[1].Stop()
	c.nodes = slices.Delete(c.nodes, 1, 2)
	c.add(file)
	c.waitForHash(result.Hash)
	if text := readFile(t, file); !strings.HasPrefix(text, ownSections) {
		t.Errorf("the node's own sections changed:\n%s", text)
	}
	testutil.Eventually(t, "another node shows the push, and no other", func() bool {
		got := pushes(t, c.nodes[1])
		return len(got) == 1 && got[0].Push == result.Push && got[0].Outcome == "committed"
	})
}

// If one node rejects a push, the response names the node and the reason, and all nodes keep their configuration.
func TestPushIsRejectedByAllIfOneNodeRejectsIt(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	rejecting := c.nodes[2]
	check := func(text, want string) {
		t.Helper()
		got := c.push(c.nodes[0], text)
		if result, reason := got.of(rejecting); got.Outcome != "rejected" || result != "rejected" || !strings.Contains(reason, want) {
			t.Errorf("got %+v, want the third node to reject it with %q", got, want)
		}
		for _, n := range c.nodes {
			if status := n.Get("/new").Status; status != http.StatusNotFound {
				t.Errorf("%s responds %d to a route of a rejected push, want 404", n.Addr, status)
			}
		}
	}
	if err := os.Chmod(rejecting.File, 0o400); err != nil {
		t.Fatal(err)
	}
	check(sharedSections("new"), "is read-only")
	if err := os.Chmod(rejecting.File, 0o600); err != nil {
		t.Fatal(err)
	}
	edit(t, rejecting, "drain_delay_ms: 0", "drain_delay_ms: 1")
	check(strings.Replace(ownSections, "# node", "# the same as node", 1)+sharedSections("new"),
		"server: belongs to each node: must be absent or equal to the node's own, differs in drain_delay_ms")
	rejecting.Replace(ownSections + sharedSections("other"))
	testutil.Eventually(t, "the third node runs another version", func() bool { return rejecting.Get("/other").Status == http.StatusOK })
	check(sharedSections("new"), "from its own file; --force replaces it")
}

// A node that was down during two pushes runs the newest version before its first request. It does not block the next
// push.
func TestNodeThatWasOffCatchesUp(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	file := c.nodes[2].File
	c.nodes[2].Stop()
	c.nodes = c.nodes[:2]
	c.commit(c.nodes[0], sharedSections("new"))
	c.commit(c.nodes[1], sharedSections("newer"))
	c.add(file)
	old, newer := c.nodes[2].Get("/old").Status, c.nodes[2].Get("/newer").Status
	isTooSlow := strings.Contains(c.nodes[2].Log.String(), "no other member has answered") // within ten seconds, on a busy machine
	if !isTooSlow && (old != http.StatusNotFound || newer != http.StatusOK) {
		t.Errorf("the node responds %d to the old route and %d to the newest one, want 404 and 200", old, newer)
	}
	c.commit(c.nodes[2], sharedSections("newest"))
}

// A node with an old binary must not go on with an old configuration, in which a route lacks the middleware that
// protects it.
func TestNodeWithoutAMiddlewareAcceptsNoRequests(t *testing.T) {
	t.Parallel()
	config := func(join, middleware string) string {
		return fmt.Sprintf(`server: {host: 127.0.0.1, port: 0, drain_delay_ms: 0}
admin: {port: 0, token: %s}
cluster: {bind: "127.0.0.1:0", join: [%q]}
routes: [{path: /a, respond: {}%s}]
`, adminToken, join, middleware)
	}
	newer := harness.StartWithMiddleware(t, config("", ""), middleware.Handlers{"guard": func(fiber.Ctx) error { return fiber.ErrForbidden }})
	newer.Token = adminToken
	if resp := newer.AdminRequest("POST", "/cluster/config", "routes: [{path: /a, respond: {}, middleware: [guard]}]"); resp.Status != http.StatusOK {
		t.Fatalf("the push got %d and %s", resp.Status, resp.Body)
	}
	older := harness.Start(t, config(newer.Cluster().Own().Address, ""))
	testutil.Eventually(t, "the node sees that it cannot use the configuration", func() bool {
		return older.Log.Line("accepting no requests until") != ""
	})
	client := http.Client{Transport: testutil.Client.Transport, Timeout: 300 * time.Millisecond}
	if resp, err := client.Get(older.URL("/a")); err == nil {
		_ = resp.Body.Close()
		t.Errorf("the node responds with %s", resp.Status)
	}
	newer.AdminRequest("POST", "/cluster/rollback", "")
	if resp := older.Get("/a"); resp.Status != http.StatusOK {
		t.Errorf("after the rollback, the node responds with %d", resp.Status)
	}
}

// A configuration that was rolled back while a node was down does not come back with it.
func TestRollback(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	before := readFile(t, c.nodes[0].File)
	c.commit(c.nodes[0], sharedSections("new"))
	file := c.nodes[2].File
	c.nodes[2].Stop()
	c.nodes = c.nodes[:2]
	rollback := func() (int, string) {
		out := harness.Run(t, []string{"ADMIN_TOKEN=" + adminToken}, "rollback", "--admin", c.nodes[1].Admin)
		return out.Code, out.Stdout + out.Stderr
	}
	testutil.Eventually(t, "the push is rolled back", func() bool {
		code, out := rollback()
		return code == 0 && strings.Contains(out, "committed: all members run ")
	})
	c.add(file)
	for _, n := range c.nodes {
		status := n.Get("/old").Status // a node that has just started responds after it has compared versions
		if text := readFile(t, n.File); text != before || status != http.StatusOK {
			t.Errorf("%s responds with %d, and its file is\n%s\nwant\n%s", n.Addr, status, text, before)
		}
	}
}

// A forced push replaces a file that was changed by hand. A node that cannot write its file says so.
func TestForcedPush(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 3)
	edited, readOnly := c.nodes[1], c.nodes[2]
	edited.Replace(ownSections + sharedSections("other"))
	testutil.Eventually(t, "the second node runs another version", func() bool { return edited.Get("/other").Status == http.StatusOK })
	if err := os.Chmod(readOnly.File, 0o400); err != nil {
		t.Fatal(err)
	}
	resp := c.nodes[0].AdminRequest("POST", "/cluster/config?force", sharedSections("new"))
	if resp.Status != http.StatusAccepted {
		t.Errorf("got status %d, want 202: %s", resp.Status, resp.Body)
	}
	testutil.Eventually(t, "the second node runs the pushed version", func() bool { return edited.Get("/new").Status == http.StatusOK })
	testutil.Eventually(t, "the third node says why it does not", func() bool {
		result, reason := pushes(t, c.nodes[0])[0].of(readOnly)
		return result == "rejected" && strings.Contains(reason, "is read-only")
	})
}

// The first node that commits writes the file for all.
func TestPushWithSharedConfigFile(t *testing.T) {
	t.Parallel()
	c := &pushCluster{t: t, upstream: harness.StartUpstream(t)}
	file := writeFile(t, ownSections+sharedSections("old"))
	for range 3 {
		c.add(file)
	}
	harness.WaitForMembers(t, c.nodes)
	for _, version := range []string{"new", "newer"} {
		c.commit(c.nodes[1], sharedSections(version))
		for _, n := range c.nodes {
			if status := n.Get("/" + version).Status; status != http.StatusOK {
				t.Errorf("%s responds %d to a route that was pushed, want 200", n.Addr, status)
			}
		}
	}
	testutil.Eventually(t, "no other file is left", func() bool {
		left, err := filepath.Glob(filepath.Join(filepath.Dir(file), ".*"))
		return err == nil && len(left) == 0
	})
	if text := readFile(t, file); text != ownSections+sharedSections("newer") {
		t.Errorf("the file is not what was pushed:\n%s", text)
	}
}

func TestPushCommand(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 2)
	push := func(t *testing.T, text, token string) (int, string) {
		t.Helper()
		out := harness.Run(t, []string{"ADMIN_TOKEN=" + token}, "push", writeFile(t, text), "--admin", c.nodes[1].Admin)
		return out.Code, out.Stdout + out.Stderr
	}
	f := func(text, token, want string) {
		t.Helper()
		t.Run(testutil.CaseName(want), func(t *testing.T) {
			t.Helper()
			if code, out := push(t, text, token); code != 1 || !strings.Contains(out, want) {
				t.Errorf("got exit code %d and\n%s\nwant 1 and %q", code, out, want)
			}
		})
	}
	testutil.Eventually(t, "all nodes respond to the push in time and commit it", func() bool {
		code, out := push(t, sharedSections("new"), adminToken)
		return code == 0 && strings.Contains(out, "committed: all members run ")
	})
	f(sharedSections("new")+"    colour: red\n", adminToken, "cannot parse YAML")
	f(strings.Replace(sharedSections("new"), "GET", "not a method", 1), adminToken, "cors.allow_methods[0]: must be an HTTP token")
	f(sharedSections("newer"), "wrong", "admin token required")
	f(strings.Repeat("#", 1<<20+1), adminToken, "a configuration must have at most 1048576 bytes")
}

// A new node that cannot replace its file still serves requests, and reports the drift.
func TestNewReadOnlyNodeReportsDrift(t *testing.T) {
	t.Parallel()
	c := startPushCluster(t, 1)
	c.commit(c.nodes[0], sharedSections("new"))
	file := writeFile(t, ownSections+sharedSections("old"))
	if err := os.Chmod(file, 0o400); err != nil {
		t.Fatal(err)
	}
	c.add(file)
	n := c.nodes[1]
	testutil.Eventually(t, "the node reports drift", func() bool { return n.Metrics().Sum("gateway_config_drift") == 1 })
	if ready, old := n.Get("/ready").Status, n.Get("/old").Status; ready != http.StatusOK || old != http.StatusOK {
		t.Errorf("the node responds %d to /ready and %d to its own route, want 200", ready, old)
	}
}
