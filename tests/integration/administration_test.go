package integration

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// The status of a change says how safe it is: 200 and 201 mean that Redis has it, 202 that it is in effect but not
// durable, and 503 that it was refused.
func TestKeysWorkWithoutRedisAndAfterRestart(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	config := nodeConfig(redis.Addr, privateRoute)
	nodes := harness.StartCluster(t, 2, config)

	stays := addKey(t, nodes[0], `{"name": "stays"}`)
	leaks := addKey(t, nodes[1], `{"name": "leaks"}`)
	waitForKeyStatus(t, leaks, 200, nodes...)
	waitForKeyStatus(t, stays, 200, nodes...)

	// Without Redis, a deletion reaches all nodes, but it is not durable.
	redis.Stop()
	deletion := expectAdmin(t, nodes[0], "DELETE /keys/leaks", "", 202)
	expectContains(t, "a deletion without Redis", deletion, `"durable": false`)
	waitForKeyStatus(t, leaks, 401, nodes...)

	// No new secret is issued, because it could get lost.
	expectAdmin(t, nodes[1], "POST /keys", `{"name": "late"}`, 503)
	expectAdmin(t, nodes[1], "POST /keys/stays/rotate", `{"overlap_s": 0}`, 503)

	// A new node gets the keys from its peers.
	joining := config
	joining.Join = nodes[0].Cluster().Own().Address
	nodes = append(nodes, startNode(t, joining))
	waitForKeyStatus(t, stays, 200, nodes...)

	// Redis comes back empty. A node whose breaker never opened may not have reconnected yet, and still responds 202.
	redis.Start()
	harness.WaitForRedis(t, nodes...)
	testutil.Eventually(t, "the deletion is durable", func() bool {
		return nodes[0].AdminRequest("DELETE", "/keys/leaks", "").Status == 200
	})
	// The revocation is only a probe that can be repeated. Once it is durable, the node issues secrets again.
	testutil.Eventually(t, "the second node can write to Redis", func() bool {
		return nodes[1].AdminRequest("POST", "/auth/revocations", `{"jti": "unrelated"}`).Status == 200
	})
	late := addKey(t, nodes[1], `{"name": "late"}`)

	// After all nodes have stopped, a new one finds the keys and the audit log in Redis.
	for _, node := range nodes {
		node.Stop()
	}
	node := startNode(t, config)

	node.Get("/private", "X-API-Key", stays).CheckStatus(t, "the key from before the outage", 200)
	node.Get("/private", "X-API-Key", late).CheckStatus(t, "the key from after the outage", 200)
	node.Get("/private", "X-API-Key", leaks).CheckStatus(t, "the deleted key", 401)
	expectContains(t, "the audit log", node.AdminRequest("GET", "/cluster", "").Body, `"action": "delete_key"`)

	// The list has the two remaining keys, sorted by name. The request above has set the last use of "late".
	var list struct {
		Keys []struct {
			Name       string
			LastUsedAt string `json:"last_used_at"`
		}
	}
	resp := node.AdminRequest("GET", "/keys", "")
	resp.JSON(t, &list)
	if len(list.Keys) != 2 || list.Keys[0].Name != "late" || list.Keys[0].LastUsedAt == "" {
		t.Errorf("got %s, want late and stays with their last use", resp.Body)
	}
	if strings.Contains(resp.Body, "sha256") {
		t.Errorf("the list shows hashes: %s", resp.Body)
	}
}

