package integration

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gofiber/fiber/v3"

	library "github.com/go-api-gateway-pro/gateway/node/gateway"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Nothing here waits, because a change must hold on all nodes when its request returns.
func TestBlocksAndOverridesHoldOnAllNodes(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: user, quota: 3, per: month, by_plan: {pro: 5}}"

	run := func(t *testing.T, config harness.Config) {
		nodes := harness.StartCluster(t, 3, config)
		harness.WaitForRedis(t, nodes...)
		expectServedOutOf30(t, nodes, "ann", "pro", 5) // the quota of pro

		// An override raises ann's quota, and leaves bob's as it is.
		administer(t, nodes[0], "POST /overrides", `{"limit": "calls", "key": "ann", "number": 12}`)
		expectServedOutOf30(t, nodes, "ann", "pro", 12-5) // she has used 5 already
		expectServedOutOf30(t, nodes, "bob", "pro", 5)

		administer(t, nodes[1], "POST /overrides", `{"limit": "calls", "key": "ann", "unlimited": true}`)
		expectServedOutOf30(t, nodes, "ann", "pro", 30)

		// A block wins over the override.
		administer(t, nodes[2], "POST /blocks", `{"user": "ann", "for_s": 3600}`)
		administer(t, nodes[2], "POST /blocks", `{"address": "203.0.113.0/24", "for_s": 3600}`)
		expectServedOutOf30(t, nodes, "ann", "pro", 0)

		// Each node refuses the blocked network, and is then stopped. New nodes can learn the entries only from Redis.
		for _, node := range nodes {
			node.Get("/a", "X-Forwarded-For", "203.0.113.9").CheckProblem(t, 403, "blocked")
			node.Stop()
		}
		nodes = harness.StartCluster(t, 2, config)
		harness.WaitForRedis(t, nodes...)

		getAs(t, nodes[0], "ann", "pro").CheckProblem(t, 403, "blocked")
		expectUsage(t, nodes[0], "ann 42, bob 5") // 5 + 7 + 30 for ann; blocked requests are not billed

		// Without the block, the unlimited override applies again. It has survived the restart too.
		administer(t, nodes[0], "DELETE /blocks", `{"user": "ann"}`)
		expectServedOutOf30(t, nodes, "ann", "pro", 30)

		// Without the override, the plan's quota applies again, and ann is far above it.
		administer(t, nodes[1], "DELETE /overrides", `{"limit": "calls", "key": "ann"}`)
		expectContains(t, "ann's quota", administer(t, nodes[0], "GET /limits/calls?key=ann", ""), `"capacity": 5,`)
		expectServedOutOf30(t, nodes, "ann", "pro", 0)
	}

	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		run(t, limitConfig(harness.StartRedis(t).Addr, limit))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := limitConfig(startRedisCluster(t).servers[0].Addr, limit)
		config.RedisMore = inRedisCluster
		run(t, config)
	})
}

// A caller whose rate changes starts with a full bucket of the new size: one for the cluster, not one for each node.
func TestChangedRateIsRefilledOnce(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: user, rate: 5, per: day, by_plan: {pro: 8}, strict: true}"
	nodes := harness.StartCluster(t, 3, limitConfig(harness.StartRedis(t).Addr, limit))
	harness.WaitForRedis(t, nodes...)

	override := func(user, allowance string) {
		t.Helper()
		body := fmt.Sprintf(`{"limit": "calls", "key": %q, %s, "for_s": 3600}`, user, allowance)
		administer(t, nodes[0], "POST /overrides", body)
	}

	// ann has the rate of 5 a day, and bob that of pro, 8. Nothing is refilled during the test.
	for user, plan := range map[string]string{"ann": "default", "bob": "pro"} {
		sendRequests(t, nodes[1], 10, user, plan) // empties the bucket

		override(user, `"number": 20`)
		expectServedOutOf30(t, nodes, user, plan, 20)

		override(user, `"number": 20`) // the same number is no change
		expectServedOutOf30(t, nodes, user, plan, 0)

		override(user, `"number": 2`)
		expectServedOutOf30(t, nodes, user, plan, 2)

		override(user, `"unlimited": true`)
		expectServedOutOf30(t, nodes, user, plan, 30)
	}

	// The return to the rate of the plan is a change too.
	administer(t, nodes[2], "DELETE /overrides", `{"limit": "calls", "key": "bob"}`)
	expectServedOutOf30(t, nodes, "bob", "pro", 8)
}

