package cli

import (
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
)

func (a *app) routeCommand() *cobra.Command {
	var noEnv bool
	request := explain.Request{Claims: map[string]string{}}

	const short = "Explain what the gateway would do with a request"
	var cmd *cobra.Command
	cmd = a.command("route METHOD URL", short, configFlag|apiFlags, func(args []string) error {
		request.Method = args[0]
		request.URL = args[1]
		if cmd.Flags().Changed("admin") {
			return a.explainOnNode(request)
		}

		explainer, err := explain.Load(a.config, environment(noEnv), a.program.Middleware)
		if err != nil {
			return err
		}
		result, err := explainer.Explain(request)
		if err != nil {
			return exitError{code: exitUsage, err: err}
		}
		return a.print(result, strings.TrimSuffix(result.Text(), "\n"))
	})

	cmd.Example = "  gateway route GET https://shop.example.com/admin/x --claim sub=ann"
	cmd.Flags().StringArrayVarP(&request.Headers, "header", "H", nil, "a header as `'NAME: VALUE'`; can be repeated")
	cmd.Flags().StringVar(&request.IP, "ip", explain.DefaultIP, "the `ADDRESS` of the client")
	cmd.Flags().Var(claimsFlag(request.Claims), "claim", "a claim of a valid token; can be repeated")
	cmd.Flags().BoolVar(&noEnv, "no-env", false, "ignore all environment variables")

	// Unlike other commands, this one only asks a node if --admin is given, so the help shows no default for it.
	flag := cmd.Flags().Lookup("admin")
	flag.Usage = "ask the node at `HOST:PORT` instead of a file"
	flag.DefValue = ""
	cmd.MarkFlagsMutuallyExclusive("admin", "config")
	cmd.MarkFlagsMutuallyExclusive("admin", "no-env")

	return cmd
}

// explainOnNode has a running node explain the request, and prints the result. Unlike the configuration file, a node
// also knows the revocations and the API keys that were added through the admin API.
func (a *app) explainOnNode(r explain.Request) error {
	body := admin.RouteRequest{Method: r.Method, URL: r.URL, Headers: map[string]string{}, IP: r.IP, Claims: r.Claims}
	for _, line := range r.Headers {
		name, value, found := strings.Cut(line, ":")
		if _, isRepeated := body.Headers[name]; !found || isRepeated {
			// The error does not quote the line, because it can be secret.
			return usageError("--header: must be 'NAME: VALUE', and with --admin, a name must not be repeated")
		}
		body.Headers[name] = strings.TrimSpace(value)
	}

	var result struct{ Text string }
	response, err := a.call(http.MethodPost, "/route", body, &result)
	if err != nil {
		return err
	}
	return a.print(response, strings.TrimSuffix(result.Text, "\n"))
}

// testReport is the output of `gateway test --json`.
type testReport struct {
	Passed int               `json:"passed"`
	Failed int               `json:"failed"`
	Tests  []explain.Outcome `json:"tests"`
}

func (a *app) testCommand() *cobra.Command {
	var noEnv bool
	const short = "Check the route, status and upstream URL of a list of requests"
	cmd := a.command("test TESTS", short, configFlag|jsonFlag, func(args []string) error {
		explainer, err := explain.Load(a.config, environment(noEnv), a.program.Middleware)
		if err != nil {
			return err
		}

		a.config = args[0] // from here on, print errors with the name of the test file
		text, err := textfile.Read(args[0])
		if err != nil {
			return fmt.Errorf("cannot read the tests: %w", err)
		}

		outcomes, err := explainer.Test(text, environment(noEnv))
		if err != nil {
			return err
		}
		return a.printOutcomes(args[0], outcomes)
	})

	cmd.Long = short + `. TESTS is a file:

  - {request: "GET https://shop.example.com/admin/x", status: 401}
  - request: "GET https://shop.example.com/api/1"
    claims: {sub: ann}    # also headers and ip
    route: api
    plan: default
    upstream_url: "http://api:8080/1"`
	cmd.Flags().BoolVar(&noEnv, "no-env", false, "ignore all environment variables")
	return cmd
}

// printOutcomes prints each failed test with the explanation of its request, and a summary.
func (a *app) printOutcomes(path string, outcomes []explain.Outcome) error {
	report := testReport{Tests: outcomes}
	var lines []string
	for _, o := range outcomes {
		if len(o.Failures) == 0 {
			report.Passed++
			continue
		}

		report.Failed++
		for _, failure := range o.Failures {
			lines = append(lines, printable.Text(fmt.Sprintf("%s:%d: %s: %s", path, o.Line, o.Request, failure)))
		}
		for line := range strings.Lines(o.Result.Text()) {
			lines = append(lines, "    "+strings.TrimSuffix(line, "\n"))
		}
		lines = append(lines, "")
	}
	lines = append(lines, fmt.Sprintf("%d passed, %d failed", report.Passed, report.Failed))

	err := a.print(report, lines...)
	if err != nil || report.Failed > 0 {
		return exitError{code: exitFailure, err: err}
	}
	return nil
}

// environment returns the lookup for the process's environment variables, or nil if noEnv is set.
func environment(noEnv bool) strictyaml.Lookup {
	if noEnv {
		return nil
	}
	return os.LookupEnv
}
