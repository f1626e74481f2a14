package integration

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/gofiber/fiber/v3"

	library "github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const blockOfAcme = `{"claim": "org", "value": "acme", "for_s": 3600}`

// No limit and no route mentions the claim org. Each caller is served before the block, so its credential is cached.
func TestBlockOfAClaimHitsUsersHoweverIdentified(t *testing.T) {
	t.Parallel()

	// The authorization service and the middleware take the cookie as the claim org.
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", "ann")
		w.Header().Add("X-Org", "another")
		w.Header().Add("X-Org", r.Header.Get("Cookie"))
	})
	handlers := library.Middleware{
		"names": func(c fiber.Ctx) error {
			library.SetUser(c, "ann", map[string]string{"org": c.Get("Cookie")})
			return c.Next()
		},
		"responds": func(c fiber.Ctx) error { return c.SendString("served") },
	}
	config := proxiedConfig(harness.StartRedis(t).Addr, fmt.Sprintf(`
api_keys:
  - {name: acme, hash: %q, claims: {org: acme}}
  - {name: beta, hash: %q, claims: {org: beta}}
defaults: {auth_optional: true}
routes:
  - {path: /a, respond: {}}
  - {path: /names, respond: {}, middleware: [names]}
  - {path: /responds, respond: {}, middleware: [names, responds]}
  - path: /service
    respond: {}
    forward_auth: {url: %q, user_header: X-User, claims: {org: X-Org}, timeout_ms: 60000}
`, nodetest.KeyHash("key-of-acme"), nodetest.KeyHash("key-of-beta"), service))
	node := harness.StartWithMiddleware(t, config.YAML(), handlers)
	node.Token = config.Token
	harness.WaitForRedis(t, node)

	type caller struct{ name, path, header, value string }
	callersOf := func(org string) []caller {
		token := nodetest.TokenWith(t, map[string]any{"org": org})
		return []caller{
			{"a JWT", "/a", "Authorization", token},
			{"a list", "/a", "Authorization", nodetest.TokenWith(t, map[string]any{"org": []string{"another", org}})},
			{"a JWT whose user a middleware replaces", "/names", "Authorization", token},
			{"a key in the file", "/a", "X-API-Key", "key-of-" + org},
			{"a stored key", "/a", "X-API-Key", addKey(t, node, `{"name": "`+org+`2", "claims": {"org": "`+org+`"}}`)},
			{"a user of a middleware", "/names", "Cookie", org},
			{"a user of a middleware that responds", "/responds", "Cookie", org},
			{"a user of the service", "/service", "Cookie", org},
		}
	}
	expect := func(when string, callers []caller, want int) {
		t.Helper()
		for _, c := range callers {
			node.Get(c.path, c.header, c.value).CheckStatus(t, when+", "+c.name, want)
		}
	}
	acme := callersOf("acme")
	beta := callersOf("beta")
	expect("acme before the block", acme, 200)

	administer(t, node, "POST /blocks", blockOfAcme)
	expect("acme during the block", acme, 403)
	expect("beta during the block", beta, 200)

	administer(t, node, "DELETE /blocks", `{"claim": "org", "value": "acme"}`)
	expect("acme after the block", acme, 200)
}

func TestBlockOfAClaimReachesAllNodesAndSurvivesThem(t *testing.T) {
	t.Parallel()
	config := proxiedConfig(harness.StartRedis(t).Addr, `routes: [{path: /a, respond: {}, auth_required: true}]`)
	nodes := harness.StartCluster(t, 2, config)
	harness.WaitForRedis(t, nodes...)
	token := nodetest.TokenWith(t, map[string]any{"org": "acme"})

	administer(t, nodes[0], "POST /blocks", blockOfAcme)
	for _, node := range nodes {
		node.Get("/a", "Authorization", token).CheckProblem(t, 403, "blocked")
		node.Stop()
	}

	startNodeWithRedis(t, config).Get("/a", "Authorization", token).CheckProblem(t, 403, "blocked")
}

func TestBlockOfAClaimHitsQueuedRequests(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := proxiedConfig(harness.StartRedis(t).Addr, `
routes:
  - path: /a
    upstream: ${UPSTREAM}
    auth_optional: true
    rate_limit: {key_by: global, concurrency: 1, wait_ms: 600000}
`)
	config.Upstream = upstream.URL
	node := startNodeWithRedis(t, config)
	token := nodetest.TokenWith(t, map[string]any{"org": "acme"})

	// An anonymous request holds the only permit, so the request of acme waits.
	release := nodetest.HoldRequest(t, node, upstream, "/a")
	queued := make(chan harness.Response)
	go func() { queued <- node.Get("/a", "Authorization", token) }()
	testutil.Eventually(t, "the request is queued", nodetest.IsWaiting(node, 1))

	administer(t, node, "POST /blocks", blockOfAcme)
	release()

	(<-queued).CheckProblem(t, 403, "blocked")
}

func TestIncompleteBlockOfAClaimIsRefused(t *testing.T) {
	t.Parallel()
	node := startNodeWithRedis(t, proxiedConfig(harness.StartRedis(t).Addr, `routes: [{path: /a, respond: {}}]`))

	for body, want := range map[string]string{
		`{"claim": "org=acme", "for_s": 60}`:                            "must be the value to block",
		`{"value": "acme", "for_s": 60}`:                                "must be the name of a claim",
		`{"user": "ann", "value": "acme", "for_s": 60}`:                 "exactly one of address, user and claim",
		`{"user": "ann", "claim": "org", "value": "acme", "for_s": 60}`: "exactly one of address, user and claim",
		`{"claim": "org", "value": "acme"}`:                             "for_s",
	} {
		expectContains(t, body, expectAdmin(t, node, "POST /blocks", body, http.StatusBadRequest), want)
	}
}
