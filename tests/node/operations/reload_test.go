package operations

import (
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// routeAt is a configuration with one route.
func routeAt(path string) string {
	return nodetest.ConfigFile(`routes: [{path: "` + path + `", upstream: "${UPSTREAM}"}]`)
}

// waitForRoute waits until the node serves the path.
func waitForRoute(t *testing.T, node *harness.Node, path string) {
	t.Helper()
	testutil.Eventually(t, path+" is in effect", func() bool { return node.Get(path).Status == 200 })
}

// startAt starts a node with one route.
func startAt(t *testing.T, path string) (*harness.Node, *harness.Upstream) {
	t.Helper()
	upstream := harness.StartUpstream(t)
	return harness.Start(t, routeAt(path), "UPSTREAM="+upstream.URL), upstream
}

func TestChangedFileIsReloaded(t *testing.T) {
	t.Parallel()
	node, _ := startAt(t, "/v1")
	if got := node.Get("/v2").Status; got != 404 {
		t.Fatalf("/v2 has status %d before it is configured", got)
	}

	node.Replace(routeAt("/v2"))

	waitForRoute(t, node, "/v2")
	if got := node.Get("/v1").Status; got != 404 {
		t.Errorf("/v1 has status %d after it was removed", got)
	}
	// The start was the first load.
	testutil.Eventually(t, "the reload is in the metrics", func() bool {
		metrics := node.Metrics()
		return metrics.Sum("gateway_config_info", `loads="2"`) == 1 &&
			metrics.Sum("gateway_config_last_reload_success") == 1
	})
}

// Another program writes to the same directory all the time. A reload waits until the configuration has not changed for
// a second, and other files must not restart that wait.
func TestChangedFileIsReloadedInABusyDirectory(t *testing.T) {
	t.Parallel()
	node, _ := startAt(t, "/v1")

	var stop atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		for !stop.Load() {
			_ = os.WriteFile(filepath.Join(filepath.Dir(node.File), "busy.log"), []byte("line"), 0o600)
			time.Sleep(10 * time.Millisecond)
		}
	})
	defer writer.Wait()
	defer stop.Store(true)

	node.Replace(routeAt("/v2"))
	waitForRoute(t, node, "/v2")
}

// replaceWithLink replaces the configuration file with a symbolic link.
func replaceWithLink(t *testing.T, node *harness.Node, target string) {
	t.Helper()
	link := node.File + ".link"
	if err := errors.Join(os.Symlink(target, link), os.Rename(link, node.File)); err != nil {
		t.Fatal(err)
	}
}

