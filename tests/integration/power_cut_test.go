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

// In these tests, an operator makes changes with the command line, and then processes get SIGKILL. No change that was
// acknowledged with exit code 0 may be forgotten.

// powerCutRoutes has a route for each kind of change: credentials, blocks and overrides.
const powerCutRoutes = `
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
  - {path: /public, respond: {status: 200}}
  - path: /limited
    respond: {status: 200}
    rate_limit: {name: calls, key_by: "header:X-Customer", rps: 1000, burst: 1000}
`

// Exit codes of the command line.
const (
	exitDurable    = 0
	exitRefused    = 1
	exitNotDurable = 3
)

// bootConfig writes a configuration file on a new machine, and starts a process with it.
func bootConfig(t *testing.T, config harness.Config, env ...string) *harness.Node {
	t.Helper()
	file := filepath.Join(t.TempDir(), "gateway.yaml")
	writeFile(t, file, config.YAML())
	return bootFile(t, file, env...)
}

// bootFile starts a process with a file that has [adminToken]. If another has used the file before, this is a restart.
func bootFile(t *testing.T, file string, env ...string) *harness.Node {
	t.Helper()
	node := harness.StartProgram(t, os.Args[0], file, env...)
	node.Token = adminToken
	return node
}

// bootCluster starts processes that form one cluster, each with its own disk. Each joins the earlier ones, so none
// waits for peers if they start in this order. Only its state file tells the first that it has any.
func bootCluster(t *testing.T, size int, config harness.Config) (nodes []*harness.Node) {
	t.Helper()
	addresses := testutil.Addresses(testutil.Ports(t, size))
	for i, address := range addresses {
		config.Bind = address
		config.Join = strings.Join(addresses[:i], ",")
		nodes = append(nodes, bootConfig(t, config))
	}

	harness.WaitForMembers(t, nodes)
	if config.Redis != noRedis {
		harness.WaitForRedis(t, nodes...)
	}
	for _, node := range nodes {
		waitForKeyStatus(t, "unknown", http.StatusUnauthorized, node) // 503 until it has loaded the keys
	}
	return nodes
}

// startStockRedis starts Redis with its default persistence: a snapshot now and then, and no append-only file.
func startStockRedis(t *testing.T) *harness.Redis {
	t.Helper()
	harness.Require(t, "power cuts with Redis", "redis-server")
	return harness.StartRedisServer(t, testutil.Ports(t, 1)[0], "--save", "3600 1 300 100 60 10000")
}

// expectExit runs a command such as "keys delete shop" against a node, and checks its exit code.
func expectExit(t *testing.T, node *harness.Node, command string, want int) harness.Output {
	t.Helper()
	output := harness.Run(t, adminEnv(node), strings.Fields(command)...)
	if output.Code != want {
		t.Fatalf("gateway %s: got %+v, want the exit code %d", command, output, want)
	}
	return output
}

// addKeyByCommand adds an API key with the command line, and returns its secret.
func addKeyByCommand(t *testing.T, node *harness.Node, name string) string {
	t.Helper()
	return secretIn(t, expectExit(t, node, "keys add "+name+" --json", exitDurable).Stdout)
}

// issuedKeys has the secrets from [acknowledgeChanges].
type issuedKeys struct{ valid, deleted string }

// acknowledgeChanges makes a change of each kind. Each command must exit with 0.
func acknowledgeChanges(t *testing.T, node *harness.Node) issuedKeys {
	t.Helper()
	keys := issuedKeys{
		valid:   addKeyByCommand(t, node, "shop"),
		deleted: addKeyByCommand(t, node, "leaked"),
	}

	expectExit(t, node, "keys delete leaked", exitDurable)
	shutOutCallers(t, node, exitDurable)
	return keys
}

// shutOutCallers revokes a token, blocks an address and overrides a limit with 0. It returns what each command has
// printed.
func shutOutCallers(t *testing.T, node *harness.Node, wantExit int) []harness.Output {
	t.Helper()
	return []harness.Output{
		expectExit(t, node, "revoke --jti stolen", wantExit),
		expectExit(t, node, "blocks add --address 203.0.113.7 --for 1h", wantExit),
		expectExit(t, node, "limits set calls mallory 0 --for 1h", wantExit),
	}
}

// callerStatuses has the status for each caller that [acknowledgeChanges] affects, and for one that it does not.
type callerStatuses struct {
	key, deletedKey           int
	token, revokedToken       int
	blockedAddress, zeroLimit int
}

