//go:build linux

package main

import (
	"strings"
	"testing"
)

func TestRatiosAreTakenWithinARound(t *testing.T) {
	t.Parallel()
	s := scenario{metrics: []string{"CPU"}, proxies: []proxy{{name: "a"}, {name: "b"}}}
	got := s.table(map[cell][]float64{{"a", "CPU"}: {10, 10, 30, 10, 10}, {"b", "CPU"}: {50, 20, 90, 40, 10}})
	if want := "| b | 40 (20–50) | 3.000 (2.000–4.000) |"; !strings.Contains(got, want) {
		t.Errorf("the table lacks %q:\n%s", want, got)
	}
}