func TestAddedKeyHasScopeAndPlanAndStaysSecret(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, `
plans:
  default: [{quota: 5, per: month}]
  pro: [{quota: 777, per: month}]
routes:
  - path: /orders
    upstream: ${UPSTREAM}
    auth_required: true
    issuers: [api_keys]
    require: {scope: orders}
  - path: /public
    upstream: ${UPSTREAM}
`)
	config.Upstream = harness.StartUpstream(t).URL
	config.JWT = `secret: ""` // API keys are the only credentials
	node := startNode(t, config)

	key := addKey(t, node, `{"name": "shop", "scope": "orders", "claims": {"plan": "pro"}}`)
	other := addKey(t, node, `{"name": "other"}`)

	resp := node.Get("/orders", "X-API-Key", key)
	if resp.Status != 200 || !strings.Contains(resp.Header.Get("Ratelimit-Policy"), "q=777") {
		t.Errorf("got status %d and %v, want the plan pro", resp.Status, resp.Header)
	}
	if got := node.Get("/orders", "X-API-Key", other).Status; got != 403 {
		t.Errorf("a key without the scope: got status %d, want 403", got)
	}

	// Neither a valid key nor a deleted one reaches the upstream, even on a public route.
	deleteKey(t, node, "other")
	for _, headers := range [][]string{
		{"X-API-Key", key},
		{"Authorization", "Bearer " + key},
		{"X-API-Key", key, "Authorization", "Bearer " + key},
		{"X-API-Key", key, "X-API-Key", other},
	} {
		for _, path := range []string{"/orders", "/public"} {
			body := node.Get(path, headers...).Body // the upstream echoes the request
			if strings.Contains(body, key) || strings.Contains(body, other) {
				t.Errorf("%s with %s: the upstream has received a key: %s", path, headers[0], body)
			}
		}
	}

	// A value that is not a key of the gateway is passed on.
	received := nodetest.Received(t, node.Get("/public", "X-API-Key", "of-the-upstream"))
	if !slices.Equal(received.Headers["X-Api-Key"], []string{"of-the-upstream"}) {
		t.Errorf("the upstream has not received its own key: %v", received.Headers)
	}

	// Nor does the key appear in the log or on the cluster page.
	text := node.Log.String() + node.AdminRequest("GET", "/cluster", "").Body
	if strings.Contains(text, key) {
		t.Error("the log or the page contains the key")
	}
}

func TestInvalidKeyRequestsSayWhatIsWrong(t *testing.T) {
	t.Parallel()
	node := startNode(t, nodeConfig(harness.StartRedis(t).Addr, `
api_keys:
  - {name: file, hash: "`+nodetest.KeyHash("a")+`"}
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
`))

	tests := []struct {
		request, body string
		wantStatus    int
		wantText      string
	}{
		{request: "POST /keys", body: `{}`, wantStatus: 400, wantText: `"field":"name"`},
		{
			request:    "POST /keys",
			body:       `{"name": "a", "scopes": "b"}`,
			wantStatus: 400,
			wantText:   `unknown field \"scopes\"`,
		},
		{
			request:    "POST /keys",
			body:       `{"name": "a", "claims": {"rpm": 60}}`, // the value is not a string
			wantStatus: 400,
			wantText:   `"field":"claims`,
		},
		{
			request:    "POST /keys",
			body:       `{"name": "a", "expires_at": "2001-01-01T00:00:00Z"}`,
			wantStatus: 400,
			wantText:   "must be in the future",
		},
		{request: "PATCH /keys/a", body: `{"name": "b"}`, wantStatus: 400, wantText: `unknown field \"name\"`},
		// overlap_s is required. Its maximum is 366 days, and a page has at most 1000 keys.
		{request: "POST /keys/a/rotate", body: `{}`, wantStatus: 400, wantText: "must be from 0 to 31622400, got null"},
		{request: "GET /keys?limit=0", wantStatus: 400, wantText: "must be from 1 to 1000"},

		// No key has the name "a".
		{request: "DELETE /keys/a", wantStatus: 404, wantText: "no API key"},
		{request: "POST /keys/a/rotate", body: `{"overlap_s": 1}`, wantStatus: 404, wantText: "no API key"},

		// The admin API cannot change a key of the configuration file.
		{request: "POST /keys", body: `{"name": "file"}`, wantStatus: 409, wantText: "already exists"},
		{request: "DELETE /keys/file", wantStatus: 409, wantText: "in the configuration"},
		{request: "PATCH /keys/file", body: `{"scope": "a"}`, wantStatus: 409, wantText: "in the configuration"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.request, test.body), func(t *testing.T) {
			response := expectAdmin(t, node, test.request, test.body, test.wantStatus)
			expectContains(t, "the error", response, test.wantText)
		})
	}
}

func TestKeyChangesOfASingleNodeWithoutRedisAreDurable(t *testing.T) {
	t.Parallel()
	node := harness.StartCluster(t, 1, harness.Config{Token: adminToken})[0]

	addition := expectAdmin(t, node, "POST /keys", `{"name": "a"}`, 201)
	deletion := expectAdmin(t, node, "DELETE /keys/a", "", 200)

	expectContains(t, "the addition", addition, `"durable": true`)
	expectContains(t, "the deletion", deletion, `"durable": true`)
}

