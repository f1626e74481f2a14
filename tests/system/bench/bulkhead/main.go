//go:build linux

// Command bulkhead counts the requests that a healthy route serves while other services hang, compared with nginx and
// haproxy.
//
//	go run -C tests/system ./bench/bulkhead [-binary FILE] [-write]
//
// It prints a table, and fails if the gateway does not serve them all. Each request waits for the outcome of the
// previous one, so a busy machine does not change the counts. It needs nginx, haproxy and redis-server.
package main

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-bulkhead"
	resultsFile = "tests/system/bench/bulkhead/RESULTS.md"

	healthyRequests = 100
)

var (
	binary = flag.String("binary", "", "`file` of the gateway to measure; empty: build it")
	write  = flag.Bool("write", false, "replace the table in "+resultsFile)
)

type scenario struct {
	name     string
	services int // how many hang
}

var scenarios = []scenario{
	{"one service hangs", 1},
	{"three services hang", 3},
}

func main() {
	flag.Parse()
	benchenv.Main(func(tb testing.TB) {
		if *write && *binary != "" {
			tb.Fatal("-write publishes the results of this commit: leave out -binary")
		}
		file := ""
		if *write {
			file = resultsFile
		}
		run := results.Begin(tb, file, command, "nginx", "haproxy")
		env := benchenv.Start(tb)
		if *binary == "" {
			*binary = env.Build("./cmd/gateway")
		}

		report := &results.Report{Progress: os.Stdout}
		report.AddParagraph("%s", run.Conditions)
		report.BeginTable("scenario", "proxy", results.AlignRight("hanging requests"), results.AlignRight("room left"),
			results.AlignRight("healthy requests served"))
		for _, scenario := range scenarios {
			for _, setup := range setups {
				outcome := runTrial(tb, env, scenario, setup)
				report.AddRow(append([]string{scenario.name, setup.name}, outcome.cells()...)...)
				if err := outcome.check(setup); err != nil {
					tb.Errorf("%s: %s: %v", scenario.name, setup.name, err)
				}
			}
		}
		run.PublishSections(map[string]string{"bulkhead": report.String()})
	})
}

// runTrial lets the services hang one after the other, and then sends requests to the healthy route.
func runTrial(tb testing.TB, env *benchenv.Env, scenario scenario, setup setup) outcome {
	var services []*service
	for i := range scenario.services {
		s := startService(fmt.Sprint("hanging", i))
		defer s.stop()
		services = append(services, s)
	}
	proxy := setup.start(tb, env, services)
	defer proxy.Kill()

	healthyURL := "http://" + proxy.Addr + "/healthy"
	if status := harness.Request(tb, http.MethodGet, healthyURL, "").Status; status != http.StatusOK {
		tb.Fatalf("%s: got status %d from the healthy route before anything hangs, want 200", setup.name, status)
	}

	for _, s := range services {
		if status := s.fill(tb, proxy.Addr); status != setup.refusal {
			tb.Fatalf("%s: %s was refused with status %d, want %d", setup.name, s.name, status, setup.refusal)
		}
	}

	load := harness.Load{
		URLs:           []string{healthyURL},
		Count:          healthyRequests,
		Rate:           50,
		MaxInFlight:    1, // or a pause of the machine would turn steady requests into a burst
		NewConnections: true,
	}
	o := outcome{served: load.Run(tb.Context()).Count(http.StatusOK)}

	// Counting last shows that the requests have hung all the time.
	for _, s := range services {
		o.hanging = append(o.hanging, int(s.hanging.Load()))
	}
	return o
}

// outcome is the result of one scenario with one setup.
type outcome struct {
	hanging []int // requests in each service
	served  int   // of healthyRequests
}

func (o outcome) totalHanging() (total int) {
	for _, count := range o.hanging {
		total += count
	}
	return total
}

// check also fails if the services have not filled the proxy, because serving the healthy route then proves nothing.
func (o outcome) check(setup setup) error {
	if total := o.totalHanging(); total < setup.minHanging || total > maxInFlight {
		return fmt.Errorf("%d requests hang, want %d to %d", total, setup.minHanging, maxInFlight)
	}
	if setup.mustServeAll && o.served != healthyRequests {
		return fmt.Errorf("%d of %d healthy requests were served, want all", o.served, healthyRequests)
	}
	if setup.mustServeAll && slices.Contains(o.hanging, 0) {
		return fmt.Errorf("%v requests hang in the services, want some in each", o.hanging)
	}
	return nil
}

func (o outcome) cells() []string {
	var hanging []string
	for _, count := range o.hanging {
		hanging = append(hanging, results.Number(float64(count)))
	}
	return []string{
		strings.Join(hanging, " + "),
		results.Number(float64(maxInFlight - o.totalHanging())),
		fmt.Sprintf("%d of %d", o.served, healthyRequests),
	}
}
