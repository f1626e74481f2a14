package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/system/bench/results"
)

// The published tables and plots are rendered from the recorded measurements, and must not be edited by hand.
func TestPagesMatchTheData(t *testing.T) {
	t.Chdir(harness.Path("."))
	runs, err := load(dataFile)
	if err != nil {
		t.Fatal(err)
	}

	files, err := render(runs)
	if err != nil {
		t.Fatal(err)
	}

	if len(files) == 0 {
		t.Fatal("no files were rendered")
	}
	for path, want := range files {
		if got, _ := os.ReadFile(path); string(got) != want {
			t.Errorf("%s does not match %s: run make bench-report ARGS=-render", path, dataFile)
		}
	}
}

func TestOnlyRunsThatPassedAtOneCommitAreRendered(t *testing.T) {
	programs := map[string]string{"nginx": "1.0.0"}
	good := run{Commit: "abc", Programs: programs}

	// Every part of the report has a good run, except the part "transfers".
	f := func(name string, transfers run, wantError string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Chdir(harness.Path("."))
			runs := map[string]run{}
			for _, part := range parts {
				runs[part.name] = good
			}
			runs["transfers"] = transfers

			files, err := render(runs)

			if err == nil || !strings.Contains(err.Error(), wantError) {
				t.Errorf("got the error %.200v, want %q in it", err, wantError)
			}
			if len(files) > 0 {
				t.Errorf("got %d files, want none", len(files))
			}
		})
	}
	f("a failed run", run{Commit: "abc", Programs: programs, Failed: true}, "transfers has failed")
	f("a changed working tree", run{Commit: "abc-dirty", Programs: programs}, "uncommitted changes")
	f("another commit", run{Commit: "def", Programs: programs}, "at commit def")
	f("without nginx", run{Commit: "abc"}, "with other programs")
	// The control: good passes the checks above. The error is then that the data lacks the values of the tables.
	f("all runs agree, but have no measurements", good, "lacks")
}

func TestTablesNameVersionsAndLeaveOutMissingProxies(t *testing.T) {
	// Caddy and Traefik are optional, and count as measured if the run has their CPU time. nginx is always shown.
	withoutTraefik := report{runs: map[string]run{"requests": {
		Programs: map[string]string{"nginx": "1.2.3", "caddy": "4.5.6"},
		Values:   map[string][]float64{results.Key(fullLoad, "Caddy", cpu): {1}},
	}}}

	tables := []string{withoutTraefik.summary(), withoutTraefik.requests(), withoutTraefik.workloads()}

	for _, table := range tables {
		if !strings.Contains(table, "nginx 1.2.3") || !strings.Contains(table, "Caddy 4.5.6") {
			t.Errorf("the table lacks the version of nginx or Caddy:\n%s", table)
		}
		if strings.Contains(table, "Traefik") {
			t.Errorf("the table names Traefik, which was not measured:\n%s", table)
		}
	}
}

// Measuring all parts takes 20 minutes, so one that fails must not cost the results of the others.
func TestFailingPartLosesNoResults(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report.json")
	old := run{Date: "yesterday", Values: map[string][]float64{"x": {1}}}
	if err := save(path, map[string]run{"crashes": old, "not selected": old, "passes": old}); err != nil {
		t.Fatal(err)
	}

	// Each part is a command, which records its values by appending JSON to a file.
	const record = `echo '{"x": [2, -0.5]}' >>"$` + results.FileVariable + `"`
	selected := []part{
		{name: "crashes", command: []string{"false"}},
		{name: "fails a check", command: []string{"sh", "-c", record + "; false"}},
		{name: "passes", command: []string{"sh", "-c", record}},
	}
	beginRun := func() (run, error) { return run{Date: "today"}, nil }
	if err := measure(path, selected, beginRun); err == nil {
		t.Error("the failures were not reported")
	}

	// A part that has recorded nothing keeps its old run.
	values := map[string][]float64{"x": {2, -0.5}}
	want := map[string]run{
		"crashes":       old,
		"not selected":  old,
		"fails a check": {Date: "today", Values: values, Failed: true},
		"passes":        {Date: "today", Values: values},
	}
	if got, err := load(path); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}
