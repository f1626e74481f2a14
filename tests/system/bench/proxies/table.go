//go:build linux

package main

import (
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// cell identifies the rounds of one proxy and one metric.
type cell struct{ proxy, metric string }

// run measures each proxy once per round.
func (s scenario) run(tb testing.TB) map[cell][]float64 {
	values := map[cell][]float64{}
	proxies := slices.Clone(s.proxies)
	for range roundsOr(s.rounds) {
		for _, p := range proxies {
			for i, value := range s.measure(p) {
				c := cell{p.name, s.metrics[i]}
				values[c] = append(values[c], value)
			}
		}
		slices.Reverse(proxies) // so that none is always first
	}
	for c, rounds := range values {
		results.Record(tb, results.Key(s.name, c.proxy, c.metric), rounds...)
	}
	tb.Logf("measured %s", s.name)
	return values
}

// writeTable adds the medians and quartiles to a report. The first metric is also compared with the baseline. That
// ratio is taken within each round, because the speed of the machine changes between rounds.
func (s scenario) writeTable(report *results.Report, values map[cell][]float64) {
	baseline := s.proxies[0].name
	report.BeginTable(append([]string{s.name, s.metrics[0], "relative to " + baseline}, s.metrics[1:]...)...)
	for _, p := range s.proxies {
		row := []string{p.name}
		for _, metric := range s.metrics {
			q := results.Quartiles(values[cell{p.name, metric}])
			row = append(row, results.Number(q.Median)+" ("+results.Number(q.Low)+"–"+results.Number(q.High)+")")
		}

		var ratios []float64
		for round, value := range values[cell{p.name, s.metrics[0]}] {
			ratios = append(ratios, value/values[cell{baseline, s.metrics[0]}][round])
		}
		row = slices.Insert(row, 2, results.Quartiles(ratios).Format("%.3f"))

		report.AddRow(row...)
	}
}
