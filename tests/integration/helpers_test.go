package integration

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const adminToken = "a-token-for-the-tests"

// slowClients has the server settings for tests with so many clients that one may wait seconds for the CPU.
const slowClients = "drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000"

func revocationConfig(t *testing.T, redis *harness.Redis) harness.Config {
	t.Helper()
	return harness.Config{
		Redis:  redis.Addr,
		Token:  "a-token-for-the-admin-port",
		Bind:   "127.0.0.1:0",
		Routes: []string{`path: "/private", auth_required: true, respond: {status: 200}`},
	}
}

// callsConfig has one route with the limit "calls".
func callsConfig(redisAddr, limit string) harness.Config {
	return harness.Config{
		Token:  "a-token-for-the-admin-port",
		Server: "drain_delay_ms: 0, trusted_proxies: [127.0.0.1]",
		Redis:  redisAddr,
		More:   "plans: {default: [], pro: []}",
		Routes: []string{`path: /a, respond: {}, auth_optional: true, rate_limit: {name: calls, ` + limit + `}`},
	}
}

// inRedisCluster has the settings for [startRedisCluster], whose user has only the documented rights.
const inRedisCluster = `mode: cluster, username: gateway, password: secret, key_prefix: "rate:test"`

func startNode(t *testing.T, c harness.Config, text string) *harness.Node {
	t.Helper()
	n := harness.Start(t, text)
	n.Token = c.Token
	return n
}

// startCalls starts a node with [callsConfig].
func startCalls(t *testing.T, config harness.Config) *harness.Node {
	t.Helper()
	n := startNode(t, config, config.YAML())
	harness.WaitForRedis(t, n)
	return n
}

// edit replaces a part of a node's configuration file.
func edit(t *testing.T, n *harness.Node, old, replacement string) {
	t.Helper()
	text := readFile(t, n.File)
	if !strings.Contains(text, old) {
		t.Fatalf("no %q in the configuration:\n%s", old, text)
	}
	n.Replace(strings.Replace(text, old, replacement, 1))
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// waitForDivisor waits until the limiters know all nodes. They count them every 100 ms, and a node that loses Redis
// before that assumes that it is alone.
func waitForDivisor(t *testing.T, nodes []*harness.Node) {
	t.Helper()
	for _, n := range nodes {
		testutil.Eventually(t, n.Addr+" divides its limits by all nodes", func() bool {
			return n.Metrics().Sum("gateway_limiter_divisor") == float64(len(nodes))
		})
	}
}

// countAdmitted sends requests to the nodes in turn and returns how many were admitted. None may fail.
func countAdmitted(t *testing.T, nodes []*harness.Node, path string, requests int) (admitted int) {
	t.Helper()
	for i := range requests {
		switch resp := nodes[i%len(nodes)].Get(path); resp.Status {
		case 200:
			admitted++
		case 429:
		default:
			t.Errorf("%s: got status %d and %s, want 200 or 429", path, resp.Status, resp.Body)
		}
	}
	return admitted
}

// expectAdmin sends a request such as "POST /keys" to the admin port, checks the status and returns the body.
func expectAdmin(t *testing.T, n *harness.Node, request, body string, want int) string {
	t.Helper()

	method, path, _ := strings.Cut(request, " ")
	resp := n.For(t).AdminRequest(method, path, body)
	if resp.Status != want {
		t.Fatalf("%s: got %d %s, want %d", request, resp.Status, resp.Body, want)
	}

	return resp.Body
}

// administer sends a request such as "POST /blocks" to the admin port. It must succeed, and reach all nodes.
func administer(t *testing.T, n *harness.Node, request, body string) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")

	resp := n.AdminRequest(method, path, body)
	if resp.Status != http.StatusOK || strings.Contains(resp.Body, "unconfirmed") {
		t.Fatalf("%s %s: got %d %s", request, body, resp.Status, resp.Body)
	}
	return resp.Body
}

func addKey(t *testing.T, n *harness.Node, body string) string {
	t.Helper()
	var added struct{ Key string }
	resp := n.AdminRequest("POST", "/keys", body)
	resp.JSON(t, &added)
	if resp.Status != 201 {
		t.Fatalf("POST /keys %s: got %d %s", body, resp.Status, resp.Body)
	}
	return added.Key
}

func deleteKey(t *testing.T, n *harness.Node, name string) {
	t.Helper()
	if resp := n.AdminRequest("DELETE", "/keys/"+name, ""); resp.Status != 200 {
		t.Fatalf("DELETE /keys/%s: got %d %s", name, resp.Status, resp.Body)
	}
}

// awaitKey waits until all nodes respond to a key with this status.
func awaitKey(t *testing.T, key string, status int, nodes ...*harness.Node) {
	t.Helper()
	for i, n := range nodes {
		testutil.Eventually(t, fmt.Sprintf("node %d responds with status %d", i, status), func() bool {
			return n.Get("/private", "X-API-Key", key).Status == status
		})
	}
}