// requestAsCallers sends one request as each caller.
func requestAsCallers(t *testing.T, node *harness.Node, keys issuedKeys) callerStatuses {
	t.Helper()
	token := nodetest.TokenWith(t, map[string]any{"jti": "honest"})
	revoked := nodetest.TokenWith(t, map[string]any{"jti": "stolen"})

	return callerStatuses{
		key:            node.Get("/private", "X-API-Key", keys.valid).Status,
		deletedKey:     node.Get("/private", "X-API-Key", keys.deleted).Status,
		token:          node.Get("/private", "Authorization", token).Status,
		revokedToken:   node.Get("/private", "Authorization", revoked).Status,
		blockedAddress: node.Get("/public", "X-Forwarded-For", "203.0.113.7").Status,
		zeroLimit:      node.Get("/limited", "X-Customer", "mallory").Status,
	}
}

// expectNothingForgotten waits until the nodes enforce all of [acknowledgeChanges]. Until then, credentials may get a
// 503, but never a wrong verdict. Blocks and overrides must hold from the first request on.
func expectNothingForgotten(t *testing.T, keys issuedKeys, nodes ...*harness.Node) {
	t.Helper()
	want := callerStatuses{
		key:            200,
		deletedKey:     401,
		token:          200,
		revokedToken:   401,
		blockedAddress: 403,
		zeroLimit:      429,
	}

	for i, node := range nodes {
		testutil.Eventually(t, node.Addr+" checks credentials instead of responding with 503", func() bool {
			got := requestAsCallers(t, node, keys)

			decided := got
			decided.key = replace503(got.key, want.key)
			decided.deletedKey = replace503(got.deletedKey, want.deletedKey)
			decided.token = replace503(got.token, want.token)
			decided.revokedToken = replace503(got.revokedToken, want.revokedToken)
			if decided != want {
				t.Fatalf("node %d: got %+v, want %+v", i, got, want)
			}
			return got == want
		})
	}
}

func replace503(status, replacement int) int {
	if status == http.StatusServiceUnavailable {
		return replacement
	}
	return status
}

func TestPowerCutOfSingleNode(t *testing.T) {
	t.Parallel()

	for name, hasKey := range map[string]bool{"with a cluster key": true, "without a cluster key": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := proxiedConfig(noRedis, powerCutRoutes)
			config.NoClusterKey = !hasKey
			node := bootConfig(t, config)
			keys := acknowledgeChanges(t, node)

			node.Kill()
			node = bootFile(t, node.File)

			expectNothingForgotten(t, keys, node)
		})
	}
}

// Without cluster.secret_key, Redis stores no changes. The disk of the only node is enough.
func TestPowerCutOfSingleNodeWithRedisButNoKey(t *testing.T) {
	t.Parallel()
	config := proxiedConfig(startStockRedis(t).Addr, powerCutRoutes)
	config.NoClusterKey = true
	node := bootConfig(t, config)
	harness.WaitForRedis(t, node)
	keys := acknowledgeChanges(t, node)

	node.Kill()
	node = bootFile(t, node.File)
	expectNothingForgotten(t, keys, node)

	// Redis still lists the killed process, which must not count as a second node.
	harness.WaitForRedis(t, node)
	expectExit(t, node, "revoke --jti another", exitDurable)
	waitForKeyStatus(t, addKeyByCommand(t, node, "another"), http.StatusOK, node)
}

func TestPowerCutAndNodeStartsBeforeRedis(t *testing.T) {
	t.Parallel()
	redis := startStockRedis(t)
	node := bootConfig(t, proxiedConfig(redis.Addr, powerCutRoutes))
	harness.WaitForRedis(t, node)
	keys := acknowledgeChanges(t, node)

	node.Kill()
	redis.Stop()
	node = bootFile(t, node.File)
	expectNothingForgotten(t, keys, node)

	// Redis comes back empty, which must not undo anything.
	redis.Start()
	harness.WaitForRedis(t, node)
	expectExit(t, node, "revoke --jti another", exitDurable)
	expectNothingForgotten(t, keys, node)
}

