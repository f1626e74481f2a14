package cachesuite

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const passedFile = "passed.txt"

var (
	page       = harness.Path("tests/system/interop/cachesuite/RESULTS.md")
	resultFile = harness.Path("bin/cache-tests.json") // in the format of the suite
)

// The gateway's cache runs the public tests for HTTP caches, which need Node.js. Every case in passed.txt must pass,
// and RESULTS.md must give a reason for each other required or optimal case that fails.
func TestPublicSuite(t *testing.T) {
	checkout := os.Getenv("CACHE_TESTS")
	if checkout == "" {
		harness.NotRun(t, "the public tests for HTTP caches",
			"CACHE_TESTS does not name a checkout of github.com/http-tests/cache-tests")
	}
	harness.Require(t, "the public tests for HTTP caches", "node")

	s := suite{checkout: checkout}
	kinds := s.kinds(t)
	results := s.run(t)

	t.Log(summary(kinds, results))

	expected := strings.Fields(read(t, passedFile))
	for _, id := range expected {
		if !results[id].passed {
			t.Errorf("%s does not pass any more: %s", id, results[id].reason)
		}
	}

	reasons := read(t, page)
	for _, id := range slices.Sorted(maps.Keys(kinds)) {
		switch {
		case slices.Contains(expected, id):
		case results[id].passed:
			t.Logf("%s passes now: add it to %s", id, passedFile)
		case !strings.Contains(reasons, "`"+id+"`"):
			t.Errorf("%s does not pass, and %s has no reason for it: %s", id, page, results[id].reason)
		}
	}
}

// suite is a checkout of the tests.
type suite struct{ checkout string }

// result is the outcome of one case.
type result struct {
	passed  bool
	isSetup bool // the case could not run, for example because a response was not stored
	reason  string
}

// UnmarshalJSON reads what the suite writes: true, or the kind of an error and its text.
func (r *result) UnmarshalJSON(text []byte) error {
	r.passed = string(text) == "true"
	if r.passed {
		return nil
	}
	var parts [2]string
	err := json.Unmarshal(text, &parts)
	r.isSetup, r.reason = parts[0] == "Setup", strings.Join(parts[:], ": ")
	return err
}

// kinds returns which cases are "required" and which are "optimal". Purely informational cases are left out.
func (s suite) kinds(t *testing.T) map[string]string {
	t.Helper()
	const script = `
		import { pathToFileURL } from 'node:url'
		const { default: groups } = await import(pathToFileURL('tests/index.mjs'))
		const cases = groups.flatMap(group => group.tests).filter(test => !test.browser_only && test.kind !== 'check')
		console.log(JSON.stringify(Object.fromEntries(cases.map(test => [test.id, test.kind ?? 'required']))))`
	var kinds map[string]string
	if err := json.Unmarshal(s.node(t, nil, "--input-type=module", "--eval", script), &kinds); err != nil {
		t.Fatal(err)
	}
	return kinds
}

// run starts the suite's server behind a gateway with gateway.yaml, and runs all cases. That takes a minute.
func (s suite) run(t *testing.T) map[string]result {
	t.Helper()
	port := testutil.Ports(t, 1)[0]
	server := s.command(t, []string{
		"npm_config_protocol=http",
		fmt.Sprint("npm_config_port=", port),
		"npm_config_pidfile=" + filepath.Join(t.TempDir(), "pid"),
	}, "test-engine/server/server.mjs")
	harness.StartServer(t, server)
	harness.WaitForServer(t, testutil.Loopback(port))
	gateway := harness.Start(t, read(t, "gateway.yaml"), "UPSTREAM=http://"+testutil.Loopback(port))

	args := []string{"--no-warnings", "test-engine/cli.mjs"}
	if _, err := os.Stat(filepath.Join(s.checkout, "node_modules", "undici")); err != nil {
		t.Log("the checkout has no package undici, so a stand-in shows the 1xx responses to the tests")
		loader, err := filepath.Abs("loader.mjs")
		if err != nil {
			t.Fatal(err)
		}
		args = slices.Insert(args, 0, "--import", "file://"+loader)
	}
	output := s.node(t, []string{"npm_config_base=" + gateway.URL(""), "npm_package_config_id="}, args...)
	var results map[string]result
	if err := json.Unmarshal(output, &results); err != nil {
		t.Fatalf("%v in %.1000s", err, output)
	}
	if err := os.MkdirAll(filepath.Dir(resultFile), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(resultFile, output, 0o600); err != nil {
		t.Fatal(err)
	}
	return results
}

// node runs a program in the checkout and returns its output.
func (s suite) node(t *testing.T, env []string, args ...string) []byte {
	t.Helper()
	cmd := s.command(t, env, args...)
	var errors bytes.Buffer
	cmd.Stderr = &errors
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("node %s: %v\n%s", args, err, errors.String())
	}
	return output
}

func (s suite) command(t *testing.T, env []string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "node", args...)
	cmd.Dir, cmd.Env = s.checkout, append([]string{"PATH=" + os.Getenv("PATH")}, env...)
	return cmd
}

// summary counts the results. A case that could not run does not count as a failure.
func summary(kinds map[string]string, results map[string]result) string {
	all := map[string]int{}
	passed := map[string]int{}
	failed := 0
	for id, kind := range kinds {
		all[kind]++
		if r := results[id]; r.passed {
			passed[kind]++
		} else if kind == "required" && !r.isSetup {
			failed++
		}
	}
	return fmt.Sprintf("required: %d of %d passed, %d failed; optimal: %d of %d passed",
		passed["required"], all["required"], failed, passed["optimal"], all["optimal"])
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
