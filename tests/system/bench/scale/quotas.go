//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const monthlyQuota = "quota: 1000000, per: month"

// userLimit is a rate that no user of these tables reaches.
const userLimit = 1000

// measureQuotas compares a quota that uses write-behind with one that asks Redis for each request.
func measureQuotas(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	report.AddParagraph("**Users with a rate and a quota**: CPU of the node + CPU of Redis, per request")
	report.BeginTable("", "write-behind", "`strict`", "ratio")

	for _, row := range []struct {
		users     int
		mostRatio float64
	}{
		{users: 50, mostRatio: 0.6},
		{users: 5000, mostRatio: 0.75},
	} {
		if *quick && row.users > quickLimit {
			break
		}

		s := size{nodes: 1, routes: defaultRoutes, users: row.users, rate: defaultRate, userLimit: userLimit}
		s.chooseUser = func(int) int { return rand.IntN(row.users) }

		s.quota = monthlyQuota + ", strict: false"
		writeBehind := measureSize(tb, env, s)
		s.quota = monthlyQuota
		strict := measureSize(tb, env, s)

		ratio := (writeBehind.cpu + writeBehind.redisCPU) / (strict.cpu + strict.redisCPU)
		report.AddRow(
			grouped(row.users),
			fmt.Sprintf("%.0f + %.0f µs", writeBehind.cpu, writeBehind.redisCPU),
			fmt.Sprintf("%.0f + %.0f µs", strict.cpu, strict.redisCPU),
			fmt.Sprintf("%.2f", ratio),
		)

		if ratio > row.mostRatio {
			failed = append(failed, fmt.Sprintf("the quotas of %d users need %.2f × the CPU of strict ones, want ≤ %g",
				row.users, ratio, row.mostRatio))
		}
	}
	return failed
}

// compareLimits measures this build and the one in -against, with and without a quota. They take turns, so that a
// change in the speed of the machine affects both.
func compareLimits(tb testing.TB, env *benchenv.Env, report *results.Report) {
	const rounds = 3

	report.AddParagraph("**CPU of the node and of Redis, per request**: the median of %d rounds", rounds)
	report.BeginTable("users", "limits", "the other build", "this build", "ratio")

	for _, users := range []int{50, 5000, 60_000} {
		for _, limits := range []struct{ name, quota string }{{"rates", ""}, {"rates and a quota", monthlyQuota}} {
			s := size{nodes: 1, routes: defaultRoutes, users: users, rate: defaultRate, userLimit: userLimit}
			s.chooseUser = func(int) int { return rand.IntN(users) }
			s.quota = limits.quota

			cpu := map[string][]float64{}
			for range rounds {
				for _, s.binary = range []string{*against, ""} {
					measured := measureSize(tb, env, s)
					cpu[s.binary] = append(cpu[s.binary], measured.cpu+measured.redisCPU)
				}
			}

			other := slices.Sorted(slices.Values(cpu[*against]))[rounds/2]
			this := slices.Sorted(slices.Values(cpu[""]))[rounds/2]
			report.AddRow(grouped(users), limits.name,
				fmt.Sprintf("%.0f µs", other), fmt.Sprintf("%.0f µs", this), fmt.Sprintf("%.2f", this/other))
		}
	}
}
