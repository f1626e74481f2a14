package integration

import (
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// In docs/operate/redis.md, the ACL rules of each Redis user follow these words.
const (
	rightsOfGateway  = "ACL SETUSER gateway on >PASSWORD "
	rightsInCluster  = "on every server, and add `"
	rightsOfSentinel = "On the sentinels, the user needs\n`"
)

func documentedRights(t *testing.T, after string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/operate/redis.md")
	if err != nil {
		t.Fatal(err)
	}

	_, rights, found := strings.Cut(string(page), after)
	if !found {
		t.Fatalf("docs/operate/redis.md does not contain %q", after)
	}
	return rights[:strings.IndexAny(rights, "`\n")]
}

// addRedisUser creates the user "gateway" with the password "secret". The test fails if the user needs more
// permissions.
func addRedisUser(t *testing.T, server *harness.Redis, rights string) {
	t.Helper()
	args := []any{"acl", "setuser", "gateway", "on", ">secret"}
	for _, right := range strings.Fields(rights) {
		args = append(args, right)
	}
	if err := server.Client.Do(t.Context(), args...).Err(); err != nil {
		t.Fatalf("%q: %v", rights, err)
	}

	t.Cleanup(func() {
		for _, denied := range server.Client.ACLLog(context.Background(), 10).Val() {
			t.Errorf("%s has denied the %s %s", server.Addr, denied.Reason, denied.Object)
		}
	})
}

// Everything that uses Redis works with the documented ACL rules, and needs all of them.
func TestDocumentedRedisRights(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	redis := harness.StartRedis(t)
	rights := documentedRights(t, rightsOfGateway)
	addRedisUser(t, redis, rights)

	upstream := harness.StartUpstream(t)
	c := harness.Config{
		Redis:     redis.Addr,
		RedisMore: "username: gateway, password: secret",
		Bind:      "127.0.0.1:0",
		Token:     "a-token-for-the-admin-port",
		Routes: []string{
			`path: "/a", respond: {status: 200}, rate_limit: [{key_by: ip, rps: 100}, {key_by: ip, quota: 5, per: month}]`,
			fmt.Sprintf(`path: "/b", upstream: %q, rate_limit: {key_by: ip, concurrency: 1}`, upstream.URL),
			`path: "/queue", respond: {status: 200}, rate_limit: {key_by: ip, rate: 200, per: day, burst: 1, wait_ms: 600000}`,
			fmt.Sprintf(`path: "/permits", upstream: %q, `+
				`rate_limit: {key_by: ip, concurrency: 1, wait_ms: 600000}`, upstream.URL),
		},
	}

	start := func(server string) *harness.Node {
		c.Server = server
		n := startNode(t, c, c.YAML())
		c.Join = n.Cluster().Own().Address
		return n
	}
	first := start("")
	second := start("")
	harness.WaitForRedis(t, first, second)

	decide(t, first, "POST")
	addKey(t, first, `{"name": "shop"}`)
	first.AdminRequest("GET", "/keys", "")
	revocations := redis.Client.Keys(t.Context(), "*:map:revocations:*").Val()[0]
	redis.Client.HSet(t.Context(), revocations, "", "1", "forged", "x") // the nodes delete it

	first.Get("/a")
	redis.Client.ScriptFlush(t.Context()) // as after a restart of Redis
	second.Get("/a")
	expectAdmin(t, second, "GET /limits/%2Fa%7Cip%2Fquota-month/usage", "", 200)
	if got := second.Get("/b").Status; got != 200 {
		t.Errorf("got status %d, want 200", got)
	}

	send := func(n *harness.Node, path string, hasArrived func() bool) net.Conn {
		client, err := net.Dial("tcp", n.Addr)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(client, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
		testutil.Eventually(t, "a request for "+path+" has arrived", hasArrived)
		return client
	}
	isQueuedAt := func(n *harness.Node) func() bool {
		return func() bool { return n.Metrics().Sum("gateway_limiter_waiting_requests") == 1 }
	}

	first.Get("/queue")
	queued := send(first, "/queue", isQueuedAt(first))
	_ = queued.Close() // the other nodes get a message, because the request has left the queue

	upstream.Fail("delay_ms=600000")
	served := upstream.Count()
	holder := send(second, "/permits", func() bool { return upstream.Count() > served })
	next := send(second, "/permits", isQueuedAt(second))
	_ = holder.Close()
	testutil.Eventually(t, "the queued request gets the permit", func() bool { return upstream.Count() > served+1 })
	_ = next.Close()

	third := start(`drain_delay_ms: 0, tls: {acme: {domains: [a.example], directory_url: "https://127.0.0.1:1/"}}`)
	testutil.Eventually(t, "the node orders a certificate", func() bool {
		return len(redis.Client.Keys(t.Context(), "*:lock:*").Val()) > 0
	})
	third.Stop()

	for _, command := range regexp.MustCompile(`\+\S+`).FindAllString(rights, -1) {
		if command == "+script|load" {
			continue // a node uses it only when it starts, and on a busy machine it gives up
		}
		testutil.Eventually(t, command+" is used", func() bool {
			return strings.Contains(redis.Info("commandstats"), "cmdstat_"+command[1:]+":")
		})
	}

	for _, key := range redis.Client.Keys(t.Context(), "*").Val() {
		if !strings.HasPrefix(key, "gateway:") {
			t.Errorf("the key %q does not begin with the prefix", key)
		}
	}
}
