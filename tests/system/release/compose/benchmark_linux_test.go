package compose

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

var (
	binary = flag.String("binary", "",
		"the gateway that BenchmarkStack measures; default: a build of the working tree")
	resultsFile = flag.String("results", "", "`file` in which BenchmarkStack replaces the table")
)

// leastPostShare is the smallest allowed ratio of small POSTs per second to GETs.
const leastPostShare = 0.85

// BenchmarkStack measures GETs, small POSTs, and GETs that each have a new connection. It fails if the POSTs reach less
// than leastPostShare.
func BenchmarkStack(b *testing.B) {
	requireDocker(b)
	run := results.Begin(b, *resultsFile, "make bench-stack")
	rounds := 5
	duration := 6 * time.Second
	if testing.Short() {
		rounds = 1
		duration = time.Second
	}

	stack := startStackForBenchmark(b)
	headers := " /api/users/1 HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer " + harness.Token(b, "ann") + "\r\n"
	send := func(request string, newConnections bool) benchenv.Latency {
		message := []byte(request)
		return benchenv.Load{
			Addrs:          []string{strings.TrimPrefix(stack.URL, "http://")},
			Duration:       duration,
			NewConnections: newConnections,
			Request:        func(int) []byte { return message },
		}.Run(b)
	}
	get := "GET" + headers + "\r\n"
	post := "POST" + headers + "Content-Length: 500\r\n\r\n" + strings.Repeat("x", 500)

	send(get, false) // the first requests cost more
	var gets, posts, connects []benchenv.Latency
	for range rounds {
		gets = append(gets, send(get, false))
		posts = append(posts, send(post, false))
		connects = append(connects, send(get, true))
	}

	rate := func(l benchenv.Latency) float64 { return l.PerSecond }
	p99 := func(l benchenv.Latency) float64 { return benchenv.Milliseconds(l.P99) }
	shareOf := func(runs []benchenv.Latency) float64 {
		return results.SpreadOf(runs, rate).Median / results.SpreadOf(gets, rate).Median
	}

	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s%s.", run.Conditions, stack.exec("nginx", "nginx -v 2>&1"))
	report.BeginTable("Request", "Requests/s", "Ratio to GET", "p99")
	addRow := func(name string, runs []benchenv.Latency) {
		report.AddRow(name,
			results.SpreadOf(runs, rate).Format("%.0f"),
			fmt.Sprintf("%.2f", shareOf(runs)),
			fmt.Sprintf("%.0f ms", results.SpreadOf(runs, p99).Median))
	}
	addRow("GET", gets)
	addRow("POST of 500 bytes", posts)
	addRow("GET on a new connection", connects)

	// One short round is too noisy for a bound.
	if share := shareOf(posts); share < leastPostShare && !testing.Short() {
		b.Errorf("POSTs reach %.2f times the rate of GETs, want at least %.2f", share, leastPostShare)
	}
	run.PublishSections(map[string]string{"stack": report.String()})
}

// startStackForBenchmark starts three gateways with the shipped config.yaml, but without sampled traces, and with rate
// limits that the load does not reach.
func startStackForBenchmark(b *testing.B) *stack {
	b.Helper()
	s := newStack(b, "benchmark", 0)
	s.env = append(s.env, "OTEL_SAMPLE_RATIO=0")

	s.write("config.yaml", string(testutil.Must(os.ReadFile(harness.Path("config.yaml")))))
	s.replace("config.yaml",
		"rps: 100, burst: 150", "rps: 100000",
		"rps: 1000, burst: 1200", "rps: 100000")
	if *binary != "" {
		s.run(fmt.Sprintf("cp %q %q", *binary, filepath.Join(buildContext(), "out/gateway")))
	}

	s.compose("up", "--build", "-d", "--scale", "gateway=3", "users-service", "gateway", "nginx")
	s.waitForNginx()
	return s
}
