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

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/go-api-gateway-pro/gateway/internal/redisclient"
	"github.com/go-api-gateway-pro/gateway/proxy/breaker"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// adminToken is the token of the admin port, for the nodes that have one.
const adminToken = "a-token-for-the-tests"

// slowClients has the server settings for tests with so many clients that one may wait seconds for the CPU.
const slowClients = "drain_delay_ms: 0, read_timeout_ms: 60000, write_timeout_ms: 60000"

// privateRoute responds 200 to a valid token or API key. [waitForKeyStatus] and [waitForStolenTokenStatus] need it.
const privateRoute = `
routes:
  - {path: /private, auth_required: true, respond: {status: 200}}
`

// nodeConfig returns the configuration of a node with these sections, an admin token and a gossip port. The node has no
// Redis if redisAddr is [noRedis]. Nodes gossip with each other only if the test sets Join or starts them as a cluster.
func nodeConfig(redisAddr, sections string) harness.Config {
	return harness.Config{Redis: redisAddr, Token: adminToken, Bind: "127.0.0.1:0", Sections: sections}
}

// These name arguments that would otherwise be empty strings.
const (
	noRedis = ""
	noPlan  = ""
)

// limitConfig returns the configuration of a node with the route /a, which has this rate_limit and also serves
// anonymous clients. The plans default and pro exist, but have no limits of their own. The node trusts X-Forwarded-For.
func limitConfig(redisAddr, rateLimit string) harness.Config {
	return proxiedConfig(redisAddr, `
plans: {default: [], pro: []}
routes:
  - path: /a
    respond: {}
    auth_optional: true
    rate_limit: `+rateLimit)
}

// proxiedConfig returns the configuration of a node that has these sections and an admin token, and that trusts
// X-Forwarded-For.
func proxiedConfig(redisAddr, sections string) harness.Config {
	return harness.Config{
		Token:    adminToken,
		Server:   "drain_delay_ms: 0, trusted_proxies: [127.0.0.1]",
		Redis:    redisAddr,
		Sections: sections,
	}
}

// inRedisCluster has the settings for [startRedisCluster], whose user has only the documented rights.
const inRedisCluster = `mode: cluster, username: gateway, password: secret, key_prefix: "rate:test"`

// startNode starts a node whose AdminRequest sends the admin token.
func startNode(t *testing.T, config harness.Config) *harness.Node {
	t.Helper()
	node := harness.Start(t, config.YAML())
	node.Token = config.Token
	return node
}

// startNodeFromYAML is like [startNode], for the text of a file that has [adminToken].
func startNodeFromYAML(t *testing.T, file string) *harness.Node {
	t.Helper()
	node := harness.Start(t, file)
	node.Token = adminToken
	return node
}

// startNodeWithClock is like [startNode], but the node reads the time from clock.
func startNodeWithClock(t *testing.T, config harness.Config, clock *testutil.Clock) *harness.Node {
	t.Helper()
	node := harness.StartWithClock(t, config.YAML(), clock.Now)
	node.Token = config.Token
	return node
}

// startNodeWithRedis is like [startNode], and waits until the node uses Redis for its limits.
func startNodeWithRedis(t *testing.T, config harness.Config) *harness.Node {
	t.Helper()
	node := startNode(t, config)
	harness.WaitForRedis(t, node)
	return node
}

// editConfigFile replaces the first occurrence of a text in a node's configuration file. The node reloads by itself.
func editConfigFile(t *testing.T, node *harness.Node, old, replacement string) {
	t.Helper()
	text := readFile(t, node.File)
	if !strings.Contains(text, old) {
		t.Fatalf("no %q in the configuration:\n%s", old, text)
	}
	node.Replace(strings.Replace(text, old, replacement, 1))
}

// readFile returns the text of a file that must exist.
func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// writeFile creates or overwrites a file.
func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// adminEnv returns the environment in which the command line administers a node.
func adminEnv(node *harness.Node) []string {
	return []string{"GATEWAY_ADMIN=" + node.Admin, "ADMIN_TOKEN=" + node.Token}
}

// expectContains checks that a text contains all parts. what names the text in the failure.
func expectContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s: got %s, want it to contain %s", what, text, part)
		}
	}
}

// waitForDivisor waits until the limiters know all nodes. They count them every 100 ms, and a node that loses Redis
// before that assumes that it is alone.
func waitForDivisor(t *testing.T, nodes []*harness.Node) {
	t.Helper()
	for _, node := range nodes {
		testutil.Eventually(t, node.Addr+" divides its limits by all nodes", func() bool {
			return node.Metrics().Sum("gateway_limiter_divisor") == float64(len(nodes))
		})
	}
}

