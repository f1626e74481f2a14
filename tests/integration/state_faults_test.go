package integration

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// unwritableState names a directory that not even root can create.
const unwritableState = "STATE_DIRECTORY=/dev/null/x"

// monthlyQuotaRoute can be appended to [powerCutRoutes].
const monthlyQuotaRoute = `
  - {path: /billed, respond: {status: 200}, rate_limit: {name: bill, key_by: ip, quota: 1000, per: month}}
`

// expectStartRefused runs a gateway with a configuration file. It must exit with an error that contains all parts.
func expectStartRefused(t *testing.T, file, stateDirectory string, parts ...string) {
	t.Helper()
	output := harness.Run(t, []string{stateDirectory}, "-config", file)
	if output.Code == 0 {
		t.Errorf("got exit code 0, want a failure")
	}
	expectContains(t, "the output", output.Stdout+output.Stderr, parts...)
}

// reloadProcess replaces the configuration file of a process with a valid one, and returns once it is in effect.
func reloadProcess(t *testing.T, node *harness.Node, config string) {
	t.Helper()
	const loaded = `"message":"config loaded"`
	before := node.Log.Count(loaded)

	node.Replace(config)
	testutil.Eventually(t, "the node reloads", func() bool { return node.Log.Count(loaded) > before })
}

func TestUnwritableStateAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	node := bootConfig(t, proxiedConfig(noRedis, powerCutRoutes), unwritableState)

	for _, output := range shutOutCallers(t, node, exitNotDurable) {
		expectContains(t, "the warning", output.Stderr, "not durable", "/dev/null/x")
	}
	waitForStolenTokenStatus(t, http.StatusUnauthorized, node)

	refusal := expectExit(t, node, "keys add shop", exitRefused)
	expectContains(t, "the error", refusal.Stderr, "/dev/null/x")
	if keys := expectAdmin(t, node, "GET /keys", "", http.StatusOK); strings.Contains(keys, "shop") {
		t.Errorf("got the keys %s, want none", keys)
	}

	status := harness.Run(t, adminEnv(node), "status")
	if status.Code == 0 {
		t.Error("gateway status: got exit code 0, want a failure")
	}
	expectContains(t, "gateway status", status.Stdout+status.Stderr, "/dev/null/x")
}

// A quota without Redis and without a disk would start again at each restart.
func TestUnwritableStateRefusesQuota(t *testing.T) {
	t.Parallel()
	withQuota := proxiedConfig(noRedis, powerCutRoutes+monthlyQuotaRoute).YAML()

	t.Run("at the start", func(t *testing.T) {
		t.Parallel()
		file := filepath.Join(t.TempDir(), "gateway.yaml")
		writeFile(t, file, withQuota)

		expectStartRefused(t, file, unwritableState, "is a quota", "server.state_dir", "/dev/null/x")
	})

	t.Run("in a reload", func(t *testing.T) {
		t.Parallel()
		node := bootConfig(t, proxiedConfig(noRedis, powerCutRoutes), unwritableState)

		node.Replace(withQuota)

		failure := nodetest.WaitForLog(t, node, "config reload failed")
		expectContains(t, "the log", failure, "is a quota", "server.state_dir", "/dev/null/x")
		node.Get("/billed").CheckStatus(t, "the new route", http.StatusNotFound)
		node.Get("/public").CheckStatus(t, "an old route", http.StatusOK)
	})
}

// A node that ignored a damaged file would accept the tokens that the file revokes.
func TestDamagedStateStopsTheStart(t *testing.T) {
	t.Parallel()

	tests := map[string]func(content string) string{
		"emptied":        func(string) string { return "" },
		"truncated":      func(content string) string { return content[:2*os.Getpagesize()] }, // only the meta pages
		"overwritten":    func(content string) string { return strings.Repeat("x", len(content)) },
		"a changed byte": func(content string) string { return strings.ReplaceAll(content, "stolen", "stoles") },
	}
	for name, damage := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := proxiedConfig(noRedis, powerCutRoutes)
			config.NoClusterKey = true // so that the file has the revocation as plain text
			node := bootConfig(t, config)
			expectExit(t, node, "revoke --jti stolen", exitDurable)
			node.Kill()

			file := stateFileOf(t, node)
			intact := readFile(t, file)
			writeFile(t, file, damage(intact))
			expectStartRefused(t, node.File, "STATE_DIRECTORY="+harness.StateDirectory(node.File), file, "is damaged")

			// The message advises to restore a backup.
			writeFile(t, file, intact)
			waitForStolenTokenStatus(t, http.StatusUnauthorized, bootFile(t, node.File))
		})
	}
}

func TestStateIsResealedByKeyRotation(t *testing.T) {
	t.Parallel()
	config := proxiedConfig(noRedis, powerCutRoutes).YAML()
	withKeys := func(keys string) string { return strings.Replace(config, `"one-key-for-all-nodes"`, keys, 1) }
	const oldKey, newKey = `"the-old-key-of-the-cluster"`, `"the-new-key-of-the-cluster"`

	file := filepath.Join(t.TempDir(), "gateway.yaml")
	writeFile(t, file, withKeys(oldKey))
	node := bootFile(t, file)
	keys := acknowledgeChanges(t, node)

	// The node is killed as soon as the new key is the first. No change and no shutdown has written the file since.
	reloadProcess(t, node, withKeys("["+oldKey+", "+newKey+"]"))
	reloadProcess(t, node, withKeys("["+newKey+", "+oldKey+"]"))
	node.Kill()

	writeFile(t, file, withKeys(oldKey))
	stateDirectory := "STATE_DIRECTORY=" + harness.StateDirectory(file)
	expectStartRefused(t, file, stateDirectory, stateFileOf(t, node), "cluster.secret_key")

	writeFile(t, file, withKeys(newKey))
	expectNothingForgotten(t, keys, bootFile(t, file))
}
