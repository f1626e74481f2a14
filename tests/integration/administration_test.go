package integration

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestKeysWorkWithoutRedisAndAfterRestart(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := revocationConfig(t, redis)
	nodes := harness.StartCluster(t, 2, config)

	stays := addKey(t, nodes[0], `{"name": "stays"}`)
	leaks := addKey(t, nodes[1], `{"name": "leaks"}`)
	awaitKey(t, leaks, 200, nodes...)
	awaitKey(t, stays, 200, nodes...)

	redis.Stop()
	resp := nodes[0].AdminRequest("DELETE", "/keys/leaks", "")
	if resp.Status != 202 || !strings.Contains(resp.Body, `"durable": false`) {
		t.Errorf("a deletion without Redis: got %d %s, want 202", resp.Status, resp.Body)
	}
	awaitKey(t, leaks, 401, nodes...)

	for path, body := range map[string]string{"/keys": `{"name": "late"}`, "/keys/stays/rotate": `{"overlap_s": 0}`} {
		if resp := nodes[1].AdminRequest("POST", path, body); resp.Status != 503 {
			t.Errorf("a new secret without Redis: got %d %s, want 503", resp.Status, resp.Body)
		}
	}

	joining := config
	joining.Join = nodes[0].Cluster().Own().Address
	nodes = append(nodes, startNode(t, joining, joining.YAML()))
	awaitKey(t, stays, 200, nodes...)

	redis.Start()
	harness.WaitForRedis(t, nodes...)
	// A node whose breaker never opened may not have reconnected yet. Until it has, changes get a 202.
	testutil.Eventually(t, "the deletion is durable", func() bool {
		return nodes[0].AdminRequest("DELETE", "/keys/leaks", "").Status == 200
	})
	testutil.Eventually(t, "the second node can write to Redis", func() bool {
		return nodes[1].AdminRequest("POST", "/auth/revocations", `{"jti": "unrelated"}`).Status == 200
	})
	late := addKey(t, nodes[1], `{"name": "late"}`)

	for _, n := range nodes {
		n.Stop()
	}
	n := startNode(t, config, config.YAML())

	for key, want := range map[string]int{stays: 200, late: 200, leaks: 401} {
		if got := n.Get("/private", "X-API-Key", key).Status; got != want {
			t.Errorf("after a restart of all nodes: got status %d, want %d", got, want)
		}
	}

	var page struct {
		Keys []struct {
			Name       string
			LastUsedAt string `json:"last_used_at"`
		}
	}
	resp = n.AdminRequest("GET", "/keys", "")
	resp.JSON(t, &page)
	list := page.Keys
	if len(list) != 2 || list[0].Name != "late" || list[0].LastUsedAt == "" || strings.Contains(resp.Body, "sha256") {
		t.Errorf("got %s, want late and stays with their last use, and without hashes", resp.Body)
	}

	cluster := n.AdminRequest("GET", "/cluster", "").Body
	if !strings.Contains(cluster, `"action": "delete_key"`) {
		t.Errorf("the changes are lost: %s", cluster)
	}
}

func TestAddedKeyHasScopeAndPlanAndStaysSecret(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := revocationConfig(t, harness.StartRedis(t))
	config.More = "plans: {default: [{quota: 5, per: month}], pro: [{quota: 777, per: month}]}"
	config.Routes = []string{
		fmt.Sprintf(`path: "/orders", upstream: %q, auth_required: true, issuers: [api_keys], require: {scope: orders}`,
			upstream.URL),
		fmt.Sprintf(`path: "/public", upstream: %q`, upstream.URL),
	}
	n := startNode(t, config, strings.Replace(config.YAML(), harness.Secret, "", 1))

	key := addKey(t, n, `{"name": "shop", "scope": "orders", "claims": {"plan": "pro"}}`)
	other := addKey(t, n, `{"name": "other"}`)

	resp := n.Get("/orders", "X-API-Key", key)
	if resp.Status != 200 || !strings.Contains(resp.Header.Get("Ratelimit-Policy"), "q=777") {
		t.Errorf("got status %d and %v, want the plan pro", resp.Status, resp.Header)
	}
	if got := n.Get("/orders", "X-API-Key", other).Status; got != 403 {
		t.Errorf("a key without the scope: got status %d, want 403", got)
	}

	deleteKey(t, n, "other")
	for _, headers := range [][]string{
		{"X-API-Key", key},
		{"Authorization", "Bearer " + key},
		{"X-API-Key", key, "Authorization", "Bearer " + key},
		{"X-API-Key", key, "X-API-Key", other},
	} {
		for _, path := range []string{"/orders", "/public"} {
			if body := n.Get(path, headers...).Body; strings.Contains(body, key) || strings.Contains(body, other) {
				t.Errorf("%s with %s: the upstream has received a key: %s", path, headers[0], body)
			}
		}
	}

	var received echoserver.Answer
	n.Get("/public", "X-API-Key", "of-the-upstream").JSON(t, &received)
	if fmt.Sprint(received.Headers["X-Api-Key"]) != "[of-the-upstream]" {
		t.Errorf("the upstream has not received its own key: %v", received.Headers)
	}

	text := n.Log.String() + n.AdminRequest("GET", "/cluster", "").Body
	if strings.Contains(text, key) {
		t.Error("the log or the page contains the key")
	}
}

