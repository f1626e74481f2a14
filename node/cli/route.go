package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/internal/printable"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/internal/textfile"
	"github.com/go-api-gateway-pro/gateway/node/admin"
	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
)

func (a *app) routeCommand() *cobra.Command {
	var noEnv bool
	var data string
	request := explain.Request{Claims: map[string]string{}}

	const short = "Explain what the gateway would do with a request"
	var cmd *cobra.Command
	cmd = a.command("route METHOD URL", short, configFlag|apiFlags, func(args []string) error {
		body, err := readData(data)
		if err != nil {
			return err
		}

		request.Method = args[0]
		request.URL = args[1]
		request.Body = body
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

	cmd.Example = "  gateway route GET https://shop.example.com/admin/x --claim sub=ann\n" +
		`  gateway route POST /v1/chat/completions -d '{"model": "small"}'`
	cmd.Flags().StringArrayVarP(&request.Headers, "header", "H", nil, "a header as `'NAME: VALUE'`; can be repeated")
	cmd.Flags().StringVarP(&data, "data", "d", "", "the body as `TEXT` or @FILE; JSON by default")
	cmd.Flags().StringVar(&data, "body", "", "another name for --data `TEXT`")
	cmd.Flags().StringVar(&request.IP, "ip", explain.DefaultIP, "the `ADDRESS` of the client")
	cmd.Flags().Var(claimsFlag(request.Claims), "claim", "a claim of a valid token; can be repeated")
	cmd.Flags().BoolVar(&noEnv, "no-env", false, "ignore all environment variables")

	// Unlike other commands, this one only asks a node if --admin is given, so the help shows no default for it.
	flag := cmd.Flags().Lookup("admin")
	flag.Usage = "ask the node at `HOST:PORT` instead of a file"
	flag.DefValue = ""
	cmd.MarkFlagsMutuallyExclusive("admin", "config")
	cmd.MarkFlagsMutuallyExclusive("admin", "no-env")
	cmd.MarkFlagsMutuallyExclusive("data", "body")

	return cmd
}

// readData returns the body for the value of --data, which is the body itself, or @ and the name of a file.
func readData(data string) (string, error) {
	path, isFile := strings.CutPrefix(data, "@")
	if !isFile {
		return data, nil
	}
	if path == "-" {
		path = "/dev/stdin"
	}

	text, err := textfile.Read(path)
	if err != nil {
		// Do not wrap err: a position in it would be printed with the name of the configuration file.
		return "", fmt.Errorf("cannot read the body: %s", err.Error())
	}
	return string(text), nil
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

	// The encoder would repair invalid UTF-8, so the node would explain another body.
	if !utf8.ValidString(r.Body) {
		return usageError("--data: must be UTF-8 with --admin; for another body, use --config")
	}
	body.Body = r.Body
	if encoded, err := json.Marshal(body); err == nil && len(encoded) > admin.MaxRouteRequestBytes {
		return usageError("--data: with --admin, the request must have at most %d bytes as JSON, got %d; use --config",
			admin.MaxRouteRequestBytes, len(encoded))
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
    upstream_url: "http://api:8080/1"
  - request: "POST /v1/chat/completions"
    body: {model: large}  # sent as JSON; a string is sent as it is
    status: 403`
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
