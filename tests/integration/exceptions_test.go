package integration

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"strconv"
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
	const limit = "key_by: user, quota: 3, per: month, by_plan: {pro: 5}"

	run := func(t *testing.T, config harness.Config) {
		nodes := harness.StartCluster(t, 3, config)
		harness.WaitForRedis(t, nodes...)
		expectServed(t, nodes, "ann", "pro", 5)

		administer(t, nodes[0], "POST /overrides", `{"limit": "calls", "key": "ann", "number": 12}`)
		expectServed(t, nodes, "ann", "pro", 7)
		expectServed(t, nodes, "bob", "pro", 5)

		administer(t, nodes[1], "POST /overrides", `{"limit": "calls", "key": "ann", "unlimited": true}`)
		expectServed(t, nodes, "ann", "pro", 30)

		administer(t, nodes[2], "POST /blocks", `{"user": "ann", "for_s": 3600}`)
		administer(t, nodes[2], "POST /blocks", `{"address": "203.0.113.0/24", "for_s": 3600}`)
		expectServed(t, nodes, "ann", "pro", 0)

		// Only Redis keeps the entries while no node runs.
		for _, n := range nodes {
			n.Get("/a", "X-Forwarded-For", "203.0.113.9").CheckProblem(t, 403, "blocked")
			n.Stop()
		}
		nodes = harness.StartCluster(t, 2, config)
		harness.WaitForRedis(t, nodes...)

		callAs(t, nodes[0], "ann", "pro", 1).CheckProblem(t, 403, "blocked")
		if got := listUsage(t, nodes[0], "").String(); got != "ann 42, bob 5" {
			t.Errorf("got the bill %s, want the exempt requests but not the blocked ones", got)
		}

		administer(t, nodes[0], "DELETE /blocks", `{"user": "ann"}`)
		expectServed(t, nodes, "ann", "pro", 30)
		administer(t, nodes[1], "DELETE /overrides", `{"limit": "calls", "key": "ann"}`)
		if got := administer(t, nodes[0], "GET /limits/calls?key=ann", ""); !strings.Contains(got, `"capacity": 5,`) {
			t.Errorf("got %s, want the plan's quota again, although the last request had the override", got)
		}
		expectServed(t, nodes, "ann", "pro", 0)
	}

	t.Run("one Redis", func(t *testing.T) {
		t.Parallel()
		run(t, callsConfig(harness.StartRedis(t).Addr, limit))
	})
	t.Run("Redis Cluster", func(t *testing.T) {
		t.Parallel()
		config := callsConfig(startRedisCluster(t).servers[0].Addr, limit)
		config.RedisMore = inRedisCluster
		run(t, config)
	})
}

func TestChangedRateIsRefilledOnce(t *testing.T) {
	t.Parallel()
	config := callsConfig(harness.StartRedis(t).Addr, "key_by: user, rate: 5, per: day, by_plan: {pro: 8}, strict: true")
	nodes := harness.StartCluster(t, 3, config)
	harness.WaitForRedis(t, nodes...)

	for user, plan := range map[string]string{"ann": "default", "bob": "pro"} {
		f := func(number string, want int) {
			t.Helper()
			body := fmt.Sprintf(`{"limit": "calls", "key": %q, %s, "for_s": 3600}`, user, number)
			administer(t, nodes[0], "POST /overrides", body)
			expectServed(t, nodes, user, plan, want)
		}

		callAs(t, nodes[1], user, plan, 10)
		f(`"number": 20`, 20)
		f(`"number": 20`, 0)
		f(`"number": 2`, 2)
		f(`"unlimited": true`, 30)
	}

	administer(t, nodes[2], "DELETE /overrides", `{"limit": "calls", "key": "bob"}`)
	expectServed(t, nodes, "bob", "pro", 8)
}

// In a quota by address, each plan has buckets of its own.
func TestOverrideKeepsTheUsageInTheBucketOfAPlan(t *testing.T) {
	t.Parallel()
	n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "key_by: ip, quota: 3, per: month, by_plan: {pro: 10}"))
	nodes := []*harness.Node{n}
	expectServed(t, nodes, "ann", "pro", 10)

	administer(t, n, "POST /overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 12}`)
	expectServed(t, nodes, "ann", "pro", 2)
	nodetest.WaitForLog(t, n, "override is 12 until")
}

