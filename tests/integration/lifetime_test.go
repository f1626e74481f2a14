package integration

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/nodetest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// lifetimeCalls is a rate limit that gives each user 5 requests, once.
const lifetimeCalls = "{name: calls, key_by: user, quota: 5, per: lifetime}"

// noTTL is what the command TTL returns for a key that never expires.
const noTTL = time.Duration(-1)

// ttlOfCount returns for how long Redis keeps the only lifetime count of a caller.
func ttlOfCount(t *testing.T, redis *harness.Redis, caller string) time.Duration {
	t.Helper()
	var keys []string
	testutil.Eventually(t, "Redis has one count of "+caller, func() bool {
		keys = redis.Client.Keys(t.Context(), "*"+caller+"*:lifetime}:count").Val()
		return len(keys) == 1
	})
	return testutil.Must(redis.Client.TTL(t.Context(), keys[0]).Result())
}

// expectCountNeverExpires checks that Redis keeps the lifetime count of a caller forever.
func expectCountNeverExpires(t *testing.T, redis *harness.Redis, caller string) {
	t.Helper()
	if got := ttlOfCount(t, redis, caller); got != noTTL {
		t.Errorf("the count of %s expires in %v, want never", caller, got)
	}
}

func TestLifetimeCountNeverExpiresInRedis(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(redis.Addr, lifetimeCalls))

	sendRequests(t, node, 3, "ann", noPlan)
	expectCountNeverExpires(t, redis, "ann")

	expectLimitsCommand(t, node, "reset calls ann --tokens 1", 0, "never")
	expectUsage(t, node, "ann 2")
	expectCountNeverExpires(t, redis, "ann")
}

// Strangers can invent addresses, and would fill Redis for good.
func TestLifetimeCountOfAnAnonymousCallerExpires(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(redis.Addr, lifetimeCalls))

	node.Get("/a").CheckStatus(t, "the anonymous request", http.StatusOK)

	const want = 31 * 24 * time.Hour
	if got := ttlOfCount(t, redis, "127.0.0.1"); got.Round(time.Hour) != want {
		t.Errorf("the count expires in %v, want %v", got, want)
	}
}

func TestLifetimeCountSurvivesRestartsAndTheMoveToRedis(t *testing.T) {
	t.Parallel()
	node := harness.StartProcess(t, limitConfig(noRedis, lifetimeCalls).YAML())
	for range 2 {
		sendRequests(t, node, 1, "ann", noPlan)
		node.Stop()
		node = startWithSameDisk(t, node)
	}
	expectUsage(t, node, "ann 2")
	node.Stop()

	redis := harness.StartRedis(t)
	node.Replace(limitConfig(redis.Addr, lifetimeCalls).YAML())
	node = startWithSameDisk(t, node)
	harness.WaitForRedis(t, node)
	nodetest.WaitForLog(t, node, "carried the counts of quotas over")

	expectCountNeverExpires(t, redis, "ann")
	expectServedOutOf30(t, []*harness.Node{node}, "ann", noPlan, 3)
}

func TestLifetimeCountSurvivesARestartInAnOutage(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t)
	relay := harness.StartRelay(t, redis.Addr)
	node := harness.StartProcess(t, limitConfig(relay.Addr, lifetimeCalls).YAML())
	harness.WaitForRedis(t, node)
	sendRequests(t, node, 1, "ann", noPlan)

	relay.Close()
	harness.WaitForLocalLimits(t, node)
	sendRequests(t, node, 2, "ann", noPlan)
	sendRequests(t, node, 1, "bob", noPlan)
	node.Stop()
	node = startWithSameDisk(t, node)

	relay.Open()
	nodetest.WaitForLog(t, node, "limiter: sent the usage in the state file to redis")
	harness.WaitForRedis(t, node)

	expectCountNeverExpires(t, redis, "ann")
	expectCountNeverExpires(t, redis, "bob")
	expectUsage(t, node, "ann 3, bob 1")
}

