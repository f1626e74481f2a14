//go:build linux

// Command proxies measures the gateway beside other proxies: the same requests, the same upstream and
// one core for the proxy. It measures them in turn, in several rounds.
//
//	go run ./tests/bench/proxies                    all proxies that are installed
//	go run ./tests/bench/proxies -http2             HTTP/2 and gRPC, beside nginx only
//	go run ./tests/bench/proxies -cache             the cache: hits beside nginx, purges, memory, a hanging upstream
//	go run ./tests/bench/proxies -only event        one scenario, on a quiet and on a busy core
//	go run ./tests/bench/proxies -against BINARY    this working tree beside another build of the gateway
//	go run ./tests/bench/proxies -profile FILE      a CPU profile of the gateway, for the compiler
//
// The first form fails if the gateway uses more CPU time than it should. With -quick it measures for a
// moment and fails only if something does not work. nginx, redis-server, h2load and taskset must be installed.
// haproxy, caddy, traefik and Lua for nginx are measured if they are.
// On a shared machine only the ratios mean something.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

var (
	rounds  = flag.Int("rounds", 0, "number of `rounds` (default 1 to 9, with -against 20)")
	seconds = flag.Float64("seconds", 0, "`duration` of one measurement (default 1; some take up to 15 times as long)")
	quick   = flag.Bool("quick", false, "one short round, without a verdict")
	write   = flag.String("write", "", "`file` in which to replace the table")
	http2   = flag.Bool("http2", false, "only HTTP/2 and gRPC, beside nginx")
	cache   = flag.Bool("cache", false, "only the cache")
	only    = flag.String("only", "", "only the scenarios whose name contains this `text`; \":\" is all")
	before  = flag.String("before", "", "`commit` of an earlier gateway, for the scenarios")
	against = flag.String("against", "", "`binary` of another build of the gateway")
	profile = flag.String("profile", "", "`file` to write a CPU profile to")
)

func main() {
	flag.Parse()
	benchenv.Main(func(tb testing.TB) {
		env := benchenv.Start(tb)
		switch {
		case *profile != "":
			writeProfile(tb, env)
		case *against != "":
			compareBuilds(tb, env)
		case *http2:
			fmt.Print(compareHTTP2(tb, env))
		case *cache:
			measureCache(tb, env)
		case *only != "":
			tables, _ := compareScenarios(tb, env, buildBefore(env))
			fmt.Print(tables)
		default:
			compareProxies(tb, env)
		}
	})
}

// roundsOr returns the number of rounds, if usual is what a table needs.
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

// buildBefore returns the binary of the earlier gateway, or "" if there is none.
func buildBefore(env *benchenv.Env) string {
	if *before == "" {
		return ""
	}
	return env.BuildCommit(*before)
}

// compareProxies prints a table of all proxies.
func compareProxies(tb testing.TB, env *benchenv.Env) {
	earlier := buildBefore(env)
	proxies := startProxies(tb, env)
	r := measure(tb, proxies, roundsOr(5), 2*duration().Seconds())
	stopAll(proxies)
	text := benchenv.Conditions("make bench-proxies") + r.table()
	for _, name := range []string{nameHAProxy, nameCaddy, nameBareTraefik, nameLua, nameTraefik} {
		if r.rounds[name] == nil {
			text += "| " + name + ": not installed | | | | | | | |\n"
		}
	}
	text += compareHTTP2(tb, env)
	verdicts, failed := r.verdicts()
	text += "\nThe gateway with everything on uses\n\n- " + strings.Join(verdicts, "\n- ") + "\n"
	tables, missed := compareScenarios(tb, env, earlier)
	text, failed = text+tables, append(failed, missed...)
	fmt.Print(text)
	if *write != "" {
		benchenv.WriteTable(tb, *write, "make bench-proxies", text)
	}
	if len(failed) > 0 && !*quick {
		tb.Errorf("missed targets:\n%s", strings.Join(failed, "\n"))
	}
}

// compareBuilds prints a table of this working tree and another build.
func compareBuilds(tb testing.TB, env *benchenv.Env) {
	binary, err := filepath.Abs(*against)
	if err != nil {
		tb.Fatal(err)
	}
	const here, other = "this working tree", "the other build"
	r := measure(tb, []proxy{
		{here, env.StartGateway(benchenv.Gateway{}), true},
		{other, env.StartGateway(benchenv.Gateway{Binary: binary}), true},
	}, roundsOr(20), duration().Seconds())
	fmt.Printf("%s\nCPU time per request, %s to %s: %s\n", r.table(), here, other, r.ratio(here, other).Format("%.3f"))
}

// measure measures each proxy once per round.
func measure(tb testing.TB, proxies []proxy, rounds int, seconds float64) *results {
	r := &results{rounds: map[string][]measurement{}}
	for _, p := range proxies {
		p.checkForwards(tb)
	}
	for round := range rounds {
		for _, p := range proxies {
			r.add(p.name, p.measure(tb, seconds, 0))
		}
		slices.Reverse(proxies) // so that none is always first
		tb.Logf("round %d of %d", round+1, rounds)
	}
	return r
}

// checkForwards fails if a proxy responds by itself. Traefik does so until it has read its configuration.
func (p proxy) checkForwards(tb testing.TB) {
	var headers []string
	if p.token {
		headers = []string{"Authorization", "Bearer " + harness.Token(tb, "bench")}
	}
	testutil.Eventually(tb, p.name+" responds with what the upstream sends", func() bool {
		return len(harness.Request(tb, http.MethodGet, "http://"+p.Addr+"/route/0/x", "", headers...).Body) == benchenv.ResponseBytes
	})
}

// measure sends so many requests per second to one proxy; 0: as fast as it responds.
func (p proxy) measure(tb testing.TB, seconds, rate float64) measurement {
	request := "GET /route/0/x HTTP/1.1\r\nHost: a\r\n"
	if p.token {
		request += "Authorization: Bearer " + harness.Token(tb, "bench") + "\r\n"
	}
	bytes := []byte(request + "\r\n")
	load := benchenv.Load{
		Addrs: []string{p.Addr}, Rate: rate, Duration: time.Duration(seconds * float64(time.Second)),
		Request: func(int) []byte { return bytes },
	}
	all, kernel := p.CPU()
	m := measurement{Latency: load.Run(tb)}
	allAfter, kernelAfter := p.CPU()
	m.cpu = float64((allAfter - all).Microseconds()) / float64(m.Requests)
	m.kernel = float64((kernelAfter - kernel).Microseconds()) / float64(m.Requests)
	m.mib = p.MiB()
	return m
}
