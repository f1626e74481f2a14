//go:build linux

// Command scale measures how the cost of a request grows with the number of nodes, routes, users and
// idle connections. It also measures the memory of a node over time.
//
//	go run -C tests/system ./bench/scale [-seconds 6] [-only nodes] [-write FILE] [-against BINARY]
//
// It prints a table for each and fails if memory or Redis load grows too much. With -quick it measures for a
// moment, leaves out the largest numbers and fails only if something does not work. It needs the programs
// that tests/system/bench/proxies needs, and 20,000 file descriptors for the idle connections.
//
// A machine cannot run 300 nodes. So -only simulation runs only their limiters, in virtual time, which
// takes a minute. It uses a test of the limiter, TestCalmUsersNeedFewScripts. A model would be a second
// implementation that could differ from the real one. To try an idea, change the limiter. To try another
// load balancer, change how the test chooses the node.
package main

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

var (
	seconds = flag.Float64("seconds", 6, "`duration` of one measurement")
	quick   = flag.Bool("quick", false, "run briefly, to check that the benchmark works")
	only    = flag.String("only", "", "measure one `table`: "+strings.Join(names(), ", "))
	against = flag.String("against", "", "compare the cost of limits with another `binary`, instead of the tables")
	write   = flag.String("write", "", "`file` in which to replace the tables")
)

// table is one part of the output.
type table struct {
	name string
	// measure adds the table to the report, and returns the checks that failed.
	measure func(tb testing.TB, env *benchenv.Env, report *results.Report) (failed []string)
}

func tables() []table {
	return []table{
		{"nodes", measureNodes},
		{"simulation", measureSimulation},
		{"routes", measureRoutes},
		{"users", measureUsers},
		{"quotas", measureQuotas},
		{"idle", measureIdle},
		{"memory", measureMemory},
	}
}

func names() (all []string) {
	for _, t := range tables() {
		all = append(all, t.name)
	}
	return all
}

func main() {
	flag.Parse()
	if *quick {
		*seconds = 0.3
	}
	benchenv.Main(func(tb testing.TB) {
		if *write != "" && (*only != "" || *quick || *against != "") {
			tb.Fatal("-write replaces all tables: leave out -only, -quick and -against")
		}
		if *only != "" && !slices.Contains(names(), *only) {
			tb.Fatalf("-only must be one of %s, got %q", strings.Join(names(), ", "), *only)
		}
		run := results.Begin(tb, *write, "make bench-scale", "redis-server")
		env := benchenv.Start(tb)

		report := &results.Report{Progress: os.Stdout}
		report.AddParagraph("%s%s requests/s for %g s. Unless a table says otherwise: "+
			"1 node, %d routes, %d users, traces of %g%% of the requests.",
			run.Conditions, grouped(defaultRate), *seconds, defaultRoutes, defaultUsers, 100*benchenv.TraceRatio)
		if *against != "" {
			compareLimits(tb, env, report)
			return
		}
		for _, t := range tables() {
			if *only != "" && *only != t.name {
				continue
			}
			failed := t.measure(tb, env, report)
			if len(failed) > 0 && !*quick {
				tb.Errorf("failed: %s", strings.Join(failed, "; "))
			}
		}
		run.PublishSections(map[string]string{"scale": report.String()})
	})
}

// duration is the duration of one measurement.
func duration() time.Duration { return time.Duration(*seconds * float64(time.Second)) }
