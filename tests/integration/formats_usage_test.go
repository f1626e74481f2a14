package integration

import (
	"maps"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const recordedQuota = "{name: calls, key_by: user, quota: 5, per: month, time_zone: UTC}"

// recordedUsage is what a node has left in Redis after [recordUsage].
type recordedUsage struct {
	At            time.Time `json:"at"` // on the Redis clock, which decides the period
	CountingSince time.Time `json:"counting_since"`
	Redis         redisData `json:"redis"`
}

// recordUsage lets ann use 3 requests of her quota on the plan pro, and bob all 5 of his.
func recordUsage(t *testing.T) *recordedUsage {
	t.Helper()
	server := harness.StartRedis(t)
	node := startNodeWithRedis(t, limitConfig(server.Addr, recordedQuota))

	sendRequests(t, node, 3, "ann", "pro")
	sendRequests(t, node, 5, "bob", noPlan)

	var list usageList
	testutil.Eventually(t, "the node lists the usage", func() bool {
		resp := node.AdminRequest("GET", "/limits/calls/usage", "")
		resp.JSON(t, &list)
		return resp.Status == 200
	})
	node.Stop()

	return &recordedUsage{
		At:            server.Client.Time(t.Context()).Val().UTC(),
		CountingSince: list.CountingSince,
		Redis:         dumpRedis(t, server),
	}
}

// A node that starts with the Redis of an earlier release bills all that was counted there, and counts on.
func TestRecordedUsage(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		usage := recorded.Usage
		if usage == nil {
			t.Skip("the recording has no usage")
		}

		// The clock of a real Redis cannot be set.
		server := fakeredis.Listen(t)
		server.SetTime(usage.At)
		client := redis.NewClient(&redis.Options{Addr: server.Addr()})
		defer client.Close()
		usage.Redis.restore(t, client)

		node := startNodeWithRedis(t, limitConfig(server.Addr(), recordedQuota))

		expectBill := func(period string, want map[string]int) {
			t.Helper()
			listUsage(t, node, "") // makes the node read the Redis clock
			list := listUsage(t, node, "period="+period)
			if !maps.Equal(list.counts(), want) || list.Warning != "" {
				t.Errorf("the %s period: got %v and the warning %q, want %v", period, list, list.Warning, want)
			}
			if !list.CountingSince.Equal(usage.CountingSince) {
				t.Errorf("counting since %s, want %s", list.CountingSince, usage.CountingSince)
			}
		}

		expectBill("current", map[string]int{"ann": 3, "bob": 5})
		body := node.AdminRequest("GET", "/limits/calls/usage", "").Body
		expectContains(t, "the terms of the last requests", body, `"plan":"pro","quota":5`)

		getAs(t, node, "ann", "pro").CheckStatus(t, "the fourth request of ann", 200)
		getAs(t, node, "bob", noPlan).CheckStatus(t, "the sixth request of bob", 429)

		server.SetTime(time.Date(usage.At.Year(), usage.At.Month()+1, 2, 0, 0, 0, 0, time.UTC))
		expectBill("previous", map[string]int{"ann": 4, "bob": 5})
	})
}
