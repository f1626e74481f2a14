//go:build linux

package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	memorySamples = 16
	mostGrowth    = 1.05 // the second half may use this many times the memory of the first
	memoryUsers   = 10_000
)

// sample is the memory of a node after a number of requests.
type sample struct {
	requests int
	mib      float64
}

// measureMemory sends requests to one node as fast as it responds, and reads its memory in between.
func measureMemory(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string) {
	w := startWorkload(tb, env, size{nodes: 1, routes: defaultRoutes, users: memoryUsers})
	defer w.cluster.Kill()

	report.AddParagraph("**Memory over time**, at full speed")
	report.BeginTable("requests", "memory")
	var samples []sample
	for range memorySamples {
		load := w.load()
		load.Duration = duration()
		load.Run(tb)
		s := sample{w.next, w.mib()}
		samples = append(samples, s)
		report.AddRow(grouped(s.requests), fmt.Sprintf("%.1f MiB", s.mib))
	}
	return checkGrowth(samples)
}

// checkGrowth compares the peak memory of both halves.
func checkGrowth(samples []sample) (failed []string) {
	half := len(samples) / 2
	most := func(part []sample) float64 {
		return slices.MaxFunc(part, func(a, b sample) int { return int(a.mib*1000 - b.mib*1000) }).mib
	}
	before := most(samples[:half])
	after := most(samples[half:])
	if after > mostGrowth*before {
		failed = append(failed, fmt.Sprintf("memory grows from %.1f to %.1f MiB, want ≤ 5 %%", before, after))
	}
	return failed
}
