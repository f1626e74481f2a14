//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const countedRequests = 4000

var callgrindTotal = regexp.MustCompile(`(?m)^totals: (\d+)`)

// countInstructions reports the instructions per request in user space, which vary far less than CPU time.
func (e *experiment) countInstructions() {
	features := slices.DeleteFunc(e.features(), func(f feature) bool { return !f.countsInstructions })
	features = pick(e, "instructions", features, feature.String)
	if len(features) == 0 {
		return
	}

	e.report.BeginTable("instructions per request", results.AlignRight("gateway"), results.AlignRight("nginx"),
		results.AlignRight("ratio"))
	for _, f := range features {
		f.inFlight = 16 // with more, a gateway that is this slow would shed load
		gateway, profile := e.runCallgrind("gateway", e.startGateway, f)
		nginx, _ := e.runCallgrind("nginx", e.startNginx, f)
		e.report.AddRow(f.name, results.Number(gateway), results.Number(nginx), fmt.Sprintf("%.2f", gateway/nginx))

		if e.profile != "" {
			if err := os.WriteFile(e.profile, profile, 0o644); err != nil {
				e.tb.Fatal(err)
			}
		}
	}
}

// runCallgrind returns a proxy's instructions per request, and callgrind's profile. Neither includes the start-up.
func (e *experiment) runCallgrind(name string, start starter, f feature) (perRequest float64, profile []byte) {
	dir := e.tb.TempDir()
	file := filepath.Join(dir, "callgrind.out")
	pipes := "--vgdb-prefix=" + filepath.Join(dir, "vgdb") // a process that is killed leaves them behind

	// callgrind cannot follow the signals with which Go preempts goroutines. On some hosts, it also announces the
	// instruction RDTSCP and then rejects it.
	env := e.env.WithWrapper("env", "GODEBUG=asyncpreemptoff=1,cpu.rdtscp=off",
		"valgrind", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file="+file, pipes)
	s := e.startSide(env, name, start, f)
	control := func(command ...string) {
		args := append([]string{pipes, fmt.Sprint("--pid=", s.PID())}, command...)
		if out, err := exec.CommandContext(e.tb.Context(), "vgdb", args...).CombinedOutput(); err != nil {
			e.tb.Fatalf("%s: vgdb %v: %v\n%s", s.name, args, err, out)
		}
	}

	requests := e.scaled(countedRequests)
	control("instrumentation", "on")
	s.send(requests / 4) // opens connections and fills pools
	control("zero")
	s.send(requests)
	control("dump")
	s.stop()

	profile, err := os.ReadFile(file + ".1")
	match := callgrindTotal.FindSubmatch(profile)
	if match == nil {
		e.tb.Fatalf("%s: callgrind has written no total: %v", s.name, err)
	}
	total, _ := strconv.ParseFloat(string(match[1]), 64) // the pattern allows only digits
	return total / float64(requests), profile
}