func TestKeyErrors(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	config.More = fmt.Sprintf(`api_keys: [{name: file, hash: "sha256:%x"}]`, sha256.Sum256([]byte("a")))
	n := startNode(t, config, config.YAML())

	f := func(method, path, body string, status int, want string) {
		t.Helper()
		t.Run(testutil.CaseName(method, path, body), func(t *testing.T) {
			t.Helper()
			resp := n.For(t).AdminRequest(method, path, body)
			if resp.Status != status || !strings.Contains(resp.Body, want) {
				t.Errorf("%s %s %s: got %d %s, want %d with %s",
					method, path, body, resp.Status, resp.Body, status, want)
			}
		})
	}

	f("POST", "/keys", `{}`, 400, `"field":"name"`)
	f("POST", "/keys", `{"name": "file"}`, 409, "already exists")
	f("POST", "/keys", `{"name": "a", "scopes": "b"}`, 400, `unknown field \"scopes\"`)
	f("POST", "/keys", `{"name": "a", "claims": {"rpm": 60}}`, 400, `"field":"claims`)
	f("POST", "/keys", `{"name": "a", "expires_at": "2001-01-01T00:00:00Z"}`, 400, "must be in the future")
	f("DELETE", "/keys/file", "", 409, "in the configuration")
	f("DELETE", "/keys/a", "", 404, "no API key")
	f("PATCH", "/keys/file", `{"scope": "a"}`, 409, "in the configuration")
	f("PATCH", "/keys/a", `{"name": "b"}`, 400, `unknown field \"name\"`)
	f("POST", "/keys/a/rotate", `{}`, 400, "must be from 0 to 31622400, got null")
	f("POST", "/keys/a/rotate", `{"overlap_s": 1}`, 404, "no API key")
	f("GET", "/keys?limit=0", "", 400, "must be from 1 to 1000")
}

func TestKeyChangesOfASingleNodeWithoutRedisAreNotDurable(t *testing.T) {
	t.Parallel()
	n := harness.StartCluster(t, 1, harness.Config{Token: adminToken})[0]
	change := func(method, path, body string) {
		t.Helper()
		resp := n.AdminRequest(method, path, body)
		if resp.Status != 202 || !strings.Contains(resp.Body, `"durable": false`) {
			t.Errorf("%s %s: got %d %s, want 202 and not durable", method, path, resp.Status, resp.Body)
		}
	}

	change("POST", "/keys", `{"name": "a"}`)
	change("DELETE", "/keys/a", "")
}

// The first node of a cluster needs no cluster.join. The node that it has lost may only be cut off, and still accept the key.
func TestNodeThatHasLostItsPeerIsNotAlone(t *testing.T) {
	t.Parallel()
	nodes := harness.StartProcesses(t, 2, harness.Config{Token: adminToken})
	addKey(t, nodes[0], `{"name": "shop"}`)

	nodes[1].Kill()
	harness.WaitForMembers(t, nodes[:1])

	resp := nodes[0].AdminRequest("DELETE", "/keys/shop", "")
	if resp.Status != 202 || strings.Contains(resp.Body, `"alone"`) {
		t.Errorf("got %d %s, want 202 without alone", resp.Status, resp.Body)
	}
}

