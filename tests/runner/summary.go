package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// event is one line of `go test -json`, see `go doc cmd/test2json`. Test is empty if it is about a whole package.
type event struct{ Action, Package, Test, Output string }

// summary receives the output of `go test -json`, and prints what `go test` would print. It counts test functions, not
// their subtests.
type summary struct {
	out     io.Writer
	verbose bool // also print the output of tests that pass

	partialLine []byte
	held        map[string]map[string][]string // output by package and test, until the test has ended
	results     map[string]int                 // by action: pass, fail or skip
	failedIn    map[string]bool                // packages with a test that has failed
}

func newSummary(out io.Writer, verbose bool) *summary {
	return &summary{
		out: out, verbose: verbose,
		held: map[string]map[string][]string{}, results: map[string]int{}, failedIn: map[string]bool{},
	}
}

// Write implements [io.Writer].
func (s *summary) Write(p []byte) (int, error) {
	s.partialLine = append(s.partialLine, p...)
	for {
		line, rest, isComplete := bytes.Cut(s.partialLine, []byte("\n"))
		if !isComplete {
			return len(p), nil
		}
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Action: "output", Output: string(line) + "\n"} // a message of the go command
		}
		s.partialLine = rest
		switch {
		case e.Action == "output", e.Action == "build-output":
			s.addOutput(e)
		case e.Action != "pass" && e.Action != "fail" && e.Action != "skip":
		case e.Test == "":
			s.endPackage(e)
		default:
			s.endTest(e)
		}
	}
}

func (s *summary) addOutput(e event) {
	switch {
	case s.verbose || e.Package == "":
		fmt.Fprint(s.out, e.Output)
	case strings.HasPrefix(e.Output, "=== "), e.Test == "" && (e.Output == "PASS\n" || e.Output == "FAIL\n"):
		// These lines only show the progress.
	default:
		if s.held[e.Package] == nil {
			s.held[e.Package] = map[string][]string{}
		}
		s.held[e.Package][e.Test] = append(s.held[e.Package][e.Test], e.Output)
	}
}

func (s *summary) endTest(e event) {
	lines := s.held[e.Package][e.Test]
	delete(s.held[e.Package], e.Test)
	if e.Action == "fail" {
		s.failedIn[e.Package] = true
		// The line with the name of the test comes after its messages, but reads better before them.
		at := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, "--- FAIL: ") })
		if at > 0 {
			lines = slices.Concat(lines[at:at+1], lines[:at], lines[at+1:])
		}
		fmt.Fprint(s.out, strings.Join(lines, ""))
	}
	if !strings.Contains(e.Test, "/") {
		s.results[e.Action]++
	}
}

// endPackage also prints the output of tests that never ended, because of a panic or a timeout.
func (s *summary) endPackage(e event) {
	tests := s.held[e.Package]
	delete(s.held, e.Package)
	for _, test := range slices.Backward(slices.Sorted(maps.Keys(tests))) { // the package's own lines come last
		fmt.Fprint(s.out, strings.Join(tests[test], ""))
	}
	if e.Action == "fail" && !s.failedIn[e.Package] {
		s.results["fail"]++ // it does not build, or has failed outside of its tests
	}
}
