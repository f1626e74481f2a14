package integration

import (
	"net/http"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const recordedCreditsQuota = `{name: credits, key_by: user, quota: 1, per: lifetime, time_zone: UTC,
      history_days: 30, split_by: "claim:plan"}`

// recordedCredits is what nodes with and without Redis have stored after [sellCredits].
type recordedCredits struct {
	At    time.Time `json:"at"`
	Redis redisData `json:"redis"`
	State []byte    `json:"state"` // see [archiveState]
}

// sellCredits gives ann 3 credits, of which she uses 2, and blocks the plan trial. It then stops the node.
func sellCredits(t *testing.T, node *harness.Node) {
	t.Helper()
	node.AdminRequest("POST", "/overrides", `{"limit": "credits", "key": "ann", "number": 3}`).
		CheckStatus(t, "the top-up", http.StatusOK)
	node.AdminRequest("POST", "/blocks", `{"claim": "plan", "value": "trial", "for_s": 86400}`).
		CheckStatus(t, "the block", http.StatusOK)
	sendRequests(t, node, 2, "ann", "pro").CheckStatus(t, "the second request of ann", http.StatusOK)
	node.Stop()
}

func recordCredits(t *testing.T) *recordedCredits {
	t.Helper()
	server := harness.StartRedis(t)
	sellCredits(t, startNodeWithRedis(t, limitConfig(server.Addr, recordedCreditsQuota)))

	single := startNode(t, limitConfig(noRedis, recordedCreditsQuota))
	sellCredits(t, single)

	return &recordedCredits{At: time.Now().UTC(), Redis: dumpRedis(t, server), State: archiveState(t, single)}
}

// A node that starts with the Redis or the state directory of an earlier release has its credits and their history.
func TestRecordedCredits(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		credits := recorded.Credits
		if credits == nil {
			t.Skip("the recording has no credits")
		}

		server := fakeredis.Listen(t)
		server.SetTime(credits.At)
		client := redis.NewClient(&redis.Options{Addr: server.Addr()})
		defer client.Close()
		credits.Redis.restore(t, client)

		clock := testutil.NewRunningClock()
		clock.Set(credits.At)
		withRedis := startNodeWithClock(t, limitConfig(server.Addr(), recordedCreditsQuota), clock)
		harness.WaitForRedis(t, withRedis)
		single := startNodeWithClock(t,
			withRecordedState(t, limitConfig(noRedis, recordedCreditsQuota), credits.State), clock)

		for _, node := range []*harness.Node{withRedis, single} {
			testutil.Eventually(t, "the node is ready", func() bool { return node.Get("/ready").Status == 200 })

			history := node.AdminRequest("GET", "/limits/credits/history", "").Body
			want := `{"key":"ann","day":"` + credits.At.Format(time.DateOnly) + `","route":"/a","split":"pro","used":2}`
			expectContains(t, "the history", history, want)

			getAs(t, node, "ann", "pro").CheckStatus(t, "the third request of ann", http.StatusOK)
			getAs(t, node, "ann", "pro").CheckStatus(t, "her fourth request", http.StatusTooManyRequests)
			getAs(t, node, "bob", "trial").CheckProblem(t, http.StatusForbidden, "blocked")
		}
	})
}
