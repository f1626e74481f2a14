//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
)

// measurement is what a proxy did in one round.
type measurement struct {
	benchenv.Latency
	cpu    float64 // µs per request
	kernel float64 // µs of it in the kernel
	mib    float64 // memory at the end
}

// results are the measurements of all proxies.
type results struct {
	names  []string                 // in the order of the table
	rounds map[string][]measurement // by name
}

func (r *results) add(name string, m measurement) {
	if !slices.Contains(r.names, name) {
		r.names = append(r.names, name)
	}
	r.rounds[name] = append(r.rounds[name], m)
}

// ratio compares the CPU time of two proxies within each round, because the machine affects both.
func (r *results) ratio(name, to string) benchenv.Spread {
	var ratios []float64
	for i, m := range r.rounds[name] {
		ratios = append(ratios, m.cpu/r.rounds[to][i].cpu)
	}
	return benchenv.SpreadOf(ratios, func(ratio float64) float64 { return ratio })
}

// targets are the most CPU time that the gateway with everything on should use, compared with others.
var targets = []struct {
	name string
	most float64
}{{nameNginx, 1.5}, {nameTraefik, 0.4}}

// verdicts compares the gateway with its targets. Those that it misses are also in failed.
func (r *results) verdicts() (all, failed []string) {
	for _, target := range targets {
		if len(r.rounds[target.name]) == 0 {
			continue // not installed
		}
		ratio := r.ratio(nameFull, target.name)
		verdict := fmt.Sprintf("%s × the CPU time of %s, target ≤ %.2f", ratio.Format("%.2f"), target.name, target.most)
		all = append(all, verdict)
		if ratio.Median > target.most {
			failed = append(failed, verdict)
		}
	}
	return all, failed
}

// table returns the medians and ranges over the rounds, in Markdown.
func (r *results) table() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Responses of 1 KiB. Median and range of %d rounds.\n", len(r.rounds[r.names[0]]))
	b.WriteString("\n| | requests/s | p50, ms | p99, ms | CPU per request, µs | of it in the kernel | to the first | memory, MiB |\n")
	b.WriteString("|---|---|---|---|---|---|---|---|\n")
	for _, name := range r.names {
		column := func(layout string, figure func(measurement) float64) string {
			return benchenv.SpreadOf(r.rounds[name], figure).Format(layout)
		}
		fmt.Fprintf(&b, "| %s |", strings.Join([]string{
			name,
			column("%.0f", func(m measurement) float64 { return m.PerSecond }),
			column("%.1f", func(m measurement) float64 { return benchenv.Milliseconds(m.P50) }),
			column("%.1f", func(m measurement) float64 { return benchenv.Milliseconds(m.P99) }),
			column("%.1f", func(m measurement) float64 { return m.cpu }),
			column("%.1f", func(m measurement) float64 { return m.kernel }),
			r.ratio(name, r.names[0]).Format("%.2f"),
			column("%.0f", func(m measurement) float64 { return m.mib }),
		}, " | "))
		b.WriteString("\n")
	}
	return b.String()
}
