//go:build linux

// Command floods checks that a customer is served, and that three nodes keep using Redis, while another address keeps
// their CPU busy.
//
//	go run -C tests/system ./bench/floods [-binary FILE] [-only TEXT] [-cpus CORES] [-duration 10s] [-write]
//
// It prints a table for nodes without a CPU limit, and one for nodes with the limit of the Compose file. It fails if a
// request of the customer is refused or unanswered, or if a node falls back to local limits. With -quick it fails only
// if something does not work. It needs redis-server, and Docker for a CPU limit.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-floods"
	resultsFile = "tests/system/bench/floods/RESULTS.md"

	composeCPUs = 1.0 // of each gateway in docker-compose.yml
)

var (
	binary   = flag.String("binary", "", "`file` of the gateway to measure; empty: build it")
	only     = flag.String("only", "", "measure only the floods whose name contains this `text`")
	cpus     = flag.String("cpus", "", "limit each node to this many `cores`; 0: no limit; empty: measure 0 and 1")
	duration = flag.Duration("duration", 10*time.Second, "how long the customer sends requests during each flood")
	quick    = flag.Bool("quick", false, "run briefly and with few connections, to check that the benchmark works")
	write    = flag.Bool("write", false, "replace the tables in "+resultsFile)

	flooder = flag.String("flooder", "", "internal: send the flood with this `name` to the nodes in the arguments")
)

func main() {
	flag.Parse()
	if *quick {
		*duration = time.Second
	}

	if *flooder != "" {
		if err := runFlooder(*flooder, flag.Args()); err != nil {
			log.Fatal(err)
		}
		return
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

	cpuLimits := []float64{0, composeCPUs}
	if *cpus != "" {
		limit, err := strconv.ParseFloat(*cpus, 64)
		if err != nil || limit < 0 {
			tb.Fatalf("-cpus is %q, want a number from 0", *cpus)
		}
		cpuLimits = []float64{limit}
	}

	selected := slices.DeleteFunc(slices.Clone(floods), func(f flood) bool { return !strings.Contains(f.name, *only) })
	if len(selected) == 0 {
		tb.Fatalf("no flood has %q in its name", *only)
	}

	// Without it, the harness would use an embedded Redis.
	if _, err := exec.LookPath("redis-server"); err != nil {
		tb.Fatal("redis-server is not installed")
	}

	run := results.Begin(tb, file, command, "redis-server")
	if *binary == "" {
		*binary = benchenv.Build(tb, "./cmd/gateway")
	}

	report := &results.Report{Progress: os.Stdout}
	report.AddParagraph("%s", run.Conditions)

	// Report failed rows after all other cleanups, which would otherwise print the log of each trial's Redis.
	var failures []string
	tb.Cleanup(func() {
		for _, failure := range failures {
			tb.Error(failure)
		}
	})

	for _, cpuLimit := range cpuLimits {
		setup := "Nodes without a CPU limit"
		if cpuLimit > 0 {
			setup = fmt.Sprintf("Each node in a container with `cpus: %g`", cpuLimit)
		}
		report.AddParagraph("%s:", setup)
		report.BeginTable(columns...)

		for _, flood := range selected {
			outcome := runTrial(tb, flood, cpuLimit)
			report.AddRow(append([]string{flood.name}, outcome.cells()...)...)
			if err := outcome.check(); err != nil && !*quick {
				failures = append(failures, fmt.Sprintf("%s: %s: %v", setup, flood.name, err))
			}
		}
	}

	if len(failures) == 0 {
		run.PublishSections(map[string]string{"floods": report.String()})
	}
}
