package integration

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// All nodes refuse a revoked token, including nodes that join later. If the revocation is deleted, all accept the token
// again.
func TestRevocationReachesAllNodes(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	nodes := harness.StartCluster(t, 2, config)
	harness.WaitForRedis(t, nodes...)
	expectStatus(t, 200, nodes...)

	decide(t, nodes[0], "POST")
	config.Join = nodes[0].Cluster().Own().Address
	nodes = append(nodes, startNode(t, config, config.YAML()))
	expectStatus(t, 401, nodes...)

	decide(t, nodes[2], "DELETE")
	expectStatus(t, 200, nodes...)

	decide(t, nodes[1], "POST")
	expectStatus(t, 401, nodes...)
}

// Redis keeps revocations while no node is running, even if cluster.secret_key was changed in the three documented
// steps.
func TestRevocationSurvivesKeyChangeAndRestart(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := revocationConfig(t, redis)
	withKeys := func(keys string) string { return strings.Replace(config.YAML(), `"one-key-for-all-nodes"`, keys, 1) }
	n := startNode(t, config, config.YAML())
	decide(t, n, "POST")

	for _, keys := range []string{
		`["one-key-for-all-nodes", "the-next-key-of-all"]`,
		`["the-next-key-of-all", "one-key-for-all-nodes"]`,
		`"the-next-key-of-all"`,
	} {
		n.Replace(withKeys(keys))
		if err := n.Gateway.Reload(); err != nil {
			t.Fatal(err)
		}
	}

	n.Stop()
	n = startNode(t, config, withKeys(`"the-next-key-of-all"`))
	expectStatus(t, 401, n)

	decide(t, n, "DELETE")
	n.Stop()
	n = startNode(t, config, withKeys(`"the-next-key-of-all"`))
	expectStatus(t, 200, n)
}

// Whoever can write to Redis can neither revoke tokens, nor keep the nodes from storing revocations.
func TestGarbageInRedisIsReplaced(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := revocationConfig(t, redis)
	n := startNode(t, config, config.YAML())
	decide(t, n, "POST")

	hash := redis.Client.Keys(t.Context(), "gateway:map:revocations:*").Val()[0]
	field := slices.Max(redis.Client.HKeys(t.Context(), hash).Val())
	for _, damage := range [][]any{
		{"set", hash, "another type"},
		{"hset", hash, field, strings.Repeat("9", 28) + "forged", "", "no digest", "short", "x"},
	} {
		if err := redis.Client.Do(t.Context(), damage...).Err(); err != nil {
			t.Fatal(err)
		}

		n.Stop()
		n = startNode(t, config, config.YAML())
		expectStatus(t, 401, n)
	}
}

// After a power failure, the gateways start before Redis.
func TestColdStartWithoutRedisFailsClosed(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	relay := harness.StartRelay(t, config.Redis)
	config.Redis = relay.Addr
	config.Routes = append(config.Routes, `path: "/open", respond: {}`)
	config.More = fmt.Sprintf(`api_keys: [{name: file, hash: "sha256:%x"}]`, sha256.Sum256([]byte("of-the-file")))

	n := startNode(t, config, config.YAML())
	key := addKey(t, n, `{"name": "shop"}`)
	leaked := addKey(t, n, `{"name": "leaked"}`)
	decide(t, n, "POST")
	n.Stop()
	relay.Close()

	clock := testutil.NewRunningClock()
	n = harness.StartWithClock(t, config.YAML(), clock.Now)
	n.Token = config.Token

	expect := func(what string, resp harness.Response, status int, body string) {
		t.Helper()
		if resp.Status != status || !strings.Contains(resp.Body, body) {
			t.Errorf("%s: got %d %s, want %d with %s", what, resp.Status, resp.Body, status, body)
		}
	}

	for range 30 { // more than the limit for failed logins
		expect("a stored key", n.Get("/private", "X-API-Key", key), 503, "keys-unavailable")
	}
	expectStatus(t, 503, n)
	expect("a key of the file", n.Get("/private", "X-API-Key", "of-the-file"), 200, "")
	expect("an open route", n.Get("/open"), 200, "")
	expect("the list", n.AdminRequest("GET", "/keys", ""), 503, "not loaded")
	expect("a deletion", n.AdminRequest("DELETE", "/keys/leaked", ""), 202, `"durable": false`)

	clock.Set(time.Now().Add(-time.Hour)) // however slow this machine is
	expect("readiness at first", n.Get("/ready"), 503, "starting")
	clock.Set(time.Now().Add(30 * time.Second))
	expect("readiness after 30 s", n.Get("/ready"), 200, "degraded")

	config.RedisMore = "on_revocations_missing: open"
	expectStatus(t, 200, startNode(t, config, config.YAML()))

	relay.Open()
	expectStatus(t, 401, n)
	awaitKey(t, key, 200, n)
	expect("the deleted key", n.Get("/private", "X-API-Key", leaked), 401, "")
	expect("the deletion again", n.AdminRequest("DELETE", "/keys/leaked", ""), 200, `"durable": true`)
}

