package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/pipeline/routes"
)

// checkResult is the output of `gateway check --json`.
type checkResult struct {
	Valid    bool         `json:"valid"`
	Errors   []checkError `json:"errors"`
	Warnings []string     `json:"warnings"`
	Notes    []string     `json:"notes"`
}

type checkError struct {
	Line    int    `json:"line,omitempty"`
	Column  int    `json:"column,omitempty"`
	Path    string `json:"path,omitempty"`
	Message string `json:"message"`
}

func (a *app) checkCommand() *cobra.Command {
	var isStrict, noEnv bool
	run := func([]string) error {
		cfg, err := a.loadConfig(noEnv)
		if err != nil {
			return a.printInvalid(err)
		}

		result := checkResult{
			Valid:    true,
			Errors:   []checkError{},
			Warnings: append([]string{}, cfg.Warnings()...),
			Notes:    append([]string{}, cfg.Notes()...),
		}
		lines := []string{fmt.Sprintf("%s is valid: %s", a.config, pluralize(len(cfg.Routes), "route"))}
		for _, warning := range result.Warnings {
			lines = append(lines, "warning: "+warning)
		}
		for _, note := range result.Notes {
			lines = append(lines, "note: "+note)
		}
		if err := a.print(result, lines...); err != nil {
			return err
		}

		if isStrict && len(result.Warnings) > 0 {
			return fmt.Errorf("--strict allows no warnings, got %d", len(result.Warnings))
		}
		return nil
	}

	cmd := a.command("check [FILE]", "Show all errors and warnings of a configuration", configFlag|jsonFlag, run)
	cmd.Flags().BoolVar(&isStrict, "strict", false, "fail if there are warnings")
	cmd.Flags().BoolVar(&noEnv, "no-env", false, "skip the values that need an environment variable")
	return cmd
}

// loadConfig reads and checks the configuration file as a starting node does. With noEnv, it ignores the environment,
// and skips the values that need a variable. The error joins every problem found.
func (a *app) loadConfig(noEnv bool) (cfg *config.Config, err error) {
	if noEnv {
		cfg, err = config.LoadIncomplete(a.config, filepath.Dir(a.config), nil)
	} else {
		cfg, err = config.Load(a.config, nil)
	}
	if err != nil {
		return nil, err
	}

	return cfg, cfg.CheckMiddleware(a.program.Middleware)
}

// printInvalid returns the error with which a command fails for an invalid configuration. With --json, it first prints
// the problems as a [checkResult]. Otherwise, it returns the error, and [Run] prints it.
func (a *app) printInvalid(err error) error {
	if !a.isJSON {
		return a.withFirstSteps(err)
	}

	result := checkResult{Warnings: []string{}, Notes: []string{}}
	for _, e := range sortedErrors(err) {
		result.Errors = append(result.Errors, checkError{Line: e.Line, Column: e.Column, Path: e.Path, Message: e.Text})
	}
	return exitError{code: exitFailure, err: a.print(result)}
}

func (a *app) schemaCommand() *cobra.Command {
	const short = "Print the JSON Schema of the configuration, for editors"
	return a.command("schema", short, jsonFlag, func([]string) error {
		_, err := fmt.Fprint(a.stdout, config.Schema)
		return err
	})
}

func (a *app) diffCommand() *cobra.Command {
	const short = "Show what changes between two configurations"
	return a.command("diff OLD NEW", short, jsonFlag, func(paths []string) error {
		// Resolve the relative file names in both configurations against the directory of NEW. OLD may be a copy that
		// was saved elsewhere, and the same name must not look like a change.
		dir := filepath.Dir(paths[1])

		var configs []*config.Config
		for i, path := range paths {
			load := config.LoadIncomplete
			if i == 0 {
				load = config.LoadFormer
			}

			a.config = path // errors are printed with this name
			cfg, err := load(path, dir, os.LookupEnv)
			if err != nil {
				return a.printInvalid(err)
			}
			if cfg.APIKeysFile != "" {
				// LoadIncomplete has only put a placeholder here for the keys in api_keys_file. Do not compare it.
				cfg.APIKeys = nil
			}
			configs = append(configs, cfg)
		}

		difference := routes.Diff(configs[0], configs[1])
		return a.print(difference, describeDifference(difference)...)
	})
}

// describeDifference returns a line for each change, then the warnings, and then the number of changes.
func describeDifference(d config.Difference) (lines []string) {
	for _, c := range d.Changes {
		var line string
		switch {
		case c.Old == "":
			line = "+ " + c.Key + ": " + c.New
		case c.New == "":
			line = "- " + c.Key + ": " + c.Old
		default:
			line = fmt.Sprintf("~ %s: %s -> %s", c.Key, c.Old, c.New)
		}
		lines = append(lines, printable.Text(strings.TrimSuffix(line, ": {}")))
	}

	for _, warning := range d.OpensAccess {
		lines = append(lines, "warning: may open access: "+printable.Text(warning))
	}
	for _, warning := range d.AffectsCustomers {
		lines = append(lines, "warning: affects customers: "+printable.Text(warning))
	}
	for _, key := range d.NeedsRestart {
		lines = append(lines, "warning: needs a restart: "+key)
	}
	for _, key := range d.NotCompared {
		lines = append(lines,
			"warning: a placeholder was compared, because a variable is not set: "+printable.Text(key))
	}

	return append(lines, pluralize(len(d.Changes), "change"))
}