func TestOverrideNeverLowersTheCostOfARequest(t *testing.T) {
	t.Parallel()
	const limit = "key_by: user, rate: 100, per: day, burst: 10"
	config := callsConfig(harness.StartRedis(t).Addr, limit+", cost: 10")
	config.Routes = []string{
		`path: /cheap, respond: {}, auth_required: true, rate_limit: {name: calls, ` + limit + `}`,
		config.Routes[0],
	}
	n := startCalls(t, config)

	resp := n.AdminRequest("POST", "/overrides", `{"limit": "calls", "key": "ann", "number": 9, "for_s": 3600}`)
	if !strings.Contains(resp.Body, "from 10 to") {
		t.Errorf("got %d %s, want an error that names the highest cost", resp.Status, resp.Body)
	}

	administer(t, n, "POST /overrides", `{"limit": "calls", "key": "ann", "number": 10, "for_s": 3600}`)
	if got := callAs(t, n, "ann", "default", 1).Header.Get("RateLimit-Policy"); got != `"calls";q=10;w=86400` {
		t.Errorf("got %s, want one request of 10 tokens a day", got)
	}
}

// The last request was checked against the override, so Redis still has its number.
func TestLookupShowsNoOverrideThatHasEnded(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t).Addr

	f := func(limit, name, key string, claims map[string]any, wantSource string) {
		t.Helper()
		config := callsConfig(redis, "per: month, "+limit)
		config.RedisMore = "key_prefix: " + wantSource
		n := startCalls(t, config)

		var header []string
		if claims != nil {
			maps.Copy(claims, map[string]any{"iss": "api-gateway", "sub": key, "exp": time.Now().Add(time.Hour).Unix()})
			header = []string{"Authorization", "Bearer " + harness.SignToken(t, "HS256", harness.Secret, claims)}
		}

		bucket := fmt.Sprintf(`"limit": %q, "key": %q`, name, key)
		administer(t, n, "POST /overrides", `{`+bucket+`, "number": 50}`)
		for range 5 {
			n.Get("/a", header...)
		}
		administer(t, n, "DELETE /overrides", `{`+bucket+`}`)

		type allowance struct {
			Number int
			Source string
		}
		want := allowance{Number: 3, Source: wantSource}

		var list struct {
			Callers []struct{ Allowance allowance }
		}
		n.AdminRequest("GET", "/limits/calls/usage", "").JSON(t, &list)
		if len(list.Callers) != 1 || list.Callers[0].Allowance != want {
			t.Errorf("%s: listed %+v, want %+v", limit, list, want)
		}

		var shown struct {
			Capacity, Remaining int
			Allowance           allowance
		}
		n.AdminRequest("GET", "/limits/"+name+"?key="+key, "").JSON(t, &shown)
		if shown.Capacity != 3 || shown.Remaining != 0 || shown.Allowance != want {
			t.Errorf("%s: shown as %+v, want 0 of %+v", limit, shown, want)
		}
		n.Get("/a", header...).CheckProblem(t, 429, "quota-exceeded")
	}

	f("key_by: user, quota: 3, by_plan: {pro: 5}", "ip:name:calls", "127.0.0.1", nil, "limit")
	f("key_by: user, quota: 9, by_plan: {pro: 3}", "calls", "ann", map[string]any{"plan": "pro"}, "plan")
	f(`key_by: user, quota: 9, number_from: "claim:quota"`, "calls", "ann", map[string]any{"quota": 3}, "claim")
}

func TestRetryAfterIsTheEndOfAnOverrideThatRefuses(t *testing.T) {
	t.Parallel()
	f := func(limit string, override int, wantSeconds int) {
		t.Helper()
		clock := testutil.NewClock(time.Date(2027, 1, 31, 0, 0, 0, 0, time.UTC))
		config := callsConfig("", "key_by: ip, "+limit)
		n := harness.StartWithClock(t, config.YAML(), clock.Now)
		n.Token = config.Token

		body := fmt.Sprintf(`{"limit": "calls", "key": "127.0.0.1", "number": %d, "for_s": 5}`, override)
		n.AdminRequest("POST", "/overrides", body)
		for range override {
			n.Get("/a")
		}

		resp := n.Get("/a")
		if got := resp.Header.Get("Retry-After"); resp.Status != 429 || got != strconv.Itoa(wantSeconds) {
			t.Errorf("%s: got %d with Retry-After %q, want %d", limit, resp.Status, got, wantSeconds)
		}
	}

	f("quota: 5, per: month, time_zone: UTC", 1, 5)
	f("rate: 5, per: day", 1, 5)

	// This override does not cause the refusal, so the month must end.
	f("quota: 5, per: month, time_zone: UTC", 6, 86_400)
}