// In a quota by address, each plan has buckets of its own. An override for the address must go on with the count in
// that bucket, and not start from zero.
func TestOverrideKeepsTheUsageInTheBucketOfAPlan(t *testing.T) {
	t.Parallel()
	const limit = "{name: calls, key_by: ip, quota: 3, per: month, by_plan: {pro: 10}}"
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, limit))
	nodes := []*harness.Node{node}
	expectServedOutOf30(t, nodes, "ann", "pro", 10) // the quota of pro, all from 127.0.0.1

	administer(t, node, "POST /overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 12}`)
	expectServedOutOf30(t, nodes, "ann", "pro", 12-10)
	nodetest.WaitForLog(t, node, "override is 12 until") // the change is logged with its number
}

// A request for /a costs 10 tokens. An override of fewer tokens could admit it only by charging less, so it is refused.
// /cheap shares the limit at a cost of 1: the highest cost of all routes counts, not the first.
func TestOverrideNeverLowersTheCostOfARequest(t *testing.T) {
	t.Parallel()
	node := startNodeWithRedis(t, proxiedConfig(harness.StartRedis(t).Addr, `
plans: {default: [], pro: []}
routes:
  - path: /cheap
    respond: {}
    auth_required: true
    rate_limit: {name: calls, key_by: user, rate: 100, per: day, burst: 10}
  - path: /a
    respond: {}
    auth_optional: true
    rate_limit: {name: calls, key_by: user, rate: 100, per: day, burst: 10, cost: 10}
`))

	resp := node.AdminRequest("POST", "/overrides", `{"limit": "calls", "key": "ann", "number": 9, "for_s": 3600}`)
	if !strings.Contains(resp.Body, "from 10 to") {
		t.Errorf("got %d %s, want an error that names the highest cost", resp.Status, resp.Body)
	}

	// An override of exactly that cost is accepted.
	administer(t, node, "POST /overrides", `{"limit": "calls", "key": "ann", "number": 10, "for_s": 3600}`)
	if got := getAs(t, node, "ann", "default").Header.Get("RateLimit-Policy"); got != `"calls";q=10;w=86400` {
		t.Errorf("got %s, want one request of 10 tokens a day", got)
	}
}

// The last request was checked against the override, so Redis still has its number. After the override, the admin API
// must show the caller's own quota again, which is 3 in each case.
func TestLookupShowsNoOverrideThatHasEnded(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)

	type allowance struct {
		Number int
		Source string
	}
	tests := []struct {
		rateLimit  string
		claims     map[string]any // of ann's token; nil: an anonymous client
		limit, key string         // the caller's bucket in the admin API
		want       allowance
	}{
		{
			rateLimit: "{name: calls, key_by: user, quota: 3, per: month, by_plan: {pro: 5}}",
			limit:     "ip:name:calls", // the limit "calls" counts anonymous clients by address, under this name
			key:       "127.0.0.1",
			want:      allowance{Number: 3, Source: "limit"},
		},
		{
			rateLimit: "{name: calls, key_by: user, quota: 9, per: month, by_plan: {pro: 3}}",
			claims:    map[string]any{"plan": "pro"},
			limit:     "calls",
			key:       "ann",
			want:      allowance{Number: 3, Source: "plan"},
		},
		{
			rateLimit: `{name: calls, key_by: user, quota: 9, per: month, number_from: "claim:quota"}`,
			claims:    map[string]any{"quota": 3},
			limit:     "calls",
			key:       "ann",
			want:      allowance{Number: 3, Source: "claim"},
		},
	}
	for _, test := range tests {
		t.Run("from the "+test.want.Source, func(t *testing.T) {
			config := limitConfig(redis.Addr, test.rateLimit)
			config.RedisMore = "key_prefix: " + test.want.Source // keeps the cases apart
			node := startNodeWithRedis(t, config)

			var headers []string
			if test.claims != nil {
				headers = []string{"Authorization", nodetest.TokenWith(t, test.claims)}
			}

			// During the override, the caller uses more than its own quota.
			administer(t, node, "POST /overrides",
				fmt.Sprintf(`{"limit": %q, "key": %q, "number": 50}`, test.limit, test.key))
			for range 5 {
				node.Get("/a", headers...)
			}
			administer(t, node, "DELETE /overrides", fmt.Sprintf(`{"limit": %q, "key": %q}`, test.limit, test.key))

			var list struct {
				Callers []struct{ Allowance allowance }
			}
			node.AdminRequest("GET", "/limits/calls/usage", "").JSON(t, &list)
			if len(list.Callers) != 1 || list.Callers[0].Allowance != test.want {
				t.Errorf("the list has %+v, want one caller with %+v", list, test.want)
			}

			var shown struct {
				Capacity, Remaining int
				Allowance           allowance
			}
			node.AdminRequest("GET", "/limits/"+test.limit+"?key="+test.key, "").JSON(t, &shown)
			if shown.Capacity != 3 || shown.Remaining != 0 || shown.Allowance != test.want {
				t.Errorf("the lookup shows %+v, want 0 remaining of %+v", shown, test.want)
			}

			// Requests agree with the lookup: 5 of 3 are used.
			node.Get("/a", headers...).CheckProblem(t, 429, "quota-exceeded")
		})
	}
}