// The customer may have credit left, so it must not be told to buy more.
func TestLifetimeQuotaThatCannotBeCheckedAsksForARetry(t *testing.T) {
	t.Parallel()
	relay := harness.StartRelay(t, harness.StartRedis(t).Addr)
	node := startNodeWithRedis(t,
		limitConfig(relay.Addr, "{name: calls, key_by: user, quota: 5, per: lifetime, on_redis_down: closed}"))
	relay.Close()
	harness.WaitForLocalLimits(t, node)

	resp := getAs(t, node, "ann", noPlan)

	resp.CheckProblem(t, http.StatusTooManyRequests, "quota-unavailable")
	nodetest.CheckHeaders(t, "the refusal", resp.Header, map[string]string{
		"Retry-After":       "5",
		"X-Should-Retry":    "",
		"RateLimit":         `"calls";r=0;a=0`,
		"X-RateLimit-Reset": "",
	})
}

func TestLossOfLifetimeCountsIsReported(t *testing.T) {
	t.Parallel()
	harness.RequireRealRedis(t, "lost usage")
	redis := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(redis.Addr, lifetimeCalls))
	sendRequests(t, node, 2, "ann", noPlan)
	testutil.Eventually(t, "the node has written the probe by which it notices a data loss", func() bool {
		return len(redis.Client.Keys(t.Context(), "*probes*").Val()) > 0
	})
	expectLimitsCommand(t, node, "usage calls --csv", 0, "ann,2")

	redis.Client.FlushAll(t.Context())

	testutil.Eventually(t, "the list warns of the data loss, and is restored", func() bool {
		list := listUsage(t, node, "")
		return strings.Contains(list.Warning, lostData) && list.String() == "ann 2"
	})
	expectLimitsCommand(t, node, "usage calls --csv", 3, "ann,2", lostData)
	expectCountNeverExpires(t, redis, "ann")
}

func TestLifetimeCountSurvivesTheSameEditsAsAMonthlyOne(t *testing.T) {
	t.Parallel()
	const named = "routes: [{path: /a, rate_limit: " + lifetimeCalls + "}]"
	monthly := strings.Replace(named, "lifetime", "month", 1)
	const ends = "the count of the quota calls ends"

	edits := []quotaEdit{
		{name: "a month becomes a lifetime", before: monthly, after: named, isFresh: true, wantWarning: ends},
		{name: "a lifetime becomes a month", before: named, after: monthly, isFresh: true, wantWarning: ends},
		{
			name:   "the time zone changes",
			before: strings.Replace(named, "per:", "time_zone: UTC, per:", 1),
			after:  strings.Replace(named, "per:", "time_zone: Asia/Tokyo, per:", 1),
		},
	}

	// A lifetime quota cannot be keyed by an address or a header.
	toLifetime := strings.NewReplacer(
		"per: month", "per: lifetime",
		"key_by: ip", `key_by: "claim:org"`,
		"header:X-Tool", "claim:org",
		"header:x-tool", "claim:org",
	)
	for _, edit := range quotaEdits() {
		edit.before = toLifetime.Replace(edit.before)
		edit.after = toLifetime.Replace(edit.after)
		if strings.HasPrefix(edit.wantWarning, "overrides must") {
			edit.wantWarning = "" // a lifetime keeps its overrides
		}
		edits = append(edits, edit)
	}

	for _, edit := range edits {
		t.Run(edit.name, func(t *testing.T) {
			t.Parallel()
			redisAddr := fakeredis.Listen(t).Addr()
			node := startWithSections(t, redisAddr, edit.before)
			expectLeft(t, node, "/a", "4")

			reloadWithSections(t, node, redisAddr, edit.after)

			edit.expectResult(t, node)
		})
	}
}

func TestLifetimeCountIsFoundAfterAnEditWithoutRecordedIDs(t *testing.T) {
	t.Parallel()
	redis := fakeredis.Listen(t)
	node := startWithSections(t, redis.Addr(), strings.Replace(unnamedRoute, "month", "lifetime", 1))
	expectLeft(t, node, "/a", "4")
	node.Stop()
	redis.Del(storedQuotaIDs)

	node = startWithSections(t, redis.Addr(), strings.Replace(editedRoute, "month", "lifetime", 1))

	expectLeft(t, node, "/a", "3")
}
