package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// BenchmarkListUsage lists 100,000 callers, while a client keeps a strict limit busy. It reports how much the node's
// peak memory grows, and how many requests were decided without Redis.
func BenchmarkListUsage(b *testing.B) {
	const callers = 100_000

	harness.RequireRealRedis(b, "benchmark of the usage")
	server := harness.StartRedis(b)
	config := limitConfig(server.Addr, "{name: calls, key_by: user, quota: 1000000000, per: month, strict: true}")
	config.RedisTimeout = 50 // the default
	config.Sections += "\nlog: {access: off}"
	node := harness.StartProcess(b, config.YAML())
	node.Token = config.Token
	harness.WaitForRedis(b, node)

	// Each caller has a UUID, usage in two months, a refund, a plan, and the receipts of three nodes. A count is "TAKEN
	// REFUNDED AT QUOTA CLAIMED PLAN", as in quota.lua, and a receipt is "ID AMOUNT". The values are arbitrary.
	months := []string{listUsage(b, node, "period=previous").Period, listUsage(b, node, "").Period}
	_, err := server.Client.Pipelined(b.Context(), func(pipe redis.Pipeliner) error {
		for i := range callers {
			var key string
			for _, month := range months {
				key = fmt.Sprintf("gateway:{name%%3Acalls:%08x-0000-4000-8000-000000000000:%s}:count", i, month)
				pipe.Set(b.Context(), key, fmt.Sprint(2+i%5000, " 1 1800000000000000 50000 0 pro"), time.Hour)
			}
			for node := range 3 {
				pipe.ZAdd(b.Context(), fmt.Sprint(key, ":", node), redis.Z{Member: "1 1"})
			}

			if i%1000 == 0 { // sends the commands in batches
				if _, err := pipe.Exec(b.Context()); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		b.Fatal(err)
	}

	ctx, stop := context.WithCancel(b.Context())
	var client sync.WaitGroup
	client.Go(func() {
		for ctx.Err() == nil {
			node.Get("/a")
		}
	})

	memoryBefore := peakMiB(node)
	for b.Loop() {
		resp := node.AdminRequest(http.MethodGet, "/limits/calls/usage?top=all&anonymous=false", "")
		if got := strings.Count(resp.Body, `"key"`); got != callers {
			b.Errorf("got %d callers and the status %d, want %d", got, resp.Status, callers)
		}
	}
	stop()
	client.Wait()

	const decisions = "gateway_limiter_decisions_total"
	b.ReportMetric(peakMiB(node)-memoryBefore, "MiB-more")
	b.ReportMetric(node.Metrics().Sum(decisions, `source="redis"`), "redis-decisions")
	b.ReportMetric(node.Metrics().Sum(decisions, `source="local"`), "local-decisions")
}

// peakMiB returns the peak resident memory of a node's process. It returns 0 on other systems than Linux.
func peakMiB(node *harness.Node) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.PID()))
	match := regexp.MustCompile(`VmHWM:\s*(\d+) kB`).FindSubmatch(status)
	if match == nil {
		return 0
	}

	kibibytes, _ := strconv.ParseFloat(string(match[1]), 64)
	return kibibytes / 1024
}
