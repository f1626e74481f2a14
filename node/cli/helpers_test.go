package cli_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

// The exit codes, as docs/reference/cli.md lists them.
const (
	exitOK      = 0
	exitFailure = 1
	exitUsage   = 2
	exitPartial = 3 // such as a change that is in effect, but not durable
)

// Patterns for the output of a command.
const (
	anyOutput = ""
	onlyAKey  = `^\S+\n$`
)

const adminToken = "a-token-for-the-admin-port"

// protectedRoute responds to /a if the request has a token or an API key.
const protectedRoute = "routes: [{path: /a, auth_required: true, respond: {}}]\n"

// writeConfig writes a file named gateway.yaml into a new directory, and returns its path.
func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "gateway.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// expectOutput runs the gateway's binary with args, and checks its exit code. The regular expression must match stdout
// followed by stderr. It returns stdout without the line break.
func expectOutput(t *testing.T, wantCode int, pattern string, args ...string) string {
	t.Helper()
	return expectOutputWithEnv(t, nil, wantCode, pattern, args...)
}

// expectOutputWithEnv is expectOutput with environment variables, each as NAME=VALUE.
func expectOutputWithEnv(t *testing.T, env []string, wantCode int, pattern string, args ...string) string {
	t.Helper()
	out := harness.Run(t, env, args...)
	if out.Code != wantCode || !regexp.MustCompile(pattern).MatchString(out.Stdout+out.Stderr) {
		t.Errorf("%v: got exit code %d and\n%s%s\nwant %d and %s",
			args, out.Code, out.Stdout, out.Stderr, wantCode, pattern)
	}
	return strings.TrimSpace(out.Stdout)
}

// operator runs commands such as "keys list" against the admin port of a node, with the admin token.
type operator struct {
	*harness.Node

	t *testing.T
}

// startOperator starts a node with these sections and with Redis, so its changes are durable.
func startOperator(t *testing.T, sections string) operator {
	t.Helper()
	config := harness.Config{Token: adminToken, Redis: harness.StartRedis(t).Addr, Sections: sections}
	node := harness.Start(t, config.YAML())
	harness.WaitForRedis(t, node)
	return operator{node, t}
}

// startOperatorWithoutRedis starts a node with these sections.
func startOperatorWithoutRedis(t *testing.T, sections string) operator {
	t.Helper()
	return operator{harness.Start(t, configWithoutRedis(sections)), t}
}

// configWithoutRedis returns the file of startOperatorWithoutRedis, for a reload with other sections.
func configWithoutRedis(sections string) string {
	return harness.Config{Token: adminToken, Sections: sections}.YAML()
}

func (o operator) env() []string {
	return []string{"GATEWAY_ADMIN=" + o.Admin, "ADMIN_TOKEN=" + adminToken}
}

// run runs a command, and checks its exit code and its output. It returns stdout; see expectOutput.
func (o operator) run(command string, wantCode int, pattern string) string {
	o.t.Helper()
	return expectOutputWithEnv(o.t, o.env(), wantCode, pattern, strings.Fields(command)...)
}

// succeeds runs a command that must exit with exitOK. Its output must match the regular expression. It returns stdout.
func (o operator) succeeds(command, pattern string) string {
	o.t.Helper()
	return o.run(command, exitOK, pattern)
}

// fails runs a command that must exit with exitFailure. Its output must match the regular expression.
func (o operator) fails(command, pattern string) {
	o.t.Helper()
	o.run(command, exitFailure, pattern)
}

// await repeats a command until it has this exit code, and its stdout matches the regular expression.
func (o operator) await(command string, wantCode int, pattern string) {
	o.t.Helper()
	testutil.Eventually(o.t, command+" prints "+pattern, func() bool {
		out := harness.Run(o.t, o.env(), strings.Fields(command)...)
		return out.Code == wantCode && regexp.MustCompile(pattern).MatchString(out.Stdout)
	})
}

// expectStatusWith requests /a from the data port with a JWT or an API key, and checks the status.
func (o operator) expectStatusWith(want int, credential string) {
	o.t.Helper()
	if got := o.Get("/a", "Authorization", "Bearer "+credential).Status; got != want {
		o.t.Errorf("got status %d, want %d", got, want)
	}
}
