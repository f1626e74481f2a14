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
		"the gateway that BenchmarkStack measures; default: one without profile optimization")
	resultsFile = flag.String("results", "", "`file` in which BenchmarkStack replaces the table")
)

// leastGain is the smallest allowed ratio of GET requests per second with the pool to those without it. About 1.9 has
// been measured, and the rest is slack for noise.
const leastGain = 1.7

// BenchmarkStack compares the included nginx file with one that has no connection pool. It fails if the pool gains less
// than leastGain for GET requests.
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
	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s%s.", run.Conditions, stack.exec("nginx", "nginx -v 2>&1"))
	report.BeginTable("Request", "Requests/s without a pool", "as included", "Ratio",
		"p99 without a pool", "as included")

	headers := " /api/users/1 HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer " + harness.Token(b, "ann") + "\r\n"
	for _, workload := range []struct{ name, request string }{
		{"GET", "GET" + headers + "\r\n"},
		{"POST of 500 bytes", "POST" + headers + "Content-Length: 500\r\n\r\n" + strings.Repeat("x", 500)},
	} {
		request := []byte(workload.request)
		load := benchenv.Load{
			Addrs:    []string{stack.address(stack.containers("nginx")[0]) + ":80"},
			Duration: duration,
			Request:  func(int) []byte { return request },
		}
		load.Run(b) // the first requests cost more

		var without, with []benchenv.Latency
		for range rounds {
			stack.useNginxFile("testdata/without-pool.conf")
			without = append(without, load.Run(b))
			stack.useNginxFile(harness.Path("deploy/nginx/default.conf"))
			with = append(with, load.Run(b))
		}

		rate := func(l benchenv.Latency) float64 { return l.PerSecond }
		p99 := func(l benchenv.Latency) float64 { return benchenv.Milliseconds(l.P99) }
		gain := results.SpreadOf(with, rate).Median / results.SpreadOf(without, rate).Median
		report.AddRow(workload.name,
			results.SpreadOf(without, rate).Format("%.0f"),
			results.SpreadOf(with, rate).Format("%.0f"),
			fmt.Sprintf("%.2f", gain),
			fmt.Sprintf("%.0f ms", results.SpreadOf(without, p99).Median),
			fmt.Sprintf("%.0f ms", results.SpreadOf(with, p99).Median))

		// nginx uses the pool only for GET and HEAD, and one short round is too noisy for a bound.
		if workload.name == "GET" && gain < leastGain && !testing.Short() {
			b.Errorf("the pool gives %.2f times the requests, want at least %.1f", gain, leastGain)
		}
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

// useNginxFile returns when clients are served only by a worker with this file as its default.conf.
func (s *stack) useNginxFile(path string) {
	s.t.Helper()
	// The admin port has another nginx, whose worker stays.
	workers := func() []string {
		return strings.Fields(s.exec("nginx", "ps | awk '/nginx: [w]orker/ { print $1 }'"))
	}

	before := workers()
	s.write("deploy/nginx/default.conf", string(testutil.Must(os.ReadFile(path))))
	s.exec("nginx", "nginx -s reload")
	testutil.Eventually(s.t, "nginx has replaced its worker", func() bool {
		now := workers()
		return len(now) == len(before) && !containsAll(now, before)
	})
}
