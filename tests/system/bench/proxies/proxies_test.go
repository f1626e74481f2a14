//go:build linux

package main

import (
	"bufio"
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// The published results say that a browser sends 15 headers and 8 cookies.
func TestBrowserRequestIsAsPublished(t *testing.T) {
	t.Parallel()
	const users = 1
	text := browserRequests(t, users)[0]

	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(text)))
	if err != nil {
		t.Fatal(err)
	}

	if got := len(r.Header) + 1; got != 15 { // Host is not in r.Header
		t.Errorf("got %d headers, want 15", got)
	}
	if got := len(r.Cookies()); got != 8 {
		t.Errorf("got %d cookies, want 8", got)
	}
}

// The speed of the machine changes between rounds, so only values of the same round can be compared.
func TestRatiosAreTakenWithinARound(t *testing.T) {
	t.Parallel()
	comparison := scenario{metrics: []string{"CPU"}, proxies: []proxy{{name: "baseline"}, {name: "other"}}}
	rounds := map[cell][]float64{
		{proxy: "baseline", metric: "CPU"}: {10, 10, 30, 10, 10},
		{proxy: "other", metric: "CPU"}:    {50, 20, 90, 40, 10},
	}

	var report results.Report
	comparison.writeTable(&report, rounds)

	// A cell has the median and the quartiles. The ratios of the rounds are 5, 2, 3, 4 and 1, so their median is 3.
	// The ratio of the medians would be 40 / 10 = 4. Of five values, the quartiles are the second and the fourth.
	want := "| other | 40 (20–50) | 3.000 (2.000–4.000) |"
	if got := report.String(); !strings.Contains(got, want) {
		t.Errorf("the table lacks %q:\n%s", want, got)
	}
}