func TestPowerCutOfNodeAndRedis(t *testing.T) {
	t.Parallel()
	redis := startStockRedis(t)
	config := proxiedConfig(redis.Addr, powerCutRoutes)
	node := bootConfig(t, config)
	harness.WaitForRedis(t, node)
	keys := acknowledgeChanges(t, node)

	// Redis has not taken a snapshot yet, so it loses everything.
	node.Kill()
	redis.Stop()
	redis.Start()
	if size, err := redis.Client.DBSize(t.Context()).Result(); size != 0 || err != nil {
		t.Fatalf("got %d keys in Redis and the error %v, want an empty Redis", size, err)
	}

	node = bootFile(t, node.File)
	expectNothingForgotten(t, keys, node)

	// The node restores Redis, at the latest when it stops. So a new machine gets everything from there.
	harness.WaitForRedis(t, node)
	node.Stop()
	successor := bootConfig(t, config)
	waitForKeyStatus(t, keys.valid, http.StatusOK, successor)
	testutil.Eventually(t, "the new machine has loaded the blocks", func() bool {
		return requestAsCallers(t, successor, keys).blockedAddress == http.StatusForbidden
	})
	expectNothingForgotten(t, keys, successor)
}

// Without cluster.secret_key, a change never reaches the other node. Exit code 0 would tell the operator that a stolen
// token is useless while it still works there.
func TestChangesAreNotDurableOnTwoNodesWithoutKey(t *testing.T) {
	t.Parallel()
	config := proxiedConfig(startStockRedis(t).Addr, powerCutRoutes)
	config.NoClusterKey = true

	other := bootConfig(t, config)
	harness.WaitForRedis(t, other)
	expectExit(t, other, "revoke --jti earlier", exitDurable) // it is still alone, and Redis now knows of it

	node := bootConfig(t, config)
	harness.WaitForRedis(t, node)

	for _, output := range shutOutCallers(t, node, exitNotDurable) {
		expectContains(t, "the warning", output.Stderr, "not durable", "cluster.secret_key")
	}
	waitForStolenTokenStatus(t, http.StatusUnauthorized, node)
	waitForStolenTokenStatus(t, http.StatusOK, other)

	for _, node := range []*harness.Node{node, other} {
		refusal := expectExit(t, node, "keys add shop", exitRefused)
		expectContains(t, "the error", refusal.Stderr, "cluster.secret_key")
		if refusal.Stdout != "" {
			t.Errorf("got the output %q for a refused key, want none", refusal.Stdout)
		}
	}
}

func TestPowerCutOfThreeNodesThatReturnWithoutRedis(t *testing.T) {
	t.Parallel()
	redis := startStockRedis(t)
	nodes := bootCluster(t, 3, proxiedConfig(redis.Addr, powerCutRoutes))
	keys := acknowledgeChanges(t, nodes[0])

	for _, node := range nodes {
		node.Kill()
	}
	redis.Stop()

	// While a node is missing, the others cannot know what it has deleted or revoked.
	nodes[0] = bootFile(t, nodes[0].File)
	nodes[1] = bootFile(t, nodes[1].File)
	harness.WaitForMembers(t, nodes[:2])
	want := callerStatuses{
		key:            503,
		deletedKey:     503,
		token:          503,
		revokedToken:   401,
		blockedAddress: 403,
		zeroLimit:      429,
	}
	for i, node := range nodes[:2] {
		if got := requestAsCallers(t, node, keys); got != want {
			t.Errorf("node %d, while one is missing: got %+v, want %+v", i, got, want)
		}
	}

	nodes[2] = bootFile(t, nodes[2].File)
	expectNothingForgotten(t, keys, nodes...)
}

// The file of a node that was down still has the key. The node must neither accept it nor pass it on.
func TestPowerCutDoesNotBringBackDeletedKey(t *testing.T) {
	t.Parallel()

	for name, losesRedis := range map[string]bool{"Redis has the deletion": false, "only a file has it": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := startStockRedis(t)
			nodes := bootCluster(t, 2, proxiedConfig(redis.Addr, powerCutRoutes))
			stale, informed := nodes[0], nodes[1]
			keys := issuedKeys{
				valid:   addKeyByCommand(t, stale, "shop"),
				deleted: addKeyByCommand(t, stale, "leaked"),
			}
			shutOutCallers(t, stale, exitDurable)

			stale.Kill()
			expectExit(t, informed, "keys delete leaked", exitDurable)
			informed.Kill()
			if losesRedis {
				redis.Stop()
			}

			// The stale node is the first to return.
			stale = bootFile(t, stale.File)
			if losesRedis {
				stale.Get("/private", "X-API-Key", keys.deleted).CheckStatus(t, "the deleted key", 503)
			} else {
				expectNothingForgotten(t, keys, stale)
			}

			informed = bootFile(t, informed.File)
			harness.WaitForMembers(t, []*harness.Node{stale, informed})
			expectNothingForgotten(t, keys, stale, informed)
		})
	}
}