// The caller uses up an override that lasts 5 s. If its own limit of 5 has room, it may come back when the override
// ends, and not only when the month ends or a token is refilled. The clock stands still.
func TestRetryAfterIsTheEndOfAnOverrideThatRefuses(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name           string
		rateLimit      string
		override       int // the caller's number for the next 5 seconds
		wantRetryAfter string
	}{
		{
			name:           "a lowered quota",
			rateLimit:      "{name: calls, key_by: ip, quota: 5, per: month, time_zone: UTC}",
			override:       1,
			wantRetryAfter: "5",
		},
		{
			name:           "a lowered rate",
			rateLimit:      "{name: calls, key_by: ip, rate: 5, per: day}",
			override:       1,
			wantRetryAfter: "5",
		},
		{
			name:           "a raised quota, whose end does not help",
			rateLimit:      "{name: calls, key_by: ip, quota: 5, per: month, time_zone: UTC}",
			override:       6,
			wantRetryAfter: "86400", // the month ends in a day
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			clock := testutil.NewClock(time.Date(2027, time.January, 31, 0, 0, 0, 0, time.UTC))
			node := startNodeWithClock(t, limitConfig(noRedis, test.rateLimit), clock)
			node.AdminRequest("POST", "/overrides",
				fmt.Sprintf(`{"limit": "calls", "key": "127.0.0.1", "number": %d, "for_s": 5}`, test.override))

			for range test.override {
				node.Get("/a")
			}
			resp := node.Get("/a")

			if got := resp.Header.Get("Retry-After"); resp.Status != 429 || got != test.wantRetryAfter {
				t.Errorf("got %d with Retry-After %q, want 429 with %s", resp.Status, got, test.wantRetryAfter)
			}
		})
	}
}