// Kubernetes replaces a directory behind a symbolic link.
func TestFileBehindASymlinkIsReloaded(t *testing.T) {
	t.Parallel()
	node, _ := startAt(t, "/v1")
	target := filepath.Join(filepath.Dir(node.File), "target")
	write := func(path string) {
		t.Helper()
		if err := os.WriteFile(target, []byte(routeAt(path)), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("/v2")
	replaceWithLink(t, node, target)
	waitForRoute(t, node, "/v2")

	// Now only the target changes, and not the link.
	write("/v3")
	waitForRoute(t, node, "/v3")
}

func TestInvalidFileChangesNothing(t *testing.T) {
	t.Parallel()
	node, _ := startAt(t, "/v1")

	f := func(text, want string) {
		t.Helper()
		t.Run(testutil.CaseName(text), func(t *testing.T) {
			t.Helper()
			node.For(t).Replace(text)

			nodetest.WaitForLog(t, node.For(t), want)
			testutil.Eventually(t, "the failure is in the metrics", func() bool {
				metrics := node.For(t).Metrics()
				const success = "gateway_config_last_reload_success"
				return metrics.Has(success) && metrics.Sum(success) == 0
			})
			if node.For(t).Metrics().Sum("gateway_config_info", `loads="1"`) != 1 {
				t.Error("the first configuration is no longer in effect")
			}
			node.For(t).Get("/v1").CheckStatus(t, "the old route", 200)
		})
	}

	f("routes: [", "cannot parse YAML")

	// ConfigFile puts three lines in front.
	f(nodetest.ConfigFile(`routes:
  - {path: /v1, upstream: "http://a", rate_limit: {rps: 0}}`),
		"routes[0].rate_limit.rps: must be above 0, got 0; for no limit, write off instead of the section (line 5)")

	// This file is valid, but needs a restart.
	f("redis: {min_nodes: 2}\n"+routeAt("/v1"), "redis.min_nodes: cannot change while the process runs")
}

func TestReloadKeepsRateLimits(t *testing.T) {
	t.Parallel()
	const routes = `
routes:
  - {path: /limited, upstream: "${UPSTREAM}", rate_limit: {rate: 1, per: day, burst: 2, key_by: ip}}
`
	node, _ := nodetest.Start(t, routes)
	for range 2 {
		node.Get("/limited")
	}

	nodetest.Reload(t, node, nodetest.ConfigFile(routes+`  - {path: /other, upstream: "${UPSTREAM}"}`))

	node.Get("/other").CheckStatus(t, "the new route", 200)
	node.Get("/limited").CheckStatus(t, "the third request with a burst of 2", 429)
}

// Clients send requests while the file changes ten times. The sixth version is invalid.
func TestReloadUnderLoadLosesNoRequest(t *testing.T) {
	t.Parallel()
	node, upstream := startAt(t, "/v1")

	var sent atomic.Int64
	var stop atomic.Bool
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			client := http.Client{Timeout: testutil.Timeout, Transport: &http.Transport{}}
			defer client.CloseIdleConnections()

			for !stop.Load() {
				resp, err := client.Get(node.URL("/v1"))
				if err != nil {
					t.Errorf("a request is lost: %v", err)
					return
				}
				_, _ = io.Copy(io.Discard, resp.Body)
				_ = resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					t.Errorf("got status %d, want 200", resp.StatusCode)
				}
				sent.Add(1)
			}
		})
	}

	// The valid versions differ only in a comment.
	for i := range 10 {
		want := sent.Load() + 20 // any number; there must be traffic between two changes
		testutil.Eventually(t, "the clients send requests", func() bool { return sent.Load() >= want || t.Failed() })
		if i == 5 {
			node.Replace("routes: [invalid")
			_ = node.Gateway.Reload() // nil if the node has read the file by itself
			continue
		}
		nodetest.Reload(t, node, routeAt("/v1")+"# "+strings.Repeat("x", i+1))
	}
	stop.Store(true)
	clients.Wait()

	if got := int64(upstream.Count()); got != sent.Load() {
		t.Errorf("the upstream received %d of %d requests", got, sent.Load())
	}
	if node.Metrics().Sum("gateway_config_info", `loads="10"`) != 1 {
		t.Error("want 10 loads: the first, and nine valid changes")
	}
}

func TestReloadLogsTheDifferenceWithoutSecrets(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, `
jwt: {secret: hunter1}
routes: [{path: /a, respond: {}, auth_required: true}]
`)

	node.Replace(nodetest.ConfigFile(`
jwt: {secret: hunter2}
routes: [{path: /a, respond: {}, auth_required: false}]
`))

	for _, want := range []string{
		`"warning":"GET /a loses auth_required (route /a)"`,
		`"key":"jwt[0].secret","old":"***","new":"***"`,
		`"key":"routes[/a].auth_required","old":"true","new":"false"`,
	} {
		// Each is logged once, for the reload: the start was the first load.
		testutil.Eventually(t, "the log has "+want, func() bool { return node.Log.Count(`"loads":2`, want) == 1 })
	}
	if strings.Contains(node.Log.String(), "hunter") {
		t.Errorf("the log has a secret:\n%s", node.Log)
	}
}

func TestLogSettingsAreReloaded(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, "log: {level: error}")
	reloadAndGet := func(settings, path string) {
		t.Helper()
		nodetest.Reload(t, node, nodetest.ConfigFile(settings))
		node.Get(path)
	}

	// The line of a request has the level info, so only the last of these settings lets it through.
	reloadAndGet("log: {level: warn}", "/hidden-by-level")
	reloadAndGet("log: {access: off}", "/hidden-by-access")
	reloadAndGet("log: {level: debug}", "/logged")
	nodetest.Dial(t, node, "PRI is not followed by the rest of the preface") // causes a line at the level debug

	nodetest.WaitForLog(t, node, `"level":"debug"`, "http/2 connection ended with an error")
	nodetest.WaitForLog(t, node, `"path":"/logged"`)
	if line := node.Log.Line("/hidden"); line != "" {
		t.Errorf("the log has the line %s", line)
	}
}

// One reload removes auth_required, and sets a level that would hide the warning about that.
func TestReloadThatRaisesTheLogLevelIsStillLogged(t *testing.T) {
	t.Parallel()
	node, _ := nodetest.Start(t, "routes: [{path: /a, respond: {}, auth_required: true}]")

	nodetest.Reload(t, node, nodetest.ConfigFile("log: {level: error}\nroutes: [{path: /a, respond: {}}]"))

	nodetest.WaitForLog(t, node, "config change may open access")
}
