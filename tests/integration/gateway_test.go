package integration

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"

	"github.com/go-api-gateway-pro/gateway/internal/echoserver"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// startWithRedis runs a node with three routes and a global limit of 20 requests.
func startWithRedis(t *testing.T) (*harness.Node, *harness.Redis, *harness.Upstream) {
	t.Helper()
	redis := harness.StartRedis(t)
	upstream := harness.StartUpstream(t)
	n := harness.Start(t, harness.Config{
		Redis:     redis.Addr,
		RedisMore: `key_prefix: "rate:gateway"`,
		Global:    "rate: 1, per: hour, burst: 20",
		Routes: []string{
			fmt.Sprintf(`path: "/users/*", upstream: %q, auth_required: true, `+
				`rate_limit: {rate: 1, per: hour, burst: 3, key_by: user}`, upstream.URL),
			fmt.Sprintf(`path: "/free/*", upstream: %q`, upstream.URL),
		},
	}.YAML())
	harness.WaitForRedis(t, n)
	return n, redis, upstream
}

const anHour = `^3\d{3}$` // in seconds; a slow machine may need some of them

// checkHeaders matches headers with regular expressions.
func checkHeaders(t *testing.T, resp harness.Response, want map[string]string) {
	t.Helper()
	for name, pattern := range want {
		if got := resp.Header.Get(name); !regexp.MustCompile(pattern).MatchString(got) {
			t.Errorf("%s is %q, want %s", name, got, pattern)
		}
	}
}

// Each user has a bucket in Redis. Programs that use redis_rate, which begins all keys with "rate:", share it.
func TestUserRateLimitInRedis(t *testing.T) {
	t.Parallel()
	const burst = 100_000 // more than this test can send
	redis := harness.StartRedis(t)
	n := harness.Start(t, harness.Config{
		Redis:     redis.Addr,
		RedisMore: `key_prefix: "rate:gateway"`,
		Routes: []string{
			fmt.Sprintf(`path: "/users/*", respond: {}, auth_required: true, `+
				`rate_limit: {rate: 20, per: hour, burst: %d, key_by: user, strict: true}`, burst),
		},
	}.YAML())

	get := func(user string) int {
		return n.Get("/users/7", "Authorization", "Bearer "+harness.Token(t, user)).Status
	}

	take := func(user string, tokens int) (left int) {
		key := "gateway:{/users/*|user/hour:" + user + "}" // prefix, limit, user
		limit := redis_rate.Limit{Rate: 20, Burst: burst, Period: time.Hour}
		got, err := redis_rate.NewLimiter(redis.Client).AllowAtMost(t.Context(), key, limit, tokens)
		if err != nil {
			t.Fatal(err)
		}
		return got.Remaining
	}

	take("ada", burst)
	testutil.Eventually(t, "the node sees that redis_rate has emptied the bucket", func() bool {
		return get("ada") == 429
	})
	testutil.Eventually(t, "redis_rate sees the requests of another user", func() bool {
		return get("eve") == 200 && take("eve", 0) < burst-1
	})
}

func TestHeadersOfAUserRateLimit(t *testing.T) {
	t.Parallel()
	n, _, _ := startWithRedis(t)
	get := func() harness.Response { return n.Get("/users/7", "Authorization", "Bearer "+harness.Token(t, "ada")) }

	first := get()
	get()
	get()
	denied := get()

	if first.Status != 200 {
		t.Errorf("got status %d, want 200", first.Status)
	}
	checkHeaders(t, first, map[string]string{
		"X-Ratelimit-Limit":     "^3$",
		"X-Ratelimit-Remaining": "^2$",
		"X-Ratelimit-Reset":     anHour,
		"Ratelimit-Policy":      `^"user-hour";q=3;w=10800$`,
		"Ratelimit":             `^"user-hour";r=2;t=3\d{3}$`,
		"Retry-After":           "^$",
	})

	denied.CheckProblem(t, 429, "rate-limited")
	checkHeaders(t, denied, map[string]string{
		"Retry-After":           anHour,
		"X-Ratelimit-Limit":     "^3$",
		"X-Ratelimit-Remaining": "^0$",
	})

	if got := n.Get("/users/7", "Authorization", "Bearer "+harness.Token(t, "eve")).Status; got != 200 {
		t.Errorf("another user got status %d, want 200", got)
	}
}

// Clients learn nothing about the global limit, except when to try again.
func TestGlobalRateLimitInRedis(t *testing.T) {
	t.Parallel()
	n, _, upstream := startWithRedis(t)

	var denied harness.Response
	testutil.Eventually(t, "the limit is reached", func() bool {
		denied = n.Get("/free/x")
		return denied.Status != 200
	})

	denied.CheckProblem(t, 429, "rate-limited")
	checkHeaders(t, denied, map[string]string{
		"Retry-After":           anHour,
		"X-Ratelimit-Limit":     "^$",
		"X-Ratelimit-Remaining": "^$",
		"X-Ratelimit-Reset":     "^$",
		"Ratelimit-Policy":      "^$",
		"Ratelimit":             "^$",
	})

	if got := upstream.Count(); got != 20 && n.Metrics().LateChecks() == 0 {
		t.Errorf("the upstream received %d requests, want 20", got)
	}
	if got := n.Get("/health").Status; got != 200 {
		t.Errorf("/health returned status %d, want 200: it is not limited", got)
	}
}

func TestInvalidRequestIDIsReplaced(t *testing.T) {
	t.Parallel()
	n, _, _ := startWithRedis(t)

	resp := n.Get("/free/x", "X-Request-ID", "no spaces")
	var received echoserver.Answer
	resp.JSON(t, &received)

	id := resp.Header.Get("X-Request-Id")
	forwarded := received.Headers["X-Request-Id"]
	if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(id) || fmt.Sprint(forwarded) != "["+id+"]" {
		t.Errorf("the client received request id %q and the upstream %v, want the same new one", id, forwarded)
	}
}

func TestMissingAndInvalidTokens(t *testing.T) {
	t.Parallel()
	n, _, upstream := startWithRedis(t)

	resp := n.Get("/users/7")
	resp.CheckProblem(t, 401, "token-missing")
	checkHeaders(t, resp, map[string]string{"Www-Authenticate": `^Bearer realm="api-gateway"$`})

	resp = n.Get("/users/7", "Authorization", "Bearer invalid")
	resp.CheckProblem(t, 401, "token-invalid")
	checkHeaders(t, resp, map[string]string{"Www-Authenticate": `^Bearer realm="api-gateway", error="invalid_token"$`})

	if got := upstream.Count(); got != 0 {
		t.Errorf("the upstream received %d of these requests, want none", got)
	}
}