// decide revokes a token, or deletes that revocation.
func decide(t *testing.T, n *harness.Node, method string) {
	t.Helper()
	if resp := n.AdminRequest(method, "/auth/revocations", `{"jti": "stolen"}`); resp.Status != 200 {
		t.Fatalf("%s: got %d %s", method, resp.Status, resp.Body)
	}
}

// expectStatus waits until all nodes respond to the token with this status.
func expectStatus(t *testing.T, status int, nodes ...*harness.Node) {
	t.Helper()
	token := harness.SignToken(t, "HS256", harness.Secret, map[string]any{
		"iss": "api-gateway",
		"sub": "alice",
		"jti": "stolen",
		"exp": time.Now().Add(time.Hour).Unix(),
	})

	for i, n := range nodes {
		testutil.Eventually(t, fmt.Sprintf("node %d responds with status %d", i, status), func() bool {
			return n.Get("/private", "Authorization", "Bearer "+token).Status == status
		})
	}
}

// callAs sends requests for a user with a plan, and returns the last response.
func callAs(t *testing.T, n *harness.Node, user, plan string, requests int) (last harness.Response) {
	t.Helper()
	claims := map[string]any{"iss": "api-gateway", "sub": user, "plan": plan, "exp": time.Now().Add(time.Hour).Unix()}
	for range requests {
		last = n.Get("/a", "Authorization", "Bearer "+harness.SignToken(t, "HS256", harness.Secret, claims))
	}
	return last
}

// expectServed sends 30 requests for a user to the nodes in turn, and checks how many are served.
func expectServed(t *testing.T, nodes []*harness.Node, user, plan string, want int) {
	t.Helper()

	served := 0
	for i := range 30 {
		if callAs(t, nodes[i%len(nodes)], user, plan, 1).Status == http.StatusOK {
			served++
		}
	}
	if served != want {
		t.Errorf("%s: %d requests were served, want %d", user, served, want)
	}
}

// usageList is the response of GET /limits/NAME/usage.
type usageList struct {
	Period, Warning   string
	Provisional, More bool
	CountingSince     time.Time `json:"counting_since"`
	Callers           []struct {
		Key, Limit string
		Used       int
	}
}

// listUsage returns the usage of the limit "calls".
func listUsage(tb testing.TB, n *harness.Node, query string) (list usageList) {
	tb.Helper()
	resp := n.For(tb).AdminRequest(http.MethodGet, "/limits/calls/usage?"+query, "")
	if resp.Status != http.StatusOK {
		tb.Fatalf("%s: got %d %s, want 200", query, resp.Status, resp.Body)
	}
	resp.JSON(tb, &list)
	return list
}

func (l usageList) counts() map[string]int {
	counts := map[string]int{}
	for _, caller := range l.Callers {
		counts[caller.Key] += caller.Used
	}
	return counts
}

func (l usageList) String() string {
	var rows []string
	for _, caller := range l.Callers {
		rows = append(rows, fmt.Sprint(caller.Key, " ", caller.Used))
	}
	return strings.Join(rows, ", ")
}

func newRedisClient(t *testing.T, c redisclient.Config) *redisclient.Client {
	t.Helper()
	c.TimeoutMS = noTimeout
	client, err := redisclient.New(c, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func redisAt(addr string) redisclient.Config {
	c := redisclient.DefaultConfig()
	c.Addrs = []string{addr}
	c.TimeoutMS = longTimeout
	return c
}

// reliableRedisAt is for tests that count exactly, so that no call may time out when the machine stalls.
func reliableRedisAt(addr string) redisclient.Config {
	c := redisAt(addr)
	c.TimeoutMS = noTimeout
	return c
}

// requireRedisSetting skips the test if redis-server is missing, too old or built without a feature.
func requireRedisSetting(t *testing.T, part, setting string) {
	t.Helper()
	harness.Require(t, part, "redis-server")
	cmd := exec.Command(harness.RedisProgram(), "-")
	cmd.Stdin = strings.NewReader(setting + " 0\nend-of-test 0\n") // stops at the first unknown setting
	if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "end-of-test") {
		harness.NotRun(t, part, "redis-server without "+setting)
	}
}

// waitForReplica waits until the replica of a server has everything that was written so far.
func waitForReplica(t *testing.T, server *harness.Redis, key string) {
	t.Helper()
	testutil.Eventually(t, "the replica is up to date", func() bool {
		pipe := server.Client.Pipeline() // WAIT covers the writes of its own connection
		pipe.Set(t.Context(), key, "", time.Minute)
		replicas := pipe.Do(t.Context(), "wait", 1, 100)
		_, err := pipe.Exec(t.Context())
		n, _ := replicas.Int()
		return err == nil && n > 0
	})
}

// captures returns the first group of every match of a pattern.
func captures(pattern, text string) (groups []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}