func TestOverrideRaisesAConcurrencyLimit(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := proxiedConfig(harness.StartRedis(t).Addr, `
routes:
  - path: /a
    upstream: ${UPSTREAM}
    rate_limit: {name: calls, concurrency: 1}
`)
	config.Upstream = upstream.URL
	node := startNodeWithRedis(t, config)

	release := nodetest.HoldRequest(t, node, upstream, "/a") // takes the only permit
	defer release()
	node.Get("/a").CheckProblem(t, 429, "concurrency-exceeded")

	administer(t, node, "POST /overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 2, "for_s": 3600}`)
	if got := node.Get("/a").Status; got != 200 {
		t.Errorf("got %d, want a second permit", got)
	}
}

// An override without a duration lasts until the quota resets, in the time zone of that quota.
func TestOverrideOfAQuotaEndsWithItsPeriod(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Date(2027, time.January, 31, 22, 0, 0, 0, time.UTC)) // 23:00 in Berlin
	config := limitConfig(noRedis, "{name: calls, key_by: ip, quota: 3, per: month, time_zone: Europe/Berlin}")
	node := startNodeWithClock(t, config, clock)
	node.AdminRequest("POST", "/overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 9}`) // without for_s

	clock.Advance(30 * time.Minute)
	if got := node.Get("/a").Header.Get("X-RateLimit-Limit"); got != "9" {
		t.Errorf("half an hour before the month ends: got the quota %s, want 9", got)
	}

	clock.Advance(30 * time.Minute)
	if got := node.Get("/a").Header.Get("X-RateLimit-Limit"); got != "3" {
		t.Errorf("in the next month: got the quota %s, want 3", got)
	}
}

// An override of 1,000 requests a day must not become 1,000 an hour, or 1,000 bytes, when a reload changes its limit.
func TestOverrideIsIgnoredIfItsLimitCountsSomethingElse(t *testing.T) {
	t.Parallel()
	config := proxiedConfig(harness.StartRedis(t).Addr, `
plans: {default: [], pro: []}
routes:
  - path: /a
    upstream: ${UPSTREAM}
    auth_optional: true
    rate_limit: {name: calls, key_by: user, rate: 5, per: day}
`)
	config.Upstream = harness.StartUpstream(t).URL
	node := startNodeWithRedis(t, config)
	administer(t, node, "POST /overrides", `{"limit": "calls", "key": "ann", "number": 1000, "for_s": 3600}`)

	// Each edit starts from the file above.
	edits := []struct {
		from, to    string
		wantIgnored bool
	}{
		{from: "per: day", to: "per: hour", wantIgnored: true},
		{from: "rate: 5", to: "quota: 5", wantIgnored: true},
		{from: "key_by: user", to: `key_by: "claim:sub"`, wantIgnored: true},
		{from: "rate: 5", to: "rate: 5, cost_from: bytes", wantIgnored: true},
		{from: "rate: 5", to: "rate: 7", wantIgnored: false},        // another number of the same thing
		{from: "name: calls", to: "name: other", wantIgnored: true}, // the limit "calls" is gone
	}
	for _, edit := range edits {
		nodetest.Reload(t, node, strings.Replace(config.YAML(), edit.from, edit.to, 1))

		isIgnored := getAs(t, node, "ann", "default").Header.Get("X-RateLimit-Limit") != "1000"
		if isIgnored != edit.wantIgnored {
			t.Errorf("%s: the override is ignored: %t, want %t", edit.to, isIgnored, edit.wantIgnored)
		}
		isMarked := strings.Contains(administer(t, node, "GET /overrides", ""), `"unused": true`)
		if isMarked != edit.wantIgnored {
			t.Errorf("%s: the override is listed as unused: %t, want %t", edit.to, isMarked, edit.wantIgnored)
		}
	}

	// The override can be deleted although its limit no longer exists.
	administer(t, node, "DELETE /overrides", `{"limit": "calls", "key": "ann"}`)
}

// A block also refuses a request that is already waiting, and that request is not billed.
func TestBlockHitsQueuedRequests(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := proxiedConfig(harness.StartRedis(t).Addr, `
plans: {default: [], pro: []}
routes:
  - path: /a
    upstream: ${UPSTREAM}
    auth_optional: true
    rate_limit:
      - {key_by: global, concurrency: 1, wait_ms: 600000}
      - {name: calls, key_by: user, quota: 9, per: month}
`)
	config.Upstream = upstream.URL
	node := startNodeWithRedis(t, config)

	// An anonymous request holds the only permit, so ann's request waits.
	release := nodetest.HoldRequest(t, node, upstream, "/a")
	queued := make(chan harness.Response)
	go func() { queued <- getAs(t, node, "ann", "default") }()
	testutil.Eventually(t, "the request is queued", nodetest.IsWaiting(node, 1))

	administer(t, node, "POST /blocks", `{"user": "ann", "for_s": 3600}`)
	release()

	(<-queued).CheckProblem(t, 403, "blocked")

	// A refund is sent in the background, so it can reach Redis after the response.
	testutil.Eventually(t, "the request is refunded", func() bool {
		return listUsage(t, node, "").counts()["ann"] == 0
	})
}

// Some users choose their own names, and the access log shortens or masks unusual ones. The operator knows only what
// the log says, so that spelling must hit the user, and nobody else.
func TestEveryUserInTheLogCanBeBlockedAndRevoked(t *testing.T) {
	t.Parallel()
	tests := []struct{ name, user string }{
		{"accents", "évé"},
		{"like a token", "eyJhbGciOiJIUzI1NiJ9.e30.abcd"},
		{"long", strings.Repeat("a", 513)}, // the log shortens names of more than 512 bytes (MaxNameBytes)
		{"long and not ASCII", strings.Repeat("€", 1000)},
		{"a no-break space", "e\u00a0ve"},
		{"a zero-width space", "e\u200bve"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			config := limitConfig(harness.StartRedis(t).Addr, "{name: calls, key_by: ip, rps: 1000}")
			node := startNodeWithRedis(t, config)
			getAs(t, node, test.user, "pro").CheckStatus(t, "at first", 200)

			nodetest.WaitForLog(t, node, `"route":"/a"`)
			loggedUser := regexp.MustCompile(`"user":"[^"]+"`).FindString(node.Log.String()) // a whole JSON field

			administer(t, node, "POST /blocks", `{`+loggedUser+`, "for_s": 3600}`)
			getAs(t, node, test.user, "pro").CheckProblem(t, 403, "blocked")
			getAs(t, node, test.user+"2", "pro").CheckStatus(t, "a similar name", 200)

			administer(t, node, "DELETE /blocks", `{`+loggedUser+`}`)
			administer(t, node, "POST /auth/revocations", `{`+loggedUser+`}`)
			getAs(t, node, test.user, "pro").CheckStatus(t, "after the revocation", 401)
		})
	}
}

