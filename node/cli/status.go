package cli

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
)

func (a *app) statusCommand() *cobra.Command {
	return a.command("status", "Show the nodes; fail if anything is degraded", apiFlags, func([]string) error {
		var problems []status.Problem
		err := a.show("/cluster", func(view status.View) []string {
			problems = view.Problems
			return describeStatus(&view)
		})
		if err != nil {
			return err
		}

		if len(problems) > 0 {
			return exitError{code: exitFailure}
		}
		return nil
	})
}

// describeStatus returns the output of `gateway status`: the problems, a table of the nodes, and the warnings.
func describeStatus(view *status.View) []string {
	lines := []string{"ok: " + pluralize(len(view.Members), "node") + ", " + pluralize(len(view.Routes), "route")}
	if len(view.Problems) > 0 {
		lines[0] = "degraded:"
	}
	for _, p := range view.Problems {
		lines = append(lines, "  "+describeProblem(p))
	}
	for _, p := range view.Notes {
		lines = append(lines, "note: "+describeProblem(p))
	}

	lines = append(lines, "", "NODE\tADDRESS\tVERSION\tLIMITS\tREDIS\tCONFIG\tRELOAD\tREQUESTS/S\t5XX/S")
	for _, m := range view.Members {
		roundTrip := ""
		if m.RedisMS > 0 {
			roundTrip = status.FormatMS(m.RedisMS)
		}
		lines = append(lines, row(m.Name, m.Address, m.Version, m.Mode, roundTrip,
			m.Config.Hash, m.Config.Result, orEmpty(m.RPS), orEmpty(m.Errors)))
	}

	for _, warning := range view.Warnings {
		lines = append(lines, "warning: "+warning)
	}
	return lines
}

// describeProblem returns a problem followed by its cause. If the cause has several lines, the later ones are indented.
func describeProblem(p status.Problem) string {
	lines := strings.Split(strings.TrimSuffix(p.Text+": "+p.Cause, ": "), "\n")
	for i, line := range lines {
		lines[i] = printable.Text(line)
	}
	return strings.Join(lines, "\n    ")
}

// orEmpty returns the value for a table cell, or "" if value is nil.
func orEmpty[T any](value *T) any {
	if value == nil {
		return ""
	}
	return *value
}

// listCommand returns a command that prints one of the lists in GET /cluster. The function list returns that list
// twice: as a value for --json, and as the rows of a table with the given header.
func (a *app) listCommand(use, short, header string, list func(*status.View) (any, []string)) *cobra.Command {
	return a.command(use, short, apiFlags, func([]string) error {
		var view status.View
		if _, err := a.call(http.MethodGet, "/cluster", nil, &view); err != nil {
			return err
		}

		elements, rows := list(&view)
		return a.print(elements, slices.Insert(rows, 0, header)...)
	})
}

func (a *app) refusalsCommand() *cobra.Command {
	return a.command("refusals", "List the latest refused requests of all nodes", apiFlags, func([]string) error {
		return a.show("/refusals", func(refusals []refusal.Refusal) []string {
			rows := []string{"TIME\tSAMPLED\tSTATUS\tCALLER\tREASON\tREQUEST\tSETTING\tCAUSE"}
			for _, r := range refusals {
				request := r.Method + " " + r.Host + r.Path
				caller := r.Caller
				if r.Plan != "" {
					caller += " (plan " + r.Plan + ")"
				}
				rows = append(rows, row(r.At, r.Count, r.Status, caller, r.Reason, request, r.Setting, r.Cause))
			}
			return rows
		})
	})
}

func (a *app) eventsCommand() *cobra.Command {
	return a.listCommand("events", "List the latest events that a node has seen", "TIME\tKIND\tSUBJECT\tEVENT",
		func(view *status.View) (_ any, rows []string) {
			for _, e := range view.Events {
				rows = append(rows, row(e.At, e.Kind, e.Subject, e.Text))
			}
			return view.Events, rows
		})
}

func (a *app) auditCommand() *cobra.Command {
	return a.listCommand("audit", "Show the audit log: who changed what", "TIME\tWHO\tACTION\tSUBJECT\tNEW",
		func(view *status.View) (_ any, rows []string) {
			for _, c := range view.Changes {
				rows = append(rows, row(c.At, c.Who, c.Action, c.Subject, strings.ReplaceAll(c.New, "\n", "; ")))
			}
			return view.Changes, rows
		})
}

func (a *app) configCommand() *cobra.Command {
	return a.command("config", "Print the running configuration, without its secrets", apiFlags, func([]string) error {
		return a.show("/config", func(text json.RawMessage) []string {
			// Convert the JSON to YAML. Decode it with the YAML parser, which accepts JSON too, because encoding/json
			// would turn integers into floats.
			var config any
			if err := yaml.Unmarshal(text, &config); err == nil {
				text, _ = yaml.Marshal(&config) // cannot fail, because it was decoded from YAML
			}
			return []string{strings.TrimSpace(string(text))}
		})
	})
}

func (a *app) whoamiCommand() *cobra.Command {
	return a.command("whoami", "Print the name and the role of $ADMIN_TOKEN", apiFlags, func([]string) error {
		return a.show("/whoami", func(user struct{ Name, Role string }) []string {
			return []string{"NAME\tROLE", row(user.Name, user.Role)}
		})
	})
}

func (a *app) getCommand() *cobra.Command {
	const short = "Print any path of the admin port, such as a profile"
	cmd := a.command("get PATH", short, adminFlag, func(args []string) error {
		response, err := a.call(http.MethodGet, "/"+strings.TrimPrefix(args[0], "/"), nil, nil)
		if err != nil {
			return err
		}
		_, err = a.stdout.Write(response)
		return err
	})

	cmd.Example = "  gateway get /debug/pprof/heap > heap.pprof"
	return cmd
}