// The first node of a cluster has no cluster.join, like a single node. But the peer that it has lost may only be cut
// off, and still accept a deleted key. So the response to the deletion must not say that it is durable.
func TestNodeThatHasLostItsPeerIsNotAlone(t *testing.T) {
	t.Parallel()
	nodes := harness.StartProcesses(t, 2, harness.Config{Token: adminToken})
	addKey(t, nodes[0], `{"name": "shop"}`) // durable without Redis, because the peer has it

	nodes[1].Kill()
	harness.WaitForMembers(t, nodes[:1])

	resp := nodes[0].AdminRequest("DELETE", "/keys/shop", "")
	if resp.Status != 202 {
		t.Errorf("got %d %s, want 202", resp.Status, resp.Body)
	}
}

// Each kind of change is one line in the log of every node, and one row of the audit log on its cluster page.
func TestEveryChangeIsRecordedOnAllNodes(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	// The route has a backend, a cache and a limit for the steps to change. Its timeout plays no part.
	config := nodeConfig(harness.StartRedis(t).Addr, `
routes:
  - path: /a
    upstream: ${UPSTREAM}
    timeout_ms: 5001
    cache: {}
    rate_limit: {name: daily, quota: 9, per: month, key_by: global}
`)
	config.Upstream = upstream.URL
	nodes := harness.StartCluster(t, 2, config)
	first := nodes[0]

	// The administrator ann gets a token of her own on the first node, and makes all changes there.
	ann := fmt.Sprintf(`tokens: [{name: ann, hash: %q, role: admin}]`, nodetest.KeyHash("token-of-ann"))
	editConfigFile(t, first, "token:", ann+", token:")
	if err := first.Gateway.Reload(); err != nil {
		t.Fatal(err)
	}
	first.Token = "token-of-ann"
	first.Get("/a") // so that there is a token to refund

	// row is a row of the audit log. In the steps below, Old and New are regular expressions.
	type row struct{ ID, Action, Subject, Old, New string }
	steps := []struct {
		method, path, body string
		want               row
	}{
		{
			method: "POST",
			path:   "/cluster/breakers",
			body:   `{"backend": "` + upstream.Addr + `", "state": "open", "for_s": 600}`,
			want:   row{Action: "override_breaker", Subject: upstream.Addr, Old: "auto", New: "open for 600 s"},
		},
		{
			method: "POST",
			path:   "/limits/daily",
			body:   `{"return": 1}`,
			want:   row{Action: "return_tokens", Subject: "daily", Old: "1 used", New: "0 used, 1 refunded"},
		},
		{
			method: "POST",
			path:   "/cache/purge",
			body:   `{"route": "/a"}`,
			want:   row{Action: "purge", Subject: "route /a", Old: `\d URLs on this node`, New: "none"},
		},
		{
			method: "POST",
			path:   "/auth/revocations",
			body:   `{"user": "eve"}`,
			want:   row{Action: "revoke", Subject: "user eve", Old: "accepted", New: "revoked until 9999-.*"},
		},
		{
			method: "DELETE",
			path:   "/auth/revocations",
			body:   `{"user": "eve"}`,
			want:   row{Action: "delete_revocation", Subject: "user eve", Old: "revoked until .*", New: "accepted"},
		},
		{
			method: "POST",
			path:   "/keys",
			body:   `{"name": "shop", "scope": "a"}`,
			want:   row{Action: "add_key", Subject: "shop", Old: "none", New: "scope a; never expires"},
		},
		{
			method: "DELETE",
			path:   "/keys/shop",
			want:   row{Action: "delete_key", Subject: "shop", Old: "scope a; never expires", New: "none"},
		},
	}
	matches := func(pattern, text string) bool { return regexp.MustCompile("^" + pattern + "$").MatchString(text) }

	for i, step := range steps {
		if resp := first.AdminRequest(step.method, step.path, step.body); resp.Status > 299 {
			t.Fatalf("%s %s: got %d %s", step.method, step.path, resp.Status, resp.Body)
		}
		changes := i + 1
		want := step.want

		for _, node := range nodes {
			testutil.Eventually(t, "the node logs "+want.Action, func() bool {
				return strings.Count(node.Log.String(), "changed by an administrator") == changes
			})

			var page struct{ Changes []row }
			node.AdminRequest("GET", "/cluster", "").JSON(t, &page)
			if len(page.Changes) != changes {
				t.Fatalf("got the rows %+v, want %d", page.Changes, changes)
			}

			newest := page.Changes[0]
			if newest.Action != want.Action || newest.Subject != want.Subject {
				t.Errorf("got the action and the subject of %+v, want those of %+v", newest, want)
			}
			if !matches(want.Old, newest.Old) || !matches(want.New, newest.New) {
				t.Errorf("got the old and the new value of %+v, want those of %+v", newest, want)
			}
			expectContains(t, "the log line", node.Log.Line(newest.ID), `"who":"ann","address":"127.0.0.1"`)
		}
	}
}

