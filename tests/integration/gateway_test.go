package integration

import (
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// These are patterns for [checkHeaderPatterns].
const (
	anHour = `^3\d{3}$` // 3600 s, with slack down to 3000 for the time that a slow machine needs
	absent = `^$`
)

// checkHeaderPatterns matches headers with regular expressions.
func checkHeaderPatterns(t *testing.T, resp harness.Response, want map[string]string) {
	t.Helper()
	for name, pattern := range want {
		if got := resp.Header.Get(name); !regexp.MustCompile(pattern).MatchString(got) {
			t.Errorf("%s is %q, want %s", name, got, pattern)
		}
	}
}

// Each user has a bucket in Redis. Programs that use redis_rate, which begins all keys with "rate:", share it.
func TestUserRateLimitIsSharedWithRedisRate(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	node := startNode(t, harness.Config{
		Redis:     redis.Addr,
		RedisMore: `key_prefix: "rate:gateway"`,
		Sections: `
routes:
  - path: "/users/*"
    respond: {}
    auth_required: true
    rate_limit: {rate: 20, per: hour, burst: 100000, key_by: user, strict: true}
`,
	})
	const burst = 100_000 // as above; more than this test can send

	statusOf := func(user string) int {
		return node.Get("/users/7", "Authorization", "Bearer "+harness.Token(t, user)).Status
	}
	takeWithRedisRate := func(user string, tokens int) (left int) {
		key := "gateway:{/users/*|user/hour:" + user + "}" // prefix, limit, user
		limit := redis_rate.Limit{Rate: 20, Burst: burst, Period: time.Hour}
		got, err := redis_rate.NewLimiter(redis.Client).AllowAtMost(t.Context(), key, limit, tokens)
		if err != nil {
			t.Fatal(err)
		}
		return got.Remaining
	}
	tokensLeftFor := func(user string) int { return takeWithRedisRate(user, 0) }

	// redis_rate takes all of ada's tokens. Then the other direction: the node takes tokens of eve.
	takeWithRedisRate("ada", burst)
	testutil.Eventually(t, "the node sees that redis_rate has emptied the bucket", func() bool {
		return statusOf("ada") == 429
	})

	testutil.Eventually(t, "redis_rate sees the requests of another user", func() bool {
		return statusOf("eve") == 200 && tokensLeftFor("eve") < burst-1 // redis_rate may round one token off
	})
}

// startWithUserAndGlobalLimit runs a node with Redis. It admits 20 requests in all, and 3 of each user for /users/*.
// Both limits refill one token an hour.
func startWithUserAndGlobalLimit(t *testing.T) (*harness.Node, *harness.Upstream) {
	t.Helper()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	node := startNodeWithRedis(t, harness.Config{
		Redis:     redis.Addr,
		RedisMore: `key_prefix: "rate:gateway"`,
		Upstream:  upstream.URL,
		Sections: `
global_rate_limit: {rate: 1, per: hour, burst: 20}
routes:
  - path: "/users/*"
    upstream: ${UPSTREAM}
    auth_required: true
    rate_limit: {rate: 1, per: hour, burst: 3, key_by: user}
  - path: "/free/*"
    upstream: ${UPSTREAM}
`,
	})
	return node, upstream
}

// A user has a burst of 3, and gets one token back each hour. So both the reset after one request and the wait after a
// denial are about 3600 s.
func TestUserRateLimitTellsClientsWhatIsLeft(t *testing.T) {
	t.Parallel()
	node, _ := startWithUserAndGlobalLimit(t)
	token := "Bearer " + harness.Token(t, "ada")
	get := func() harness.Response { return node.Get("/users/7", "Authorization", token) }

	first := get()
	get()
	get()
	denied := get() // the burst is 3

	first.CheckStatus(t, "the first request", 200)
	checkHeaderPatterns(t, first, map[string]string{
		"X-Ratelimit-Limit":     "^3$",
		"X-Ratelimit-Remaining": "^2$",
		"X-Ratelimit-Reset":     anHour,
		"Ratelimit-Policy":      `^"user-hour";q=3;w=10800$`, // three tokens take three hours to refill
		"Ratelimit":             `^"user-hour";r=2;t=3\d{3};a=2;w=3\d{3}$`,
		"Retry-After":           absent,
	})

	denied.CheckProblem(t, 429, "rate-limited")
	checkHeaderPatterns(t, denied, map[string]string{
		"Retry-After":           anHour,
		"X-Ratelimit-Limit":     "^3$",
		"X-Ratelimit-Remaining": "^0$",
	})

	if got := node.Get("/users/7", "Authorization", "Bearer "+harness.Token(t, "eve")).Status; got != 200 {
		t.Errorf("another user got status %d, want 200", got)
	}
}

// Clients learn nothing about the global limit, except when to try again.
func TestGlobalRateLimitRevealsOnlyRetryAfter(t *testing.T) {
	t.Parallel()
	node, upstream := startWithUserAndGlobalLimit(t)

	var denied harness.Response
	testutil.Eventually(t, "the limit is reached", func() bool {
		denied = node.Get("/free/x")
		return denied.Status != 200
	})

	denied.CheckProblem(t, 429, "rate-limited")
	checkHeaderPatterns(t, denied, map[string]string{
		"Retry-After":           anHour,
		"X-Ratelimit-Limit":     absent,
		"X-Ratelimit-Remaining": absent,
		"X-Ratelimit-Reset":     absent,
		"Ratelimit-Policy":      absent,
		"Ratelimit":             absent,
	})

	// On a busy machine, Redis may not have decided every request. Each late check can gain or lose one token.
	const burst = 20
	late := int(node.Metrics().LateChecks())
	if got := upstream.Count(); got < burst-late || got > burst+late {
		t.Errorf("the upstream received %d requests, want %d, give or take %d for late checks", got, burst, late)
	}
	if got := node.Get("/health").Status; got != 200 {
		t.Errorf("/health returned status %d, want 200: it is not limited", got)
	}
}

func TestInvalidRequestIDIsReplaced(t *testing.T) {
	t.Parallel()
	node, _ := startWithUserAndGlobalLimit(t)

	resp := node.Get("/free/x", "X-Request-ID", "no spaces") // the space makes it invalid

	id := resp.Header.Get("X-Request-Id")
	if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(id) {
		t.Errorf("the client received the request ID %q, want a new one of 32 hexadecimal digits", id)
	}
	if got := nodetest.Received(t, resp).Headers["X-Request-Id"]; !slices.Equal(got, []string{id}) {
		t.Errorf("the upstream received the request IDs %q, want only %q", got, id)
	}
}

func TestMissingAndInvalidTokensGetAChallenge(t *testing.T) {
	t.Parallel()
	node, upstream := startWithUserAndGlobalLimit(t)

	resp := node.Get("/users/7")
	resp.CheckProblem(t, 401, "token-missing")
	checkHeaderPatterns(t, resp, map[string]string{"Www-Authenticate": `^Bearer realm="api-gateway"$`})

	resp = node.Get("/users/7", "Authorization", "Bearer invalid")
	resp.CheckProblem(t, 401, "token-invalid")
	checkHeaderPatterns(t, resp, map[string]string{
		"Www-Authenticate": `^Bearer realm="api-gateway", error="invalid_token"$`,
	})

	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d of these requests, want none", got)
	}
}