func TestOverrideOfConcurrency(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := callsConfig(harness.StartRedis(t).Addr, "")
	config.Routes = []string{`path: /a, upstream: "` + upstream.URL + `", rate_limit: {name: calls, concurrency: 1}`}
	n := startCalls(t, config)

	defer nodetest.HoldRequest(t, n, upstream, "/a")()
	n.Get("/a").CheckProblem(t, 429, "concurrency-exceeded")

	administer(t, n, "POST /overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 2, "for_s": 3600}`)
	if got := n.Get("/a").Status; got != 200 {
		t.Errorf("got %d, want a second permit", got)
	}
}

func TestOverrideOfAQuotaEndsWithItsPeriod(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Date(2027, 1, 31, 22, 0, 0, 0, time.UTC))
	config := callsConfig("", "key_by: ip, quota: 3, per: month, time_zone: Europe/Berlin")
	n := harness.StartWithClock(t, config.YAML(), clock.Now)
	n.Token = config.Token

	n.AdminRequest("POST", "/overrides", `{"limit": "calls", "key": "127.0.0.1", "number": 9}`)
	for _, want := range []string{"9", "3"} {
		clock.Advance(30 * time.Minute)
		if got := n.Get("/a").Header.Get("X-RateLimit-Limit"); got != want {
			t.Errorf("at %s: got the quota %s, want %s", clock.Now(), got, want)
		}
	}
}

func TestOverrideIsIgnoredIfItsLimitCountsSomethingElse(t *testing.T) {
	t.Parallel()
	config := callsConfig(harness.StartRedis(t).Addr, "key_by: user, rate: 5, per: day")
	config.Routes[0] = strings.Replace(config.Routes[0], "respond: {}", "upstream: "+harness.StartUpstream(t).URL, 1)
	n := startCalls(t, config)
	administer(t, n, "POST /overrides", `{"limit": "calls", "key": "ann", "number": 1000, "for_s": 3600}`)

	f := func(from, to string, wantUnused bool) {
		t.Helper()
		nodetest.Reload(t, n, strings.Replace(config.YAML(), from, to, 1))

		isApplied := callAs(t, n, "ann", "default", 1).Header.Get("X-RateLimit-Limit") == "1000"
		isMarked := strings.Contains(administer(t, n, "GET /overrides", ""), `"unused": true`)
		if isApplied == wantUnused || isMarked != wantUnused {
			t.Errorf("%s: applied is %t, and marked as unused is %t", to, isApplied, isMarked)
		}
	}
	f("per: day", "per: hour", true)
	f("rate: 5", "quota: 5", true)
	f("key_by: user", `key_by: "claim:sub"`, true)
	f("rate: 5", "rate: 5, cost_from: bytes", true)
	f("rate: 5", "rate: 7", false)
	f("name: calls", "name: other", true)

	administer(t, n, "DELETE /overrides", `{"limit": "calls", "key": "ann"}`)
}

func TestBlockHitsQueuedRequests(t *testing.T) {
	t.Parallel()
	upstream := harness.StartUpstream(t)
	config := callsConfig(harness.StartRedis(t).Addr, "")
	config.Routes = []string{`path: /a, upstream: "` + upstream.URL + `", auth_optional: true, rate_limit: [
		{key_by: global, concurrency: 1, wait_ms: 600000}, {name: calls, key_by: user, quota: 9, per: month}]`}
	n := startCalls(t, config)

	release := nodetest.HoldRequest(t, n, upstream, "/a")
	queued := make(chan harness.Response)
	go func() { queued <- callAs(t, n, "ann", "default", 1) }()
	testutil.Eventually(t, "the request is queued", nodetest.IsWaiting(n, 1))

	administer(t, n, "POST /blocks", `{"user": "ann", "for_s": 3600}`)
	release()

	(<-queued).CheckProblem(t, 403, "blocked")

	// A refund is sent in the background, so it can reach Redis after the response.
	testutil.Eventually(t, "the request is refunded", func() bool { return listUsage(t, n, "").counts()["ann"] == 0 })
}

