package integration

import (
	"fmt"
	"net/http"
	"strconv"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// BenchmarkRedisCPUOfAQuota measures how much CPU time Redis needs for a request with a quota, by its own account, and
// reports the request rate at which that fills half of a core. Each iteration is a second of load from 50 customers.
func BenchmarkRedisCPUOfAQuota(b *testing.B) {
	const (
		requestsPerSecond = 3000
		customers         = 50
	)
	harness.RequireRealRedis(b, "benchmark of quotas")

	for _, isStrict := range []bool{true, false} {
		b.Run(fmt.Sprint("strict=", isStrict), func(b *testing.B) {
			server := harness.StartRedis(b)
			config := limitConfig(server.Addr, fmt.Sprintf(
				`{name: calls, key_by: "header:X-Customer", quota: 100000000, per: month, strict: %t}`, isStrict))
			config.Sections += "\nlog: {access: off}"
			node := harness.StartProcess(b, config.YAML())
			harness.WaitForRedis(b, node)

			load := harness.Load{URLs: []string{node.URL("/a")}, Rate: requestsPerSecond, Count: requestsPerSecond}
			load.Prepare = func(i int, req *http.Request) { req.Header.Set("X-Customer", strconv.Itoa(i%customers)) }

			served := 0
			secondsBefore := cpuSeconds(b, server)
			for b.Loop() {
				served += load.Run(b.Context()).Count(http.StatusOK)
			}
			secondsEach := (cpuSeconds(b, server) - secondsBefore) / float64(served)

			b.ReportMetric(secondsEach*1e6, "redis-µs/request")
			b.ReportMetric(0.5/secondsEach, "requests/s-at-half-a-core")
		})
	}
}

// cpuSeconds returns the CPU time that Redis has used since its start.
func cpuSeconds(b *testing.B, server *harness.Redis) (sum float64) {
	b.Helper()
	for _, text := range captures(`used_cpu_(?:sys|user):([\d.]+)`, server.Info("cpu")) {
		seconds, err := strconv.ParseFloat(text, 64)
		if err != nil {
			b.Fatal(err)
		}
		sum += seconds
	}
	return sum
}