// Bucket names appear on the cluster page, in the audit log and in Redis, so they must not contain API keys.
func TestLimitByHeaderDoesNotRevealKeys(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, nodeConfig(redis.Addr, `
routes:
  - path: /private
    auth_required: true
    respond: {status: 200}
    rate_limit: {name: a, key_by: "header:X-API-Key", quota: 1, per: month}
  - path: /bearer
    auth_required: true
    respond: {status: 200}
    rate_limit: {key_by: [ip, "header:authorization"], quota: 1, per: month}
`))
	key := addKey(t, node, `{"name": "shop"}`)
	other := addKey(t, node, `{"name": "other"}`)

	node.Get("/private", "X-API-Key", key).CheckStatus(t, "the first request of a key", 200)
	node.Get("/private", "X-API-Key", other).CheckStatus(t, "the first request of another key", 200)
	node.Get("/private", "X-API-Key", key).CheckStatus(t, "the second request of a key", 429)
	// The same through Authorization, in a composite bucket name. Only the names that this creates matter.
	for _, secret := range []string{key, other, key} {
		node.Get("/bearer", "Authorization", "Bearer "+secret)
	}

	page := node.AdminRequest("GET", "/cluster", "").Body
	names := fmt.Sprint(redis.Client.Keys(t.Context(), "*").Val())
	if strings.Contains(page, key) || strings.Contains(names, key) {
		t.Errorf("the page or Redis contains the key: %s", names)
	}

	// An operator finds the bucket by the first 16 bytes of the key's hash.
	hash := fmt.Sprintf("hash:%.16x", sha256.Sum256([]byte(key)))
	used := node.AdminRequest("GET", "/limits/a?key="+hash, "").Body
	if !strings.Contains(used, `"used": 1`) {
		t.Errorf("an operator cannot find the bucket %s: %s", hash, used)
	}
}

// Redis can be empty after a failover. A new node then waits for the keys of its peer before it serves a request, even
// if gossip is slow.
func TestNewNodeHasKeysThatRedisHasLost(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	first := startNode(t, config)
	key := addKey(t, first, `{"name": "shop"}`)

	gossip := harness.StartRelay(t, first.Cluster().Own().Address)
	gossip.SetFault(harness.Slow, 1) // delays every reply by 200 ms
	config.Join = gossip.Addr
	config.RedisMore = "key_prefix: empty" // under another prefix, Redis looks empty

	start := time.Now()
	second := harness.Start(t, config.YAML())
	got := second.Get("/private", "X-API-Key", key).Status

	// A starting node gives up waiting after some seconds, so a start that a busy machine has held up proves nothing.
	// It usually takes about a second, and the second one is slack.
	if got != 200 && time.Since(start) < 2*time.Second {
		t.Errorf("the first request got status %d, want 200", got)
	}
}

