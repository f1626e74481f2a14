package integration

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// All nodes refuse a revoked token, including nodes that join later. If the revocation is deleted, all accept the token
// again.
func TestRevocationReachesAllNodes(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	nodes := harness.StartCluster(t, 2, config)
	harness.WaitForRedis(t, nodes...)
	waitForStolenTokenStatus(t, 200, nodes...)

	revokeStolenToken(t, nodes[0])
	// A third node joins only after the revocation.
	config.Join = nodes[0].Cluster().Own().Address
	nodes = append(nodes, startNode(t, config))
	waitForStolenTokenStatus(t, 401, nodes...)

	deleteRevocation(t, nodes[2])
	waitForStolenTokenStatus(t, 200, nodes...)

	// The deletion does not keep the token from being revoked again.
	revokeStolenToken(t, nodes[1])
	waitForStolenTokenStatus(t, 401, nodes...)
}

// Redis keeps revocations while no node is running, even if cluster.secret_key was changed in the three documented
// steps.
func TestRevocationSurvivesKeyChangeAndRestart(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := nodeConfig(redis.Addr, privateRoute)
	node := startNode(t, config)
	revokeStolenToken(t, node)

	// Add the new key, put it first, and remove the old one.
	for _, keys := range [][]string{
		{oldClusterKey, newClusterKey},
		{newClusterKey, oldClusterKey},
		{newClusterKey},
	} {
		node.Replace(withClusterKeys(config, keys...))
		if err := node.Gateway.Reload(); err != nil {
			t.Fatal(err)
		}
	}

	node.Stop()
	node = startNodeFromYAML(t, withClusterKeys(config, newClusterKey))
	waitForStolenTokenStatus(t, 401, node)

	// A deletion is stored with the new key too.
	deleteRevocation(t, node)
	node.Stop()
	node = startNodeFromYAML(t, withClusterKeys(config, newClusterKey))
	waitForStolenTokenStatus(t, 200, node)
}

// Whoever can write to Redis can neither undo a revocation, nor keep the nodes from storing revocations. A node writes
// its own entries over the garbage, at the latest when it stops.
func TestGarbageInRedisIsReplaced(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := nodeConfig(redis.Addr, privateRoute)
	node := startNode(t, config)
	revokeStolenToken(t, node)

	// The revocations are a hash. Its field "" is the digest, and its only other field is the revocation. First the
	// whole hash is replaced. Then the revocation and the digest are forged, and a malformed field is added.
	hash := redis.Client.Keys(t.Context(), "gateway:map:revocations:*").Val()[0]
	revocation := slices.Max(redis.Client.HKeys(t.Context(), hash).Val())
	for _, damage := range [][]any{
		{"set", hash, "another type"},
		{
			"hset", hash,
			revocation, strings.Repeat("9", 28) + "forged", // a value begins with a version of 28 characters
			"", "no digest",
			"short", "x",
		},
	} {
		if err := redis.Client.Do(t.Context(), damage...).Err(); err != nil {
			t.Fatal(err)
		}

		// The next node has no peer, so it knows only what this one has written back.
		node.Stop()
		node = startNode(t, config)
		waitForStolenTokenStatus(t, 401, node)
	}
}

// After a power failure, the gateways start before Redis. Until they have the revocations and the keys, they respond
// 503 to each credential that may have been revoked or added.
func TestColdStartWithoutRedisFailsClosed(t *testing.T) {
	t.Parallel()
	relay := harness.StartRelay(t, harness.StartRedis(t).Addr)
	config := nodeConfig(relay.Addr, `
api_keys:
  - {name: file, hash: "`+nodetest.KeyHash("of-the-file")+`"}
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
  - {path: /open, respond: {}}
`)

	// Redis gets two keys and a revocation, and then becomes unreachable.
	node := startNode(t, config)
	key := addKey(t, node, `{"name": "shop"}`)
	leaked := addKey(t, node, `{"name": "leaked"}`)
	revokeStolenToken(t, node)
	node.Stop()
	relay.Close()

	clock := testutil.NewRunningClock()
	node = startNodeWithClock(t, config, clock)

	// Without the stored keys and revocations, only the key of the file and the open route work.
	for range 30 { // more than the 20 failed logins a second after which an address gets a 429
		node.Get("/private", "X-API-Key", key).CheckProblem(t, 503, "keys-unavailable")
	}
	waitForStolenTokenStatus(t, 503, node)
	node.Get("/private", "X-API-Key", "of-the-file").CheckStatus(t, "a key of the file", 200)
	node.Get("/open").CheckStatus(t, "an open route", 200)

	// An operator cannot list the keys, but can delete one. 202 says that the deletion is not stored yet.
	expectContains(t, "the list", expectAdmin(t, node, "GET /keys", "", 503), "not loaded")
	expectContains(t, "a deletion", expectAdmin(t, node, "DELETE /keys/leaked", "", 202), `"durable": false`)

	// After 30 s (maxLoadingTime), the node becomes ready all the same, so that it can serve its open routes.
	clock.Set(time.Now().Add(-time.Hour)) // the 30 s are not over, however slow this machine is
	atFirst := node.Get("/ready")
	atFirst.CheckStatus(t, "readiness at first", 503)
	expectContains(t, "readiness at first", atFirst.Body, "starting")

	clock.Set(time.Now().Add(30 * time.Second))
	later := node.Get("/ready")
	later.CheckStatus(t, "readiness after 30 s", 200)
	expectContains(t, "readiness after 30 s", later.Body, "degraded")

	// A node that is configured to fail open accepts the revoked token.
	config.RedisMore = "on_revocations_missing: open"
	waitForStolenTokenStatus(t, 200, startNode(t, config))

	// With Redis, the first node has everything, and the deletion from the outage holds.
	relay.Open()
	waitForStolenTokenStatus(t, 401, node)
	waitForKeyStatus(t, key, 200, node)
	node.Get("/private", "X-API-Key", leaked).CheckStatus(t, "the deleted key", 401)
	expectContains(t, "the deletion again", expectAdmin(t, node, "DELETE /keys/leaked", "", 200), `"durable": true`)
}

