//go:build linux

package main

import (
	"slices"
	"strings"
	"testing"
)

func TestVerdictsCompareWithinARound(t *testing.T) {
	t.Parallel()
	r := results{rounds: map[string][]measurement{}}
	for _, cpu := range []float64{30, 40, 20} {
		r.add(nameNginx, measurement{cpu: cpu})
		r.add(nameNaive, measurement{cpu: 6 * cpu})
		r.add(nameTraefik, measurement{cpu: 8 * cpu})
		r.add(nameFull, measurement{cpu: 2.25 * cpu})
	}
	all, failed := r.verdicts()
	want := []string{
		"2.25 (2.25–2.25) × the CPU time of " + nameNginx + ", target ≤ 1.50",
		"0.28 (0.28–0.28) × the CPU time of " + nameTraefik + ", target ≤ 0.40",
	}
	if !slices.Equal(all, want) || !slices.Equal(failed, want[:1]) {
		t.Errorf("got %q, failed %q, want %q, of which the first fails", all, failed, want)
	}
	if got := r.table(); !strings.Contains(got, "| "+nameFull+" |") || !strings.Contains(got, "67.5 (45.0–90.0)") {
		t.Errorf("table without the median and range of the gateway's CPU time:\n%s", got)
	}
}

func TestRatiosHaveQuartilesAndTargets(t *testing.T) {
	t.Parallel()
	table, missed := ratioTable([]row{{
		figure{"CPU", []comparison{{nameFull, nameNginx, 2.5}, {nameFull, nameBefore, 1}, {nameFull, nameLua, 1}}},
		map[string][]float64{nameFull: {50, 20, 90, 40, 10}, nameNginx: {10, 10, 30, 10, 10}, nameBefore: {50, 20, 90, 40, 10}},
	}})
	if !strings.Contains(table, "| 3.00 (2.00–4.00) | ≤ 2.50, missed |") || strings.Contains(table, nameLua) || len(missed) != 1 {
		t.Errorf("missed %q, want only the target beside nginx:\n%s", missed, table)
	}
}