// Some users choose their own names. The operator knows only what the access log says.
func TestEveryUserInTheLogCanBeBlockedAndRevoked(t *testing.T) {
	t.Parallel()
	f := func(name string) {
		t.Helper()
		n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "key_by: ip, rps: 1000"))
		if got := callAs(t, n, name, "pro", 1).Status; got != 200 {
			t.Fatalf("%.40q: got %d, want that an honest token works", name, got)
		}

		nodetest.WaitForLog(t, n, `"route":"/a"`)
		user := regexp.MustCompile(`"user":"[^"]+"`).FindString(n.Log.String())

		administer(t, n, "POST /blocks", `{`+user+`, "for_s": 3600}`)
		callAs(t, n, name, "pro", 1).CheckProblem(t, 403, "blocked")
		if got := callAs(t, n, name+"2", "pro", 1).Status; got != 200 {
			t.Errorf("%.40q: got %d for a similar name, want 200", name, got)
		}

		administer(t, n, "DELETE /blocks", `{`+user+`}`)
		administer(t, n, "POST /auth/revocations", `{`+user+`}`)
		if got := callAs(t, n, name, "pro", 1).Status; got != 401 {
			t.Errorf("%.40q: got %d after the revocation, want 401", name, got)
		}
	}

	f("évé")
	f("eyJhbGciOiJIUzI1NiJ9.e30.abcd")
	f(strings.Repeat("a", 513))
	f(strings.Repeat("€", 1000))
	f("e\u00a0ve")
	f("e\u200bve")
}

func TestExactNameOfAUserCanBeBlockedAndRevoked(t *testing.T) {
	t.Parallel()
	const name = "山田\u3000太郎" // the log shows this space as _
	n := startCalls(t, callsConfig(harness.StartRedis(t).Addr, "key_by: ip, rps: 1000"))

	administer(t, n, "POST /blocks", `{"user": "`+name+`", "for_s": 3600}`)
	callAs(t, n, name, "pro", 1).CheckProblem(t, 403, "blocked")

	administer(t, n, "POST /auth/revocations", `{"user": "`+name+`"}`)
	if got := callAs(t, n, name, "pro", 1).Status; got != 401 {
		t.Errorf("got %d after the revocation, want 401", got)
	}
}

func TestWhomABlockHits(t *testing.T) {
	t.Parallel()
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

	config := callsConfig(harness.StartRedis(t).Addr, "")
	config.More = "defaults: {auth_optional: true, rate_limit: {name: calls, key_by: ip, quota: 100, per: month}}"
	config.Routes = []string{
		`path: /a, respond: {}`,
		`path: /responds, respond: {}, middleware: [responds]`,
		`path: /names, respond: {}, middleware: [names]`,
		`path: /chain, respond: {}, middleware: [names, responds]`,
		`path: /both, respond: {}, middleware: [does_both]`,
		`path: /service, respond: {}, forward_auth: {url: "` + service + `", user_header: X-User, timeout_ms: 60000}`,
	}
	n := harness.StartWithMiddleware(t, config.YAML(), handlers)
	n.Token = config.Token
	harness.WaitForRedis(t, n)

	for _, caller := range []string{
		`"user": "ann"`, `"user": "192.0.2.1"`, `"address": "203.0.113.77/24"`, `"address": "2001:db8::1"`,
	} {
		administer(t, n, "POST /blocks", `{`+caller+`, "for_s": 3600}`)
	}

	f := func(want int, path string, headers ...string) {
		t.Helper()
		if got := n.Get(path, headers...); got.Status != want {
			t.Errorf("%s %.20q: got %d %s, want %d", path, headers, got.Status, got.Body, want)
		}
	}
	for user, want := range map[string]int{"ann": 403, "bob": 200} {
		token := "Bearer " + harness.Token(t, user)
		f(want, "/a", "Authorization", token)
		f(want, "/responds", "Authorization", token)
		for _, path := range []string{"/names", "/chain", "/both", "/service"} {
			f(want, path, "Cookie", user)
			f(want, path, "Cookie", "another", "Authorization", token)
		}
	}
	testutil.Eventually(t, "all but bob's 10 requests are refunded", func() bool {
		return listUsage(t, n, "").String() == "127.0.0.1 10"
	})

	for address, want := range map[string]int{
		"203.0.113.0": 403, "203.0.113.255": 403, "::ffff:203.0.113.1": 403, "2001:db8::2": 403,
		"203.0.112.255": 200, "203.0.114.0": 200, "192.0.2.1": 200, "2001:db8:1::1": 200,
	} {
		f(want, "/a", "X-Forwarded-For", address)
		f(200, "/health", "X-Forwarded-For", address)
	}
}
