//go:build linux

// Command features measures what each feature of the gateway costs, beside nginx doing the same work.
//
//	go run -C tests/system ./bench/features [-binary FILE] [-only REGEXP] [-profile FILE] [-quick] [-write]
//
// Each proxy has one core. The two take short turns, so that a change in the speed of the machine affects them alike.
// The command fails if a response is not what its row claims, never because a proxy is slow. It needs nginx, h2load,
// redis-server and valgrind, and takes about five minutes.
package main

import (
	"flag"
	"os"
	"regexp"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/system/bench/benchenv"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

const (
	command     = "make bench-features"
	resultsFile = "tests/system/bench/features/RESULTS.md"

	adminToken = "an-admin-token-that-only-the-benchmark-uses"
)

// experiment is one run of the command.
type experiment struct {
	tb     testing.TB
	env    *benchenv.Env
	report *results.Report
	cert   *benchenv.Certificate

	binary       string
	customBinary string // of cmd/custom-gateway; empty: its rows are left out
	only         regexp.Regexp
	profile      string // the file for a profile; empty: none
	isQuick      bool

	pickedRows int
}

func main() {
	e := &experiment{report: &results.Report{Progress: os.Stdout}}
	flag.StringVar(&e.binary, "binary", "", "`file` of the gateway to measure; empty: build it")
	flag.StringVar(&e.customBinary, "custom-binary", "",
		"`file` of cmd/custom-gateway; -binary without it leaves out the rows with middleware")
	flag.TextVar(&e.only, "only", regexp.MustCompile(""),
		"measure only the rows whose SECTION/NAME matches this `regexp`, such as cpu/429")
	flag.StringVar(&e.profile, "profile", "", "`file` for a profile of the gateway in the one row that -only picks")
	flag.BoolVar(&e.isQuick, "quick", false, "measure briefly, to check that the experiment works")
	write := flag.Bool("write", false, "replace the tables in "+resultsFile)
	flag.Parse()

	benchenv.Main(func(tb testing.TB) {
		if *write && (e.binary != "" || e.customBinary != "" || e.only.String() != "" || e.isQuick) {
			tb.Fatal("-write publishes all results of this commit: leave out -binary, -custom-binary, -only and -quick")
		}
		file := ""
		if *write {
			file = resultsFile
		}

		run := results.Begin(tb, file, command, "nginx", "redis-server", "h2load")
		e.tb = tb
		e.env = benchenv.Start(tb)
		e.cert = e.env.Certificate()
		if e.binary == "" {
			e.binary = e.env.Build("./cmd/gateway")
			e.customBinary = e.env.Build("./cmd/custom-gateway")
		}

		e.report.AddParagraph("%s", run.Conditions)
		e.measureCPU()
		e.countInstructions()
		e.measureThroughput()
		e.timeOperations()
		if e.pickedRows == 0 {
			tb.Fatalf("-only %q matches no row", e.only.String())
		}
		run.PublishSections(map[string]string{"features": e.report.String()})
	})
}

// pick returns the rows of a section that -only asks for.
func pick[Row any](e *experiment, section string, rows []Row, name func(Row) string) (picked []Row) {
	for _, row := range rows {
		if e.only.MatchString(section + "/" + name(row)) {
			picked = append(picked, row)
		}
	}

	e.pickedRows += len(picked)
	if e.profile != "" && e.pickedRows > 1 {
		e.tb.Fatalf("-profile needs one row, but -only %q matches several", e.only.String())
	}
	return picked
}

// scaled returns a number of rounds or requests, which is smaller in a quick run.
func (e *experiment) scaled(full int) int {
	if e.isQuick {
		return max(full/4, 1)
	}
	return full
}
