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
	for path, want := range files {
		if got, _ := os.ReadFile(path); string(got) != want {
			t.Errorf("%s does not match %s: run make bench-report ARGS=-render", path, dataFile)
		}
	}
}

func TestOnlyRunsThatPassedAtOneCommitAreRendered(t *testing.T) {
	good := run{Commit: "abc", Programs: map[string]string{"nginx": "1.0.0"}}
	for want, last := range map[string]run{
		"transfers has failed": {Commit: good.Commit, Programs: good.Programs, Failed: true},
		"uncommitted changes":  {Commit: "abc-dirty", Programs: good.Programs},
		"at commit def":        {Commit: "def", Programs: good.Programs},
		"with other programs":  {Commit: good.Commit},
		"lacks":                good, // it has no measurements
	} {
		t.Run(want, func(t *testing.T) {
			t.Chdir(harness.Path("."))
			runs := map[string]run{}
			for _, p := range parts {
				runs[p.name] = good
			}
			runs["transfers"] = last
			if files, err := render(runs); len(files) > 0 || err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %d files and %.200v", len(files), err)
			}
		})
	}
}

func TestTablesNameVersionsAndLeaveOutMissingProxies(t *testing.T) {
	r := report{runs: map[string]run{"requests": {
		Programs: map[string]string{"nginx": "1.2.3", "caddy": "4.5.6"},
		Values:   map[string][]float64{results.Key(fullLoad, "Caddy", cpu): {1}},
	}}}
	for _, table := range []string{r.summary(), r.requests(), r.workloads()} {
		if !strings.Contains(table, "nginx 1.2.3") || !strings.Contains(table, "Caddy 4.5.6") ||
			strings.Contains(table, "Traefik") {
			t.Errorf("want the versions of nginx and Caddy, and no Traefik:\n%s", table)
		}
	}
}

func TestFailingPartLosesNoResults(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report.json")
	old := run{Date: "yesterday", Values: map[string][]float64{"x": {1}}}
	if err := save(path, map[string]run{"crashes": old, "not selected": old, "passes": old}); err != nil {
		t.Fatal(err)
	}
	const record = `echo '{"x": [2, -0.5]}' >>"$` + results.FileVariable + `"`
	err := measure(path, []part{
		{name: "crashes", command: []string{"false"}},
		{name: "fails a check", command: []string{"sh", "-c", record + "; false"}},
		{name: "passes", command: []string{"sh", "-c", record}},
	}, func() (run, error) { return run{Date: "today"}, nil })
	if err == nil {
		t.Error("the failures were not reported")
	}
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
