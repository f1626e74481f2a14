package integration

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// In docs/operate/redis.md, the ACL rules of each Redis user follow these words.
const (
	rightsOfGateway  = "ACL SETUSER gateway on >PASSWORD "
	rightsInCluster  = "on every server, and add `"
	rightsWithBraces = "In the ACL, write\n`"
	rightsOfSentinel = "On the sentinels, the user needs\n`"
)

// documentedRights returns the ACL rules that follow a text in docs/operate/redis.md.
func documentedRights(t *testing.T, after string) string {
	t.Helper()
	_, rights, found := strings.Cut(readFile(t, "../../docs/operate/redis.md"), after)
	if !found {
		t.Fatalf("docs/operate/redis.md does not contain %q", after)
	}
	return rights[:strings.IndexAny(rights, "`\n")]
}

// addRedisUser creates the user "gateway" with the password "secret". The test fails if the user needs more
// permissions.
func addRedisUser(t *testing.T, server *harness.Redis, rights string) {
	t.Helper()
	setRedisUser(t, server, "gateway on >secret "+rights)

	t.Cleanup(func() {
		for _, denied := range server.Client.ACLLog(context.Background(), 10).Val() {
			t.Errorf("%s has denied the %s %s", server.Addr, denied.Reason, denied.Object)
		}
	})
}

// Everything that uses Redis works with the documented ACL rules, and needs all of them. The test uses each feature
// once. [addRedisUser] fails it if Redis has denied anything.
func TestDocumentedRedisRightsAreEnoughAndAllNeeded(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "rights in Redis")
	redis := harness.StartRedis(t)
	rights := documentedRights(t, rightsOfGateway)
	addRedisUser(t, redis, rights)

	upstream := harness.StartUpstream(t)
	config := nodeConfig(redis.Addr, `
routes:
  - path: /a
    respond: {status: 200}
    rate_limit:
      - {key_by: ip, rps: 100}
      - {key_by: ip, quota: 5, per: month}
  - path: /b
    upstream: ${UPSTREAM}
    rate_limit: {key_by: ip, concurrency: 1}
  - path: /queue
    respond: {status: 200}
    rate_limit: {key_by: ip, rate: 200, per: day, burst: 1, wait_ms: 600000}
  - path: /permits
    upstream: ${UPSTREAM}
    rate_limit: {key_by: ip, concurrency: 1, wait_ms: 600000}
`)
	config.Upstream = upstream.URL
	config.RedisMore = "username: gateway, password: secret"

	first := startNode(t, config)
	config.Join = first.Cluster().Own().Address
	second := startNode(t, config)
	harness.WaitForRedis(t, first, second)

	// Revocations and API keys, and a forged entry, which the nodes delete.
	revokeStolenToken(t, first)
	addKey(t, first, `{"name": "shop"}`)
	first.AdminRequest("GET", "/keys", "") // reads when the keys were last used
	revocations := redis.Client.Keys(t.Context(), "*:map:revocations:*").Val()[0]
	redis.Client.HSet(t.Context(), revocations, "", "1", "forged", "x") // a wrong digest in "" makes nodes read all

	// A rate, a quota with its list of callers, and a concurrency limit.
	first.Get("/a")
	redis.Client.ScriptFlush(t.Context()) // as after a restart of Redis
	second.Get("/a")
	expectAdmin(t, second, "GET /limits/"+url.PathEscape("/a|ip/quota-month")+"/usage", "", 200)
	second.Get("/b").CheckStatus(t, "/b", 200)

	// A request leaves the queue of a rate limit. The other nodes get a message about that. The first request takes the
	// only token, and the next one is due in 432 s, which is within wait_ms.
	first.Get("/queue")
	queued, _ := nodetest.Dial(t, first, "GET /queue HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "a request waits for a token", nodetest.IsWaiting(first, 1))
	_ = queued.Close()

	// A permit passes from one request to a queued one.
	upstream.Fail("delay_ms=600000") // so a request holds its permit until its client leaves
	served := upstream.Count()
	holder, _ := nodetest.Dial(t, second, "GET /permits HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "a request holds the permit", func() bool { return upstream.Count() > served })
	next, _ := nodetest.Dial(t, second, "GET /permits HTTP/1.1\r\nHost: a\r\n\r\n")
	testutil.Eventually(t, "a request waits for the permit", nodetest.IsWaiting(second, 1))
	_ = holder.Close()
	testutil.Eventually(t, "the queued request gets the permit", func() bool { return upstream.Count() > served+1 })
	_ = next.Close()

	// A third node takes the lock for ordering a certificate.
	config.Join = second.Cluster().Own().Address
	config.Server = `drain_delay_ms: 0, tls: {acme: {domains: [a.example], directory_url: "https://127.0.0.1:1/"}}`
	third := startNode(t, config)
	nodetest.WaitForLog(t, third, "cannot get a certificate")
	third.Stop()

	// No right is superfluous: Redis has run each command that the rules allow with a plus.
	for _, command := range captures(`\+(\S+)`, rights) {
		if command == "script|load" {
			continue // a node uses it only when it starts, and on a busy machine it gives up
		}
		testutil.Eventually(t, command+" is used", func() bool {
			return strings.Contains(redis.Info("commandstats"), "cmdstat_"+command+":")
		})
	}

	// The rules allow only keys with this prefix.
	for _, key := range redis.Client.Keys(t.Context(), "*").Val() {
		if !strings.HasPrefix(key, "gateway:") {
			t.Errorf("the key %q does not begin with the prefix", key)
		}
	}
}