// countAdmitted sends requests to the nodes in turn and returns how many were admitted. It fails the test if a status
// is neither 200 nor 429.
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
//
// The status of a change is 200 or 201 if the change is durable, because Redis or the disks have it. It is 202 if
// the change is in effect but not durable, and 503 if the node refuses to make it.
func expectAdmin(t *testing.T, node *harness.Node, request, body string, want int) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")

	resp := node.For(t).AdminRequest(method, path, body)
	if resp.Status != want {
		t.Fatalf("%s %s: got %d %s, want %d", request, body, resp.Status, resp.Body, want)
	}
	return resp.Body
}

// administer sends a request such as "POST /overrides" to the admin port, and returns the body. It fails the test
// unless the status is 200 and all nodes have confirmed the change. So the change is in effect everywhere when it
// returns.
func administer(t *testing.T, node *harness.Node, request, body string) string {
	t.Helper()
	response := expectAdmin(t, node, request, body, http.StatusOK)
	if strings.Contains(response, "unconfirmed") {
		t.Fatalf("%s %s: got %s, want that all nodes have confirmed it", request, body, response)
	}
	return response
}

// addKey adds an API key, which must be durable, and returns its secret.
func addKey(t *testing.T, node *harness.Node, body string) string {
	t.Helper()
	return secretIn(t, expectAdmin(t, node, "POST /keys", body, http.StatusCreated))
}

// rotateKey gives an API key a new secret, which must be durable, and returns it.
func rotateKey(t *testing.T, node *harness.Node, name, body string) string {
	t.Helper()
	return secretIn(t, expectAdmin(t, node, "POST /keys/"+name+"/rotate", body, http.StatusOK))
}

// secretIn returns the secret of an API key in a response of the admin port.
func secretIn(t *testing.T, body string) string {
	t.Helper()
	var response struct{ Key string }
	harness.Response{Body: body}.JSON(t, &response)
	return response.Key
}

// deleteKey deletes an API key. The deletion must be durable.
func deleteKey(t *testing.T, node *harness.Node, name string) {
	t.Helper()
	expectAdmin(t, node, "DELETE /keys/"+name, "", http.StatusOK)
}

// waitForKeyStatus waits until all nodes respond with this status to a request for /private with an API key.
func waitForKeyStatus(t *testing.T, key string, status int, nodes ...*harness.Node) {
	t.Helper()
	for i, node := range nodes {
		testutil.Eventually(t, fmt.Sprintf("node %d responds with status %d", i, status), func() bool {
			return node.Get("/private", "X-API-Key", key).Status == status
		})
	}
}

// revokeStolenToken revokes the token whose ID is "stolen". The revocation must be durable.
func revokeStolenToken(t *testing.T, node *harness.Node) {
	t.Helper()
	expectAdmin(t, node, "POST /auth/revocations", `{"jti": "stolen"}`, http.StatusOK)
}

// deleteRevocation undoes [revokeStolenToken]. The deletion must be durable.
func deleteRevocation(t *testing.T, node *harness.Node) {
	t.Helper()
	expectAdmin(t, node, "DELETE /auth/revocations", `{"jti": "stolen"}`, http.StatusOK)
}

// waitForStolenTokenStatus waits until all nodes respond with this status to a request for /private with the token
// whose ID is "stolen". It is valid unless [revokeStolenToken] has revoked it.
func waitForStolenTokenStatus(t *testing.T, status int, nodes ...*harness.Node) {
	t.Helper()
	token := nodetest.TokenWith(t, map[string]any{"sub": "alice", "jti": "stolen"})

	for i, node := range nodes {
		testutil.Eventually(t, fmt.Sprintf("node %d responds with status %d", i, status), func() bool {
			return node.Get("/private", "Authorization", token).Status == status
		})
	}
}

// getAs requests /a from 127.0.0.1, with a token that has the user as its subject and the plan as its claim "plan".
func getAs(t *testing.T, node *harness.Node, user, plan string) harness.Response {
	t.Helper()
	return node.Get("/a", "Authorization", nodetest.TokenWith(t, map[string]any{"sub": user, "plan": plan}))
}

// sendRequests repeats [getAs], and returns the last response.
func sendRequests(t *testing.T, node *harness.Node, count int, user, plan string) (last harness.Response) {
	t.Helper()
	for range count {
		last = getAs(t, node, user, plan)
	}
	return last
}