// A customer upgrades, and then replaces a secret. The quota belongs to the name, so its usage carries over.
func TestKeyKeepsItsUsageThroughUpgradeAndRotation(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, `
plans:
  default: [{key_by: user, quota: 1, per: month}]
  pro: [{key_by: user, quota: 3, per: month}]
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
`)
	node := startNodeWithRedis(t, config)
	getWith := func(secret string) harness.Response { return node.Get("/private", "X-API-Key", secret) }

	added := expectAdmin(t, node, "POST /keys", `{"name": "shop", "expires_at": "2100-01-01T00:00:00Z"}`, 201)
	expectContains(t, "the new key", added, `"durable": true`)
	first := secretIn(t, added)
	getWith(first).CheckStatus(t, "the default plan", 200)

	// A patch is validated, and changes only the fields that it names.
	mistyped := expectAdmin(t, node, "PATCH /keys/shop", `{"claims": {"plan": "por"}}`, 400)
	expectContains(t, "a mistyped plan", mistyped, `must be one of default, pro, got \"por\"`)
	upgraded := expectAdmin(t, node, "PATCH /keys/shop", `{"claims": {"plan": "pro"}}`, 200)
	expectContains(t, "the expiry after the upgrade", upgraded, "2100-01-01")
	// null removes the expiry, which the response would show between the claims and created_at.
	permanent := expectAdmin(t, node, "PATCH /keys/shop", `{"expires_at": null}`, 200)
	expectContains(t, "the plan, and no expiry behind it", permanent, "\"pro\"\n  },\n  \"created_at\"")

	// Both secrets work during the overlap, and share the two requests that are left of pro's three.
	rotated := expectAdmin(t, node, "POST /keys/shop/rotate", `{"overlap_s": 3600}`, 200)
	expectContains(t, "the rotated key", rotated, `"name": "shop"`)
	second := secretIn(t, rotated)
	getWith(first).CheckStatus(t, "the old secret during the overlap", 200)
	getWith(second).CheckStatus(t, "the new secret", 200)
	getWith(second).CheckStatus(t, "the fourth request of the name", 429)

	// A rotation without an overlap ends both earlier secrets for good.
	third := rotateKey(t, node, "shop", `{"overlap_s": 0}`)
	node.Stop()
	node = startNode(t, config)
	getWith(first).CheckStatus(t, "the first secret after a restart", 401)
	getWith(second).CheckStatus(t, "the second secret after a restart", 401)
	if got := getWith(third).Status; got == 401 { // a 429 is fine, because the quota is used up
		t.Error("the current secret is refused after a restart")
	}
}

// The answer comes when Redis has the change, so nothing is lost if the node dies in the same instant.
func TestDeletionSurvivesACrashRightAfterTheAnswer(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	node := harness.StartProcesses(t, 1, config)[0]
	key := addKey(t, node, `{"name": "shop"}`)

	deleteKey(t, node, "shop")
	node.Kill()

	node = startNode(t, config)
	waitForKeyStatus(t, key, 401, node)
	cluster := node.AdminRequest("GET", "/cluster", "").Body
	if !strings.Contains(cluster, `"action": "delete_key"`) {
		t.Errorf("the audit event is lost: %s", cluster)
	}
}

func TestBreakerOverrideSurvivesRestartOfAllNodes(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := nodeConfig(harness.StartRedis(t).Addr, `
routes:
  - {path: "/*", upstream: "${UPSTREAM}"}
`)
	config.Upstream = upstream.URL
	node := startNode(t, config)

	overrideAndRestart := func(state string) {
		t.Helper()
		body := fmt.Sprintf(`{"backend": %q, "state": %q, "for_s": 3600}`, upstream.Addr, state)
		expectAdmin(t, node, "POST /cluster/breakers", body, 200)
		node.Stop()
		node = startNode(t, config)
	}

	overrideAndRestart("open")
	node.Get("/").CheckStatus(t, "with an open breaker", 503)

	overrideAndRestart("auto")
	node.Get("/").CheckStatus(t, "after the end of the override", 200)
}

// Without gossip, a node learns of a new key only when it compares its keys with Redis, every 5 s. A deletion before
// that must not end in a 404.
func TestDeletionFindsAKeyThatOnlyRedisHas(t *testing.T) {
	t.Parallel()
	config := nodeConfig(harness.StartRedis(t).Addr, privateRoute)
	adder := startNode(t, config)
	deleter := startNode(t, config) // they share only Redis
	deleter.Get("/ready")           // returns once the node has loaded the keys, so it misses the next one

	key := addKey(t, adder, `{"name": "shop"}`)
	deleteKey(t, deleter, "shop")
	waitForKeyStatus(t, key, 401, adder, deleter)
}

// A starting node holds requests back for up to 10 s, until a member has told it the revocations. If it is stopped
// meanwhile, it must not serve them on its way out.
func TestNodeThatStopsWhileItStartsServesNothing(t *testing.T) {
	t.Parallel()
	node := harness.Start(t, harness.Config{
		Bind:   "127.0.0.1:0",
		Join:   "127.0.0.1:1",         // never responds
		Server: "drain_delay_ms: 300", // the stopping node serves requests for this long
		Sections: `
routes:
  - {path: /a, respond: {}}
`,
	}.YAML())

	conn, err := net.Dial("tcp", node.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n")

	node.Stop()

	response, _ := io.ReadAll(conn)
	hasGivenUpWaiting := node.Log.Line("no other node has answered") != "" // possible on a busy machine
	if len(response) > 0 && !hasGivenUpWaiting {
		t.Errorf("got %s, want no response", response)
	}
}
