//go:build linux

// Command history measures what the history of a quota costs: CPU per request, memory in Redis, and time to list it.
//
//	go run -C tests/system ./bench/history [-binary FILE] [-against FILE] [-only PART] [-quick] [-write]
//
// The variants take short turns, so that a change in the speed of the machine affects them alike. It needs nginx and
// redis-server, and takes under three minutes.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-history"
	resultsFile = "tests/system/bench/history/RESULTS.md"

	adminToken = "an-admin-token-that-only-the-benchmark-uses"
)

// experiment is one run of the command.
type experiment struct {
	tb     testing.TB
	env    *benchenv.Env
	report *results.Report

	binary  string
	against string // another build; empty: none
	isQuick bool
}

func main() {
	e := &experiment{report: &results.Report{Progress: os.Stdout}}
	flag.StringVar(&e.binary, "binary", "", "`file` of the gateway to measure; empty: build it")
	flag.StringVar(&e.against, "against", "", "`file` of another gateway, to compare a quota without a history")
	flag.BoolVar(&e.isQuick, "quick", false, "only check that the experiment works")
	only := flag.String("only", "", "measure only this `part`: requests or storage")
	write := flag.Bool("write", false, "replace the tables in "+resultsFile)
	flag.Parse()

	benchenv.Main(func(tb testing.TB) {
		if *only != "" && *only != "requests" && *only != "storage" {
			tb.Fatalf("-only must be requests or storage, got %q", *only)
		}
		if *write && (e.binary != "" || *only != "" || e.isQuick) {
			tb.Fatal("-write publishes all results of this commit: leave out -binary, -only and -quick")
		}
		file := ""
		if *write {
			file = resultsFile
		}

		run := results.Begin(tb, file, command, "redis-server")
		e.tb = tb
		e.env = benchenv.Start(tb)
		if e.binary == "" {
			e.binary = e.env.Build("./cmd/gateway")
		}

		e.report.AddParagraph("%s", run.Conditions)
		if *only != "storage" {
			e.measureRequests()
		}
		if *only != "requests" {
			e.measureMemory()
			e.measureOneYear()
			e.measureExports()
		}
		run.PublishSections(map[string]string{"history": e.report.String()})
	})
}

// scaled returns a number of rounds or customers, which is smaller in a quick run.
func (e *experiment) scaled(full int) int {
	if e.isQuick {
		return max(full/20, 1)
	}
	return full
}

// startGateway starts a gateway whose routes share the quota name. settings are further keys of that quota.
func (e *experiment) startGateway(binary, name, settings string, redisTimeoutMS int) *benchenv.Proxy {
	sections := fmt.Sprintf(`
defaults:
  upstream: "${UPSTREAM}"
  auth_required: true
  rate_limit: {name: %s, key_by: user, quota: 1000000000, per: month, time_zone: UTC, %s}
routes:`, name, settings)
	for _, route := range routes() {
		sections += "\n  - path: " + route
	}

	gateway := e.env.StartGateway(binary, harness.Config{
		Server:       "max_connections_per_client: unlimited",
		Token:        adminToken,
		Redis:        e.env.Redis.Addr,
		RedisTimeout: redisTimeoutMS,
		Upstream:     "http://" + e.env.Upstream,
		Sections:     sections,
	})
	gateway.Node.Token = adminToken
	harness.WaitForRedis(e.tb, gateway.Node)
	e.waitForScans()
	return gateway
}

// waitForScans waits until Redis gets no more SCANs. A node that starts checks the expiry of all counts, which must not
// be measured.
func (e *experiment) waitForScans() {
	scans := func() string {
		_, rest, _ := strings.Cut(e.env.Redis.Info("commandstats"), "cmdstat_scan:")
		calls, _, _ := strings.Cut(rest, ",")
		return calls
	}

	testutil.Eventually(e.tb, "the node has scanned the keys", func() bool {
		before := scans()
		time.Sleep(300 * time.Millisecond)
		return scans() == before
	})
}

// requestsOf returns a [benchenv.Load.Request] in which the first customers take turns. Each of them goes through all
// routes and three models.
func (e *experiment) requestsOf(customers int) func(int) []byte {
	var requests [][]byte
	for _, model := range models(3) {
		for _, route := range routes() {
			for i := range customers {
				requests = append(requests, fmt.Appendf(nil,
					"GET %s HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer %s\r\nX-Model: %s\r\n\r\n",
					route, harness.Token(e.tb, customer(i)), model))
			}
		}
	}
	return benchenv.InTurn(requests)
}