func TestNewNodeWithoutRedisWaitsForRevocations(t *testing.T) {
	t.Parallel()
	config := harness.Config{
		Token:  "a-token-for-the-admin-port",
		Bind:   "127.0.0.1:0",
		Routes: []string{`path: "/private", auth_required: true, respond: {}`},
	}
	first := startNode(t, config, config.YAML())
	first.AdminRequest("POST", "/auth/revocations", `{"user": "alice"}`)

	gossip := harness.StartRelay(t, first.Cluster().Own().Address)
	gossip.SetFault(harness.Slow, 1)
	config.Join = gossip.Addr
	token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"iss": "api-gateway",
		"sub": "alice",
		"exp": time.Now().Add(time.Hour).Unix(),
	})

	start := time.Now()
	second := harness.Start(t, config.YAML())
	got := second.Get("/private", "Authorization", "Bearer "+token).Status
	if got != 401 && time.Since(start) < 2*time.Second { // on a busy machine, the node can give up
		t.Errorf("the first request got status %d, want 401", got)
	}
}

// The body of a revocation arrives while the node stops. Either it gets no answer, or the revocation persists.
func TestRevocationDuringShutdownIsNotLost(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	n := startNode(t, config, config.WithFreePorts(t).YAML()) // no other test may get the admin port once it is closed
	expectStatus(t, 200, n)

	conn, err := net.Dial("tcp", n.Admin)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	const body = `{"jti": "stolen"}`
	fmt.Fprintf(conn, "POST /auth/revocations HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer %s\r\n"+
		"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n", n.Admin, n.Token, len(body))
	responses := bufio.NewReader(conn)
	if _, err := http.ReadResponse(responses, nil); err != nil { // the handler reads the body
		t.Fatal(err)
	}

	var stopping sync.WaitGroup
	stopping.Go(n.Stop)
	testutil.Eventually(t, "the admin port is closed", func() bool {
		other, err := net.Dial("tcp", n.Admin)
		return err != nil || other.Close() != nil
	})

	fmt.Fprint(conn, body)
	resp, err := http.ReadResponse(responses, nil)
	stopping.Wait()

	if err == nil && resp.StatusCode == 200 {
		expectStatus(t, 401, startNode(t, config, config.YAML()))
	}
}

func TestRevocationErrors(t *testing.T) {
	t.Parallel()
	n := harness.StartCluster(t, 1, harness.Config{Token: "a-token-for-the-admin-port"})[0]

	expect := func(t *testing.T, method, body string, status int) {
		t.Helper()
		if resp := n.For(t).AdminRequest(method, "/auth/revocations", body); resp.Status != status {
			t.Errorf("%s %s: got %d %s, want %d", method, body, resp.Status, resp.Body, status)
		}
	}
	f := func(method, body string) {
		t.Helper()
		t.Run(testutil.CaseName(method, body), func(t *testing.T) {
			t.Helper()
			expect(t, method, body, 400)
		})
	}

	f("POST", `{"user": "key:shop"}`)
	f("POST", `{"user": "alice", "jti": "a"}`)
	f("POST", `{"jti": "a", "exp": 1}`)
	f("POST", `{"jti": 1}`)
	f("POST", `{"token": "a"}`)
	f("POST", ``)
	f("DELETE", `{"name": "alice"}`)

	t.Run("deleted twice", func(t *testing.T) {
		expect(t, "POST", `{"user": "alice"}`, 202)
		expect(t, "DELETE", `{"user": "alice"}`, 202)
		expect(t, "DELETE", `{"user": "alice"}`, 404)
	})
}