// A new node holds its first request back until it has the revocations of its peer, even if gossip is slow.
func TestNewNodeWithoutRedisWaitsForRevocations(t *testing.T) {
	t.Parallel()
	config := nodeConfig(noRedis, privateRoute)
	first := startNode(t, config)
	first.AdminRequest("POST", "/auth/revocations", `{"user": "alice"}`)

	gossip := harness.StartRelay(t, first.Cluster().Own().Address)
	gossip.SetFault(harness.Slow, 1) // delays every reply by 200 ms
	config.Join = gossip.Addr
	token := nodetest.TokenWith(t, map[string]any{"sub": "alice"})

	start := time.Now()
	second := harness.Start(t, config.YAML())
	got := second.Get("/private", "Authorization", token).Status

	// A starting node gives up waiting after some seconds, so a start that a busy machine has held up proves nothing.
	// It usually takes about a second; the rest of the 2 s is slack.
	if got != 401 && time.Since(start) < 2*time.Second {
		t.Errorf("the first request got status %d, want 401", got)
	}
}

// The body of a revocation arrives while the node stops. Either it gets no answer, or the revocation persists.
func TestRevocationDuringShutdownIsNotLost(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	node := startNode(t, config.WithFreePorts(t)) // no other test may get the admin port once it is closed
	waitForStolenTokenStatus(t, 200, node)        // the node has loaded the revocations

	conn, err := net.Dial("tcp", node.Admin)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	// Send only the headers. "100 Continue" says that the handler waits for the body.
	const body = `{"jti": "stolen"}`
	fmt.Fprintf(conn, "POST /auth/revocations HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer %s\r\n"+
		"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n", node.Admin, node.Token, len(body))
	responses := bufio.NewReader(conn)
	if _, err := http.ReadResponse(responses, nil); err != nil {
		t.Fatal(err)
	}

	var stopping sync.WaitGroup
	stopping.Go(node.Stop)
	testutil.Eventually(t, "the admin port is closed", func() bool {
		other, err := net.Dial("tcp", node.Admin)
		return err != nil || other.Close() != nil
	})

	fmt.Fprint(conn, body)
	resp, err := http.ReadResponse(responses, nil)
	stopping.Wait()

	// Both outcomes are correct. But what the node has confirmed, the next node must know.
	isConfirmed := err == nil && resp.StatusCode == 200
	if isConfirmed {
		waitForStolenTokenStatus(t, 401, startNode(t, config))
	}
}

func TestInvalidRevocationIsRejected(t *testing.T) {
	t.Parallel()
	node := harness.StartCluster(t, 1, harness.Config{Token: adminToken})[0]

	f := func(name, method, body string) {
		t.Run(name, func(t *testing.T) { expectAdmin(t, node, method+" /auth/revocations", body, 400) })
	}

	f("an API key as the user", "POST", `{"user": "key:shop"}`)
	f("both a user and a token", "POST", `{"user": "alice", "jti": "a"}`)
	f("an expiry in the past", "POST", `{"jti": "a", "exp": 1}`) // in seconds since 1970
	f("a number as the ID", "POST", `{"jti": 1}`)
	f("an unknown field", "POST", `{"token": "a"}`)
	f("no body", "POST", ``)
	f("an unknown field in a deletion", "DELETE", `{"name": "alice"}`)
}

func TestRevocationCanBeDeletedOnlyOnce(t *testing.T) {
	t.Parallel()
	node := harness.StartCluster(t, 1, harness.Config{Token: adminToken})[0]
	expectAdmin(t, node, "POST /auth/revocations", `{"user": "alice"}`, 200)

	expectAdmin(t, node, "DELETE /auth/revocations", `{"user": "alice"}`, 200)
	expectAdmin(t, node, "DELETE /auth/revocations", `{"user": "alice"}`, 404)
}