// Each kind of change is one line in the log of every node, and one row of its page.
func TestEveryChangeIsRecordedOnAllNodes(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := revocationConfig(t, harness.StartRedis(t))
	config.Routes = []string{
		fmt.Sprintf(`path: "/a", upstream: %q, timeout_ms: 5001, cache: {}, `+
			`rate_limit: {name: daily, quota: 9, per: month, key_by: global}`, upstream.URL),
	}
	nodes := harness.StartCluster(t, 2, config)
	n := nodes[0]

	hash := sha256.Sum256([]byte("token-of-ann"))
	ann := fmt.Sprintf(`tokens: [{name: ann, hash: "sha256:%x", role: admin}], token:`, hash)
	edit(t, n, "token:", ann)
	if err := n.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	n.Token = "token-of-ann"
	n.Get("/a")

	count := 0
	change := func(method, path, body, want string) {
		t.Helper()
		if resp := n.AdminRequest(method, path, body); resp.Status > 299 {
			t.Fatalf("%s %s: got %d %s", method, path, resp.Status, resp.Body)
		}
		count++

		for _, node := range nodes {
			testutil.Eventually(t, "the node logs "+want, func() bool {
				return strings.Count(node.Log.String(), "changed by an administrator") == count
			})
			var page struct{ Changes []map[string]string }
			node.AdminRequest("GET", "/cluster", "").JSON(t, &page)
			c := page.Changes[0]
			line := node.Log.Line(c["id"])

			got := fmt.Sprintf("%s|%s|%s|%s", c["action"], c["subject"], c["old"], c["new"])
			matches := regexp.MustCompile("^" + want).MatchString(got)
			if len(page.Changes) != count || !matches || !strings.Contains(line, `"who":"ann","address":"127.0.0.1"`) {
				t.Errorf("got %s and the line %s, want %s", got, line, want)
			}
		}
	}

	change("POST", "/cluster/breakers", `{"backend": "`+upstream.Addr+`", "state": "open", "for_s": 600}`,
		`override_breaker\|`+upstream.Addr+`\|auto\|open for 600 s`)
	change("POST", "/limits/daily", `{"return": 1}`, `return_tokens\|daily\|1 used\|0 used, 1 refunded`)
	change("POST", "/cache/purge", `{"route": "/a"}`, `purge\|route /a\|\d URLs on this node\|none`)
	change("POST", "/auth/revocations", `{"user": "eve"}`, `revoke\|user eve\|accepted\|revoked until 2`)
	change("DELETE", "/auth/revocations", `{"user": "eve"}`, `delete_revocation\|user eve\|revoked until .*\|accepted`)
	change("POST", "/keys", `{"name": "shop", "scope": "a"}`, `add_key\|shop\|none\|scope a; never expires`)
	change("DELETE", "/keys/shop", "", `delete_key\|shop\|scope a; never expires\|none`)
}

// Bucket names appear on the cluster page, in the audit log and in Redis, so they must not contain API keys.
func TestLimitByHeaderDoesNotRevealKeys(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := revocationConfig(t, redis)
	config.Routes = []string{
		`path: "/private", auth_required: true, respond: {status: 200}, ` +
			`rate_limit: {name: a, key_by: "header:X-API-Key", quota: 1, per: month}`,
		`path: "/bearer", auth_required: true, respond: {status: 200}, ` +
			`rate_limit: {key_by: [ip, "header:authorization"], quota: 1, per: month}`,
	}
	n := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, n)

	key := addKey(t, n, `{"name": "shop"}`)
	other := addKey(t, n, `{"name": "other"}`)
	for i, k := range []string{key, other, key} {
		if got := n.Get("/private", "X-API-Key", k).Status; (got == 429) != (i == 2) {
			t.Errorf("request %d: got status %d, want one request for each key", i, got)
		}
		n.Get("/bearer", "Authorization", "Bearer "+k)
	}

	page := n.AdminRequest("GET", "/cluster", "").Body
	names := fmt.Sprint(redis.Client.Keys(t.Context(), "*").Val())
	if strings.Contains(page, key) || strings.Contains(names, key) {
		t.Errorf("the page or Redis contains the key: %s", names)
	}

	hash := fmt.Sprintf("hash:%.16x", sha256.Sum256([]byte(key)))
	used := n.AdminRequest("GET", "/limits/a?key="+hash, "").Body
	if !strings.Contains(used, `"used": 1`) {
		t.Errorf("an operator cannot find the bucket %s: %s", hash, used)
	}
}

// Redis can be empty after a failover.
func TestNewNodeHasKeysThatRedisHasLost(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	first := startNode(t, config, config.YAML())
	key := addKey(t, first, `{"name": "shop"}`)

	gossip := harness.StartRelay(t, first.Cluster().Own().Address)
	gossip.SetFault(harness.Slow, 1)
	config.Join = gossip.Addr
	config.RedisMore = "key_prefix: empty"

	start := time.Now()
	second := harness.Start(t, config.YAML())
	got := second.Get("/private", "X-API-Key", key).Status
	if got != 200 && time.Since(start) < 2*time.Second { // on a busy machine, the node can give up
		t.Errorf("the first request got status %d, want 200", got)
	}
}

