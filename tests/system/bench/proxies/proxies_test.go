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

func TestBrowserRequestIsAsPublished(t *testing.T) {
	t.Parallel()
	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(browserRequests(t, 1)[0])))
	if err != nil {
		t.Fatal(err)
	}
	if headers := len(r.Header) + 1; headers != 15 || len(r.Cookies()) != 8 { // Host is not in r.Header
		t.Errorf("got %d headers and %d cookies, want 15 and 8", headers, len(r.Cookies()))
	}
}

func TestRatiosAreTakenWithinARound(t *testing.T) {
	t.Parallel()
	s := scenario{metrics: []string{"CPU"}, proxies: []proxy{{name: "a"}, {name: "b"}}}
	var report results.Report
	s.writeTable(&report, map[cell][]float64{{"a", "CPU"}: {10, 10, 30, 10, 10}, {"b", "CPU"}: {50, 20, 90, 40, 10}})
	got := report.String()
	if want := "| b | 40 (20–50) | 3.000 (2.000–4.000) |"; !strings.Contains(got, want) {
		t.Errorf("the table lacks %q:\n%s", want, got)
	}
}