// An operator who knows the real name of a user need not use the spelling of the log.
func TestExactNameOfAUserCanBeBlockedAndRevoked(t *testing.T) {
	t.Parallel()
	const name = "山田\u3000太郎" // the log shows this space as _
	node := startNodeWithRedis(t, limitConfig(harness.StartRedis(t).Addr, "{name: calls, key_by: ip, rps: 1000}"))

	administer(t, node, "POST /blocks", `{"user": "`+name+`", "for_s": 3600}`)
	getAs(t, node, name, "pro").CheckProblem(t, 403, "blocked")

	// The token is checked before the block, so a revocation turns the 403 into a 401.
	administer(t, node, "POST /auth/revocations", `{"user": "`+name+`"}`)
	if got := getAs(t, node, name, "pro").Status; got != 401 {
		t.Errorf("got %d after the revocation, want 401", got)
	}
}

func TestBlockHitsUsersHoweverIdentifiedAndWholeNetworks(t *testing.T) {
	t.Parallel()

	// The authorization service and two of the middleware take the cookie as the name of the user.
	service := nodetest.StartAuthService(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", r.Header.Get("Cookie"))
	})
	handlers := library.Middleware{
		"responds": func(c fiber.Ctx) error {
			if library.User(c) == "ann" {
				t.Error("a middleware has run for a blocked user")
			}
			return c.SendString("served")
		},
		"does_both": func(c fiber.Ctx) error {
			library.SetUser(c, c.Get("Cookie"), nil)
			return c.SendString("served")
		},
		"names": func(c fiber.Ctx) error {
			library.SetUser(c, c.Get("Cookie"), nil)
			return c.Next()
		},
	}

	config := proxiedConfig(harness.StartRedis(t).Addr, `
defaults:
  auth_optional: true
  rate_limit: {name: calls, key_by: ip, quota: 100, per: month}
routes:
  - {path: /a, respond: {}}
  - {path: /responds, respond: {}, middleware: [responds]}
  - {path: /names, respond: {}, middleware: [names]}
  - {path: /chain, respond: {}, middleware: [names, responds]}
  - {path: /both, respond: {}, middleware: [does_both]}
  - path: /service
    respond: {}
    forward_auth: {url: "`+service+`", user_header: X-User, timeout_ms: 60000}
`)
	node := harness.StartWithMiddleware(t, config.YAML(), handlers)
	node.Token = config.Token
	harness.WaitForRedis(t, node)

	administer(t, node, "POST /blocks", `{"user": "ann", "for_s": 3600}`)
	administer(t, node, "POST /blocks", `{"user": "192.0.2.1", "for_s": 3600}`)
	administer(t, node, "POST /blocks", `{"address": "203.0.113.77/24", "for_s": 3600}`)
	administer(t, node, "POST /blocks", `{"address": "2001:db8::1", "for_s": 3600}`)

	expect := func(want int, path string, headers ...string) {
		t.Helper()
		node.Get(path, headers...).CheckStatus(t, fmt.Sprintf("%s %.20q", path, headers), want)
	}

	// ann is refused whether a token, a middleware or the service names her. bob is the control.
	for user, want := range map[string]int{"ann": 403, "bob": 200} {
		token := "Bearer " + harness.Token(t, user)
		expect(want, "/a", "Authorization", token)
		expect(want, "/responds", "Authorization", token)

		for _, path := range []string{"/names", "/chain", "/both", "/service"} {
			expect(want, path, "Cookie", user)
			expect(want, path, "Cookie", "another", "Authorization", token) // a second name is no way around a block
		}
	}
	testutil.Eventually(t, "all but bob's 2 + 4 × 2 requests are refunded", func() bool {
		return listUsage(t, node, "").String() == "127.0.0.1 10"
	})

	// The block of 203.0.113.77/24 covers exactly that network, also as IPv4-mapped addresses.
	for address, want := range map[string]int{
		"203.0.112.255":      200,
		"203.0.113.0":        403,
		"203.0.113.255":      403,
		"203.0.114.0":        200,
		"::ffff:203.0.113.1": 403,
		"2001:db8::2":        403, // an IPv6 address stands for its /64, by default
		"2001:db8:1::1":      200,
		"192.0.2.1":          200, // only a user with this name is blocked
	} {
		expect(want, "/a", "X-Forwarded-For", address)
		expect(200, "/health", "X-Forwarded-For", address) // blocks do not apply to health checks
	}
}
