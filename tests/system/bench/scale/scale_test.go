//go:build linux

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

func TestRoutesAndUsersAreUsedRoundRobin(t *testing.T) {
	t.Parallel()
	work := &workload{
		cluster: &benchenv.Cluster{},
		size:    size{routes: 10, users: 3},
		tokens:  []string{"a", "b", "c"},
	}

	// The second load continues where the first has stopped.
	const node = 0 // the receiver, which does not matter here
	first := string(work.load().Request(node))
	second := string(work.load().Request(node))

	// Request i goes to route i with the token of user i. The host is always "a".
	if want := "GET /route/0/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer a\r\n\r\n"; first != want {
		t.Errorf("first request: got %q, want %q", first, want)
	}
	if want := "GET /route/1/x HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer b\r\n\r\n"; second != want {
		t.Errorf("second request: got %q, want %q", second, want)
	}
}

func TestRowHasTheColumnsOfTheTable(t *testing.T) {
	t.Parallel()
	measured := cost{
		cpu:      91.26,  // µs per request
		scripts:  0.0412, // per request
		redisCPU: 3,      // µs per request
		mib:      30.7,
		page:     2_000_000,             // bytes of the metrics page: 1,953 KiB
		scrape:   12 * time.Millisecond, // the time to fetch that page
		P50:      200 * time.Microsecond,
		P99:      3 * time.Millisecond,
	}

	var report results.Report
	measureSizes(t, nil, &report, nil, nil)         // without numbers, it only adds the header
	report.AddRow(measured.row(grouped(10_000))...) // the first cell names the size, such as 10,000 users

	lines := strings.Split(report.String(), "\n")
	header := lines[0]
	row := lines[2] // below the header and its rule
	if want := "| 10,000 | 91.3 µs | 0.04 | 3.0 µs | 0.2 ms | 3.0 ms | 31 MiB | 1,953 KiB in 12.0 ms |"; row != want {
		t.Errorf("got %q, want %q", row, want)
	}
	if strings.Count(row, "|") != strings.Count(header, "|") {
		t.Errorf("the row has other columns than %q", header)
	}
}

// checkFailure wants one failure that contains the text want, or none if want is empty.
func checkFailure(t *testing.T, name string, failures []string, want string) {
	t.Helper()
	if want == "" {
		if len(failures) > 0 {
			t.Errorf("%s: got the failures %q, want none", name, failures)
		}
		return
	}
	if len(failures) != 1 || !strings.Contains(failures[0], want) {
		t.Errorf("%s: got the failures %q, want one with %q", name, failures, want)
	}
}

// The benchmark fails if 30 nodes need more than 1.5 times the scripts of 3 (mostScripts), and then names the ratio.
func TestThirtyNodesMayNeedHalfAsManyScriptsAgainAsThree(t *testing.T) {
	t.Parallel()
	threeNodes := cost{scripts: .04} // Redis scripts per request

	checkFailure(t, "1.45 times the scripts", checkNodes(threeNodes, cost{scripts: .058}), "")
	checkFailure(t, "1.55 times the scripts", checkNodes(threeNodes, cost{scripts: .062}), "1.55")
}

// The benchmark fails if a million users need more than mostUserMiB beyond what a few need. That is 220 MiB: 64 for the
// token cache and 24 for the buckets, a quarter more for sparse hash tables, and twice all that for the heap to grow.
func TestMillionUsersMayAdd220MiB(t *testing.T) {
	t.Parallel()
	fewUsers := cost{mib: 30}

	checkFailure(t, "219 MiB more", checkUsers(fewUsers, cost{mib: 30 + 219}), "")
	checkFailure(t, "221 MiB more", checkUsers(fewUsers, cost{mib: 30 + 221}), "221 MiB")
}

// The peak in the second half of the samples is compared with the peak in the first half, which is 44 MiB here. It
// may be 1.05 times as high (mostGrowth): 46.2 MiB.
func TestMemoryMayGrowByFivePercent(t *testing.T) {
	t.Parallel()
	steady := []sample{{mib: 40}, {mib: 44}, {mib: 43}, {mib: 46}}
	growing := []sample{{mib: 40}, {mib: 44}, {mib: 43}, {mib: 47}}

	checkFailure(t, "4.5 % more memory", checkGrowth(steady), "")
	checkFailure(t, "6.8 % more memory", checkGrowth(growing), "47.0 MiB")
}
