//go:build linux

// Command proxies compares the gateway with other proxies. Each gets the same requests, the same upstream and one core.
// They are measured one after the other in several rounds, so that changes in the machine's speed affect all of them.
//
//	go run -C tests/system ./bench/proxies                    all groups of scenarios
//	go run -C tests/system ./bench/proxies -only requests     one group: requests, customers, protocols or transfers
//	go run -C tests/system ./bench/proxies -nginx             only small requests, only beside nginx (2½ minutes)
//	go run -C tests/system ./bench/proxies -users             RS256 tokens and many users, beside a textbook gateway
//	go run -C tests/system ./bench/proxies -cache             the cache: purges, memory, a hanging upstream
//	go run -C tests/system ./bench/proxies -compress          compression, compared with nginx at the same output size
//	go run -C tests/system ./bench/proxies -against BINARY    this working tree compared with another build
//
// The command fails if a proxy responds incorrectly, never because it is slow. It needs nginx, redis-server, h2load and
// taskset. haproxy, nginx's Lua module and current versions of caddy and traefik are measured if they are installed.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const resultsFile = "tests/system/bench/proxies/RESULTS.md"

var (
	rounds   = flag.Int("rounds", 0, "number of `rounds` (default 1 to 15, with -against 20)")
	seconds  = flag.Float64("seconds", 0, "`duration` of one measurement (default 1; some take up to 15 times as long)")
	quick    = flag.Bool("quick", false, "run one short round, to check that the benchmark works")
	write    = flag.Bool("write", false, "replace the tables in "+resultsFile)
	vsNginx  = flag.Bool("nginx", false, "measure only small requests, and only beside nginx")
	sameWork = flag.Bool("users", false, "compare proxies that do the same work for many users")
	cache    = flag.Bool("cache", false, "measure the cache")
	compress = flag.Bool("compress", false, "measure compression")
	only     = flag.String("only", "", "measure one `group` of scenarios: requests, customers, protocols or transfers")
	busy     = flag.Bool("busy", false, "run a CPU-bound process on the core of the proxies")
	against  = flag.String("against", "", "`binary` of another build of the gateway")
)

func main() {
	flag.Parse()
	benchenv.Main(func(tb testing.TB) {
		if *write && *quick {
			tb.Fatal("-write publishes the results: leave out -quick")
		}
		env := benchenv.Start(tb)
		if *busy {
			defer env.KeepCoreBusy()()
		}
		switch {
		case *against != "":
			compareBuilds(tb, env)
		case *vsNginx:
			compareWithNginx(tb, env)
		case *sameWork:
			compareOnSameWork(tb, env)
		case *cache:
			measureCache(tb, env)
		case *compress:
			measureCompression(tb, env)
		default:
			compareProxies(tb, env)
		}
	})
}

// roundsOr returns the number of rounds that the flags ask for, or else the usual number.
func roundsOr(usual int) int {
	if *quick {
		return 1
	}
	return cmp.Or(*rounds, usual)
}

// duration returns how long one measurement takes.
func duration() time.Duration {
	if *quick {
		return 200 * time.Millisecond
	}
	return time.Duration(cmp.Or(*seconds, 1) * float64(time.Second))
}

// publishedFile returns the file in which the tables are replaced, or "" if they are only printed.
func publishedFile() string {
	if *write {
		return resultsFile
	}
	return ""
}

// compareProxies prints the tables of each group of scenarios.
func compareProxies(tb testing.TB, env *benchenv.Env) {
	groups := []group{
		{"requests", smallRequests},
		{"customers", customerScenarios},
		{"protocols", protocols},
		{"transfers", transfers},
	}
	groups = slices.DeleteFunc(groups, func(g group) bool { return *only != "" && g.name != *only })
	if len(groups) == 0 {
		tb.Fatalf("-only must be requests, customers, protocols or transfers, got %q", *only)
	}
	command := strings.Join(append([]string{"go run -C tests/system ./bench/proxies"}, os.Args[1:]...), " ")
	run := results.Begin(tb, publishedFile(), command, "nginx", "haproxy", "caddy", "traefik", "redis-server", "h2load")
	sections := map[string]string{}
	for _, g := range groups {
		report := &results.Report{Progress: os.Stdout}
		report.AddParagraph("%s", run.Conditions)

		scenarios := g.start(tb, env)
		for _, s := range scenarios {
			s.writeTable(report, s.run(tb))
		}
		for _, s := range scenarios {
			stopAll(s.proxies)
		}

		sections[g.name] = report.String()
		fmt.Println() // separates the groups
	}
	run.PublishSections(sections)
}

// compareBuilds prints the tables of this working tree and another build.
func compareBuilds(tb testing.TB, env *benchenv.Env) {
	binary, err := filepath.Abs(*against)
	if err != nil {
		tb.Fatal(err)
	}
	printRequests(tb, []proxy{
		{"the other build", env.StartGateway(binary, env.EverythingOn(1, 0)), true},
		{"this working tree", env.StartGateway("", env.EverythingOn(1, 0)), true},
	}, 20)
}

// compareWithNginx prints what small requests cost in the gateway, with and without features, and in nginx.
func compareWithNginx(tb testing.TB, env *benchenv.Env) {
	printRequests(tb, slices.Concat(
		startIfInstalled(env, nameNginx, nginx(env, nil, "")),
		startBareGateway(env, nil, "http://"+env.Upstream),
		[]proxy{{nameFull, env.StartGateway("", env.EverythingOn(1, 0)), true}},
	), 15)
}

// printRequests prints the tables for minimal requests at full load, and for requests from browsers.
func printRequests(tb testing.TB, proxies []proxy, rounds int) {
	report := &results.Report{Progress: os.Stdout}
	for _, s := range append([]scenario{fullLoad(tb, proxies, rounds)}, browserScenarios(tb, proxies)...) {
		s.writeTable(report, s.run(tb))
	}
}

// checkForwards fails if a proxy responds by itself. Traefik does so until it has read its configuration.
func (p proxy) checkForwards(tb testing.TB) {
	var headers []string
	if p.token {
		headers = []string{"Authorization", "Bearer " + harness.Token(tb, "bench")}
	}
	testutil.Eventually(tb, p.name+" responds with what the upstream sends", func() bool {
		resp := harness.Request(tb, http.MethodGet, "http://"+p.Addr+"/route/0/x", "", headers...)
		return len(resp.Body) == benchenv.ResponseBytes
	})
}

// minimalRequests returns one request with only the headers that the proxy needs.
func (p proxy) minimalRequests(tb testing.TB) [][]byte {
	request := "GET /route/0/x HTTP/1.1\r\nHost: a\r\n"
	if p.token {
		request += "Authorization: Bearer " + harness.Token(tb, "bench") + "\r\n"
	}
	return [][]byte{[]byte(request + "\r\n")}
}

// measure sends the requests in turn, rate per second, and returns the [speedMetrics]. With a rate of 0, it sends as
// fast as the proxy responds.
func (p proxy) measure(tb testing.TB, requests [][]byte, d time.Duration, rate float64) []float64 {
	load := benchenv.Load{Addrs: []string{p.Addr}, Rate: rate, Duration: d, Request: benchenv.InTurn(requests)}
	var l benchenv.Latency
	used := p.cpuDuring(func() { l = load.Run(tb) })
	cpu := float64(used.Microseconds()) / float64(l.Requests)
	return []float64{cpu, l.PerSecond, benchenv.Milliseconds(l.P50), benchenv.Milliseconds(l.P99)}
}