// expectServedOutOf30 sends 30 requests for /a as a user, to the nodes in turn, and checks how many get a 200.
func expectServedOutOf30(t *testing.T, nodes []*harness.Node, user, plan string, want int) {
	t.Helper()

	served := 0
	for i := range 30 {
		if getAs(t, nodes[i%len(nodes)], user, plan).Status == http.StatusOK {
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
	Callers           []usageRow
}

// usageRow is what one caller has used.
type usageRow struct {
	Key, Limit string
	Used       int
}

// listUsage returns the usage of the limit "calls", which is what its callers are billed for. The list begins with the
// heaviest caller. The test fails unless the status is 200.
func listUsage(tb testing.TB, node *harness.Node, query string) (list usageList) {
	tb.Helper()
	resp := node.For(tb).AdminRequest(http.MethodGet, "/limits/calls/usage?"+query, "")
	if resp.Status != http.StatusOK {
		tb.Fatalf("%s: got %d %s, want 200", query, resp.Status, resp.Body)
	}
	resp.JSON(tb, &list)
	return list
}

// counts returns the used tokens by caller.
func (l usageList) counts() map[string]int {
	counts := map[string]int{}
	for _, caller := range l.Callers {
		counts[caller.Key] += caller.Used
	}
	return counts
}

// String returns the callers and their used tokens in the order of the list, as in "ann 3, bob 2".
func (l usageList) String() string {
	var rows []string
	for _, caller := range l.Callers {
		rows = append(rows, fmt.Sprint(caller.Key, " ", caller.Used))
	}
	return strings.Join(rows, ", ")
}

// expectUsage checks the current usage of the limit "calls". want is in the form of [usageList.String].
func expectUsage(t *testing.T, node *harness.Node, want string) {
	t.Helper()
	if got := listUsage(t, node, "").String(); got != want {
		t.Errorf("got the usage %q, want %q", got, want)
	}
}

// newRedisClient returns a client whose calls do not time out, and closes it when the test ends.
func newRedisClient(t *testing.T, config redisclient.Config) *redisclient.Client {
	t.Helper()
	config.TimeoutMS = noTimeout
	client, err := redisclient.New(config, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// redisAt returns the settings for a single server, with a timeout of a second, the longest that a file allows.
func redisAt(addr string) redisclient.Config {
	config := redisclient.DefaultConfig()
	config.Addrs = []string{addr}
	config.TimeoutMS = longTimeout
	return config
}

// reliableRedisAt is like [redisAt] with a timeout of a minute. It is for tests that count exactly, so that no call may
// time out when the machine stalls.
func reliableRedisAt(addr string) redisclient.Config {
	config := redisAt(addr)
	config.TimeoutMS = noTimeout
	return config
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

// waitForReplica waits until the replica of a server has everything that was written so far. It writes key to find out.
func waitForReplica(t *testing.T, server *harness.Redis, key string) {
	t.Helper()
	testutil.Eventually(t, "the replica is up to date", func() bool {
		pipe := server.Client.Pipeline() // WAIT covers the writes of its own connection
		pipe.Set(t.Context(), key, "", time.Minute)
		replicas := pipe.Do(t.Context(), "wait", 1, 100)
		_, err := pipe.Exec(t.Context())
		count, _ := replicas.Int()
		return err == nil && count > 0
	})
}

// captures returns the first group of every match of a pattern.
func captures(pattern, text string) (groups []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}

// gatherMetrics returns the current metrics of a registry.
func gatherMetrics(t *testing.T, registry *prometheus.Registry) harness.Samples {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	var text strings.Builder
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(&text, family); err != nil {
			t.Fatal(err)
		}
	}
	return harness.ParseMetrics(text.String())
}

// openBreaker adds a backend to a group, and opens its breaker with five failures, the default threshold.
func openBreaker(group *breaker.Group, name string) {
	backend := group.Add(breaker.Backend{Name: name, Config: breaker.DefaultConfig()})
	for range breaker.DefaultConfig().Failures {
		ticket, _ := backend.Admit()
		backend.Done(ticket, breaker.Failure)
	}
}

// openedBy returns the nodes that have opened a breaker, as far as a group knows.
func openedBy(group *breaker.Group) (nodes []string) {
	for _, status := range group.Status() {
		nodes = append(nodes, status.By...)
	}
	return nodes
}

// setRedisUser runs ACL SETUSER with a name and rules, as in "default -scan".
func setRedisUser(t *testing.T, server *harness.Redis, nameAndRules string) {
	t.Helper()
	args := []any{"acl", "setuser"}
	for word := range strings.FieldsSeq(nameAndRules) {
		args = append(args, word)
	}
	if err := server.Client.Do(t.Context(), args...).Err(); err != nil {
		t.Fatalf("ACL SETUSER %s: %v", nameAndRules, err)
	}
}
