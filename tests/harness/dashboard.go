package harness

import (
	"encoding/json"
	"os"
	"testing"
)

// Panel is a panel of a Grafana dashboard.
type Panel struct {
	Title   string
	Queries []string // with Grafana's variables
}

// Dashboard reads the panels and annotations of a dashboard, and its variables. The queries of variables are
// not PromQL.
func Dashboard(tb testing.TB, path string) (panels, variables []Panel) {
	tb.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		tb.Fatal(err)
	}

	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
		Annotations struct {
			List []struct{ Name, Expr string }
		}
		Templating struct {
			List []struct{ Name, Definition string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		tb.Fatalf("cannot read %s: %v", path, err)
	}

	for _, p := range dashboard.Panels {
		panel := Panel{Title: p.Title}
		for _, target := range p.Targets {
			panel.Queries = append(panel.Queries, target.Expr)
		}
		if len(panel.Queries) > 0 { // otherwise it is a heading
			panels = append(panels, panel)
		}
	}

	for _, a := range dashboard.Annotations.List {
		if a.Expr != "" {
			panels = append(panels, Panel{Title: "annotation " + a.Name, Queries: []string{a.Expr}})
		}
	}

	for _, v := range dashboard.Templating.List {
		if v.Definition == "" { // it selects the Prometheus
			continue
		}
		variables = append(variables, Panel{Title: "variable " + v.Name, Queries: []string{v.Definition}})
	}
	return panels, variables
}
