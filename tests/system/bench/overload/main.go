//go:build linux

// Command overload measures concurrency limits under overload, and load balancing, compared with nginx and haproxy.
//
//	go run -C tests/system ./bench/overload [-only REGEXP] [-v] [-write]
//
// Each trial has three proxies, an upstream and clients of its own. The upstream sleeps instead of computing, so that
// several trials can run at once. The command prints tables, and fails if the gateway fails a check. With -quick it
// measures for a moment, and fails only if something does not work. It needs nginx, haproxy and redis-server.
package main

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-overload"
	resultsFile = "tests/system/bench/overload/RESULTS.md"

	// A trial whose requests were sent too late has measured the machine. It is repeated, whatever its result.
	maxLag    = 40 // milliseconds
	maxRounds = 3
)

var (
	quick    = flag.Bool("quick", false, "run briefly, to check that the benchmark works")
	only     = flag.String("only", "", "run the trials whose \"scenario: proxy\" matches this `expression`")
	parallel = flag.Int("parallel", 3,
		"`number` of trials that run at once; more can saturate the core that all proxies share")
	binary  = flag.String("binary", "", "`file` of the gateway to measure; empty: build it")
	verbose = flag.Bool("v", false, "print the successes and failures of each second")
	write   = flag.Bool("write", false, "replace the tables in "+resultsFile)
	seed    = flag.Uint64("seed", rand.Uint64N(1e6),
		"`number` that chooses the requests, which are the same for all proxies")
	note = flag.String("note", "", "`text` about the conditions, for the results")
)

func main() {
	flag.Parse()
	benchenv.Main(func(tb testing.TB) {
		if *write && (*only != "" || *quick || *binary != "") {
			tb.Fatal("-write replaces all results: leave out -only, -quick and -binary")
		}
		if *parallel < 1 {
			tb.Fatalf("-parallel must be at least 1, got %d", *parallel)
		}
		file := ""
		if *write {
			file = resultsFile
		}
		run := results.Begin(tb, file, command, "nginx", "haproxy", "redis-server")
		trials := selectTrials(tb)
		env := benchenv.Start(tb)
		if *binary == "" {
			*binary = env.Build("./cmd/gateway")
		}

		for round, left := 0, runningOrder(trials); round < maxRounds; round++ {
			for batch := range slices.Chunk(left, *parallel) {
				runBatch(tb, env, batch)
			}
			left = slices.DeleteFunc(left, func(t *trial) bool { return *quick || t.stats.lag <= maxLag })
		}

		report := &results.Report{Progress: os.Stdout}
		writeConditions(report, run, trials)
		writeOverloadTable(report, trials)
		writeBalancingTable(report, trials)

		for _, t := range trials {
			t.record(tb)
			if verdict, isMet := t.verdict(); !isMet && !*quick {
				tb.Errorf("%s: %s", t, verdict)
			}
		}
		run.PublishSections(map[string]string{"overload": report.String()})
	})
}

// selectTrials returns the trials that the flags ask for. With -quick alone, each scenario and each setup runs once.
func selectTrials(tb testing.TB) (trials []*trial) {
	pattern, err := regexp.Compile(*only)
	if err != nil {
		tb.Fatalf("-only must be a regular expression: %v", err)
	}
	hasRun := map[string]bool{}
	for _, s := range scenarios() {
		for i, setup := range s.setups {
			t := &trial{scenario: s, setup: setup}
			if pattern.MatchString(t.String()) && (!*quick || *only != "" || i == 0 || !hasRun[setup.name]) {
				trials, hasRun[setup.name] = append(trials, t), true
			}
		}
	}
	if len(trials) == 0 {
		tb.Fatalf("-only must match a row of %s, got %q", resultsFile, *only)
	}
	return trials
}

// runningOrder puts trials of the same length together. It separates neighbors, so that no batch has only high loads.
func runningOrder(trials []*trial) []*trial {
	stride := max(len(trials) / *parallel, 1)
	return slices.SortedStableFunc(slices.Values(trials), func(a, b *trial) int {
		return cmp.Or(cmp.Compare(a.leadIn+a.seconds, b.leadIn+b.seconds),
			slices.Index(trials, a)%stride-slices.Index(trials, b)%stride)
	})
}

// runBatch starts all processes before any load, because a start takes more CPU than a trial.
func runBatch(tb testing.TB, env *benchenv.Env, batch []*trial) {
	for _, t := range batch {
		*t = trial{scenario: t.scenario, setup: t.setup}
		t.start(tb, env)
		defer t.stop()
	}
	var running sync.WaitGroup
	for _, t := range batch {
		running.Go(func() { t.run(tb.Context()) })
		harness.Sleep(tb.Context(), duration(1)) // the first second of an overload opens hundreds of connections
	}
	running.Wait()
	if err := tb.Context().Err(); err != nil {
		tb.Fatal(err)
	}
	for _, t := range batch {
		tb.Logf("%s: %.0f/s, sent %.0f ms late", t, t.stats.goodput, t.stats.lag)
		if *verbose {
			tb.Logf("%s", timeline(t.responses))
		}
	}
}