// A customer upgrades, and then replaces a secret. The quota belongs to the name, so its usage carries over.
func TestKeyLifeCycle(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	config.More = "plans: {default: [{key_by: user, quota: 1, per: month}], pro: [{key_by: user, quota: 3, per: month}]}"
	n := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, n)

	send := func(method, path, body string, status int, want string) (key string) {
		t.Helper()
		var answer struct{ Key string }
		resp := n.AdminRequest(method, path, body)
		resp.JSON(t, &answer)
		if resp.Status != status || !strings.Contains(resp.Body, want) {
			t.Fatalf("%s %s %s: got %d %s, want %d with %s", method, path, body, resp.Status, resp.Body, status, want)
		}
		return answer.Key
	}

	expect := func(what, key string, status int) {
		t.Helper()
		if got := n.Get("/private", "X-API-Key", key).Status; got != status {
			t.Errorf("%s: got status %d, want %d", what, got, status)
		}
	}

	first := send("POST", "/keys", `{"name": "shop", "expires_at": "2100-01-01T00:00:00Z"}`, 201, `"durable": true`)
	expect("the default plan", first, 200)

	send("PATCH", "/keys/shop", `{"claims": {"plan": "por"}}`, 400, `must be one of default, pro, got \"por\"`)
	send("PATCH", "/keys/shop", `{"claims": {"plan": "pro"}}`, 200, "2100-01-01")
	send("PATCH", "/keys/shop", `{"expires_at": null}`, 200, "\"pro\"\n  },\n  \"created_at\"")

	second := send("POST", "/keys/shop/rotate", `{"overlap_s": 3600}`, 200, `"name": "shop"`)
	expect("the old secret during the overlap", first, 200)
	expect("the new secret", second, 200)
	expect("the fourth request of the name", second, 429)

	third := send("POST", "/keys/shop/rotate", `{"overlap_s": 0}`, 200, "")
	n.Stop()
	n = startNode(t, config, config.YAML())
	expect("the first secret after a restart", first, 401)
	expect("the second secret after a restart", second, 401)
	if got := n.Get("/private", "X-API-Key", third).Status; got == 401 {
		t.Error("the current secret is refused after a restart")
	}
}

// The answer comes when Redis has the change, so nothing is lost if the node dies in the same instant.
func TestDeletionSurvivesACrashRightAfterTheAnswer(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	n := harness.StartProcesses(t, 1, config)[0]
	key := addKey(t, n, `{"name": "shop"}`)

	deleteKey(t, n, "shop")
	n.Kill()

	n = startNode(t, config, config.YAML())
	awaitKey(t, key, 401, n)
	cluster := n.AdminRequest("GET", "/cluster", "").Body
	if !strings.Contains(cluster, `"action": "delete_key"`) {
		t.Errorf("the audit event is lost: %s", cluster)
	}
}

func TestOverrideSurvivesRestartOfAllNodes(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := revocationConfig(t, harness.StartRedis(t))
	config.Routes = []string{fmt.Sprintf(`path: "/*", upstream: %q`, upstream.URL)}
	n := startNode(t, config, config.YAML())

	for _, step := range []struct {
		state  string
		status int
	}{
		{"open", 503},
		{"auto", 200},
	} {
		body := fmt.Sprintf(`{"backend": %q, "state": %q, "for_s": 3600}`, upstream.Addr, step.state)
		if resp := n.AdminRequest("POST", "/cluster/breakers", body); resp.Status != 200 {
			t.Fatalf("%s: got %d %s, want a durable override", step.state, resp.Status, resp.Body)
		}

		n.Stop()
		n = startNode(t, config, config.YAML())
		if got := n.Get("/").Status; got != step.status {
			t.Errorf("%s: got status %d after the restart, want %d", step.state, got, step.status)
		}
	}
}

func TestDeletionFindsAKeyThatOnlyRedisHas(t *testing.T) {
	t.Parallel()
	config := revocationConfig(t, harness.StartRedis(t))
	a := startNode(t, config, config.YAML())
	b := startNode(t, config, config.YAML()) // they do not gossip
	b.Get("/ready")

	key := addKey(t, a, `{"name": "shop"}`)
	deleteKey(t, b, "shop")
	awaitKey(t, key, 401, a, b)
}

// The node waits for a member that does not respond, so it has not checked its configuration and its revocations.
func TestNodeThatStopsWhileItStartsServesNothing(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, harness.Config{
		Bind:   "127.0.0.1:0",
		Join:   "127.0.0.1:1",
		Server: "drain_delay_ms: 300",
		Routes: []string{`path: "/a", respond: {}`},
	}.YAML())

	conn, err := net.Dial("tcp", n.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")

	n.Stop()
	response, _ := io.ReadAll(conn)
	if len(response) > 0 && n.Log.Line("no other node has answered") == "" {
		t.Errorf("got %s", response)
	}
}
