package main

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/bench/results"
)

func TestPagesMatchTheData(t *testing.T) {
	t.Chdir("../../..")
	files, err := render()
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range files {
		if got, _ := os.ReadFile(path); string(got) != want {
			t.Errorf("%s does not match %s: run make bench-report ARGS=-render", path, dataFile)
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
	}, run{Date: "today"})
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
