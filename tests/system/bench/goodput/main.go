//go:build linux

// Command goodput measures how many requests a proxy serves in time while it gets more than its CPU can handle. It
// compares the gateway with nginx and haproxy.
//
//	go run -C tests/system ./bench/goodput [-binary FILE] [-scenario NAME] [-proxy NAME] [-times 5] [-v] [-write]
//
// It prints one table. With -quick it only checks that each scenario works. It needs nginx with its stream module,
// haproxy, redis-server and two cores.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-goodput"
	resultsFile = "tests/system/bench/goodput/RESULTS.md"
)

var (
	binary       = flag.String("binary", "", "`file` of the gateway to measure; empty: build it")
	onlyScenario = flag.String("scenario", "", "measure only the scenario with this `name`")
	onlyProxy    = flag.String("proxy", "", "measure only this `proxy`: gateway, nginx or haproxy")
	onlyTimes    = flag.Float64("times", 0, "send only this `multiple` of the capacity; 0: 2 and 5")
	share        = flag.Float64("share", 0.1, "the `share` of a core that a proxy gets")
	verbose      = flag.Bool("v", false, "print the outcomes of each second")
	quick        = flag.Bool("quick", false, "run briefly and with few clients, to check that the benchmark works")
	write        = flag.Bool("write", false, "replace the table in "+resultsFile)

	throttled = flag.Int("throttle", 0, "internal: limit the CPU of the process with this `ID`")
)

func main() {
	flag.Parse()
	if *throttled != 0 {
		log.Fatal(runThrottle(*throttled, *share))
	}
	benchenv.Main(runBenchmark)
}

func runBenchmark(tb testing.TB) {
	file := ""
	if *write {
		if flag.NFlag() > 1 {
			tb.Fatal("-write publishes all results of this commit: leave out the other flags")
		}
		file = resultsFile
	}

	trials := selectTrials()
	if len(trials) == 0 {
		tb.Fatalf("there is no scenario %q with the proxy %q", *onlyScenario, *onlyProxy)
	}

	run := results.Begin(tb, file, command, "nginx", "haproxy", "redis-server")
	env := benchenv.Start(tb)

	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s", run.Conditions)
	report.BeginTable(columns...)
	for _, trial := range trials {
		cells := []string{trial.scenario.name, trial.proxy, fmt.Sprintf("%g ×", trial.times)}
		report.AddRow(append(cells, trial.run(tb, env).cells()...)...)
	}

	run.PublishSections(map[string]string{"goodput": report.String()})
}

// selectTrials returns the trials that the flags ask for.
func selectTrials() []trial {
	multiples := []float64{2, 5}
	if *onlyTimes > 0 {
		multiples = []float64{*onlyTimes}
	} else if *quick {
		multiples = []float64{2}
	}

	var trials []trial
	for _, scenario := range scenarios {
		for _, proxy := range scenario.proxies() {
			for _, times := range multiples {
				trials = append(trials, trial{scenario: scenario, proxy: proxy, times: times})
			}
		}
	}

	return slices.DeleteFunc(trials, func(t trial) bool {
		isOtherScenario := *onlyScenario != "" && t.scenario.name != *onlyScenario
		isOtherProxy := *onlyProxy != "" && t.proxy != *onlyProxy
		return isOtherScenario || isOtherProxy
	})
}
