//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// measureQuotas compares a quota that uses write-behind with one that asks Redis for each request.
func measureQuotas(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	const (
		quota     = "quota: 1000000, per: month"
		userLimit = 1000
	)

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

		s.quota = quota
		writeBehind := measureSize(tb, env, s)
		s.quota = quota + ", strict: true"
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
