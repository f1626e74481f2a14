package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/testutil"
)

// step is one block of commands in the tutorial.
type step struct {
	command string   // typed into the demo before the block runs; empty: none
	result  string   // what the demo prints then
	want    []string // patterns in the output of the block
}

// The commands of the tutorial print what its text promises.
func TestTutorial(t *testing.T) {
	t.Parallel()
	requireCurl(t)
	allNodes := []string{"200 by node 1", "200 by node 2", "200 by node 3"}
	breakerOpen := []string{`503 in \d`, `"code":"circuit-open"`, `Retry-After: \d`}
	steps := []step{
		{want: allNodes},
		{want: []string{`200\n200\n200`}},
		{command: "fail public", result: "upstream public responds with 503", want: []string{`HTTP/1.1 200`, `Cache-Status: gateway; .*detail=`}},
		{command: "flood users", result: "mallory floods it", want: []string{`^gateway_overload_limit\S+ [1-9]`}},
		{command: "fail users", result: "upstream users responds with 503", want: breakerOpen},
		{command: "heal users", result: "upstream users works again", want: []string{`^gateway_cluster_config_versions 2`}},
		{want: []string{"X-Greeting: Hello alice"}},
	}
	blocks := harness.CommandBlocks(t, "../../docs/start/tutorial.md", "")
	if len(blocks) != len(steps) {
		t.Fatalf("the tutorial has %d blocks of commands, but this test knows %d", len(blocks), len(steps))
	}
	d := startDemo(t, "", "open_ms: 5000", "open_ms: 3600000") // the breaker stays open however long the commands take
	adapt := strings.NewReplacer("http://127.0.0.1:8080", d.gateway, "http://127.0.0.1:8081", d.find(`node-1 +(http://\S+)`),
		"[1-1000]", "[1-300]", " bin/demo/", " "+d.dir+"/")
	exports := "" // from earlier blocks: the reader runs all of them in one terminal
	for i, block := range blocks {
		script := adapt.Replace(block)
		d.runStep(steps[i], exports, script)
		exports += strings.Join(regexp.MustCompile(`(?m)^export .*\n`).FindAllString(script, -1), "")
	}
}

// requireCurl skips the test without curl 7.84, the first version that knows %header{}.
func requireCurl(t *testing.T) {
	t.Helper()
	const part = "tutorials of the documentation"
	harness.Require(t, part, "bash", "curl")
	out, err := exec.Command("curl", "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	var major, minor int
	if _, err := fmt.Sscanf(string(out), "curl %d.%d", &major, &minor); err != nil {
		t.Fatalf("cannot read the version of curl in %q: %v", out, err)
	}
	if major < 7 || major == 7 && minor < 84 {
		harness.NotRun(t, part, fmt.Sprintf("curl %d.%d is older than 7.84", major, minor))
	}
}

// runStep repeats a block until it prints the expected output. A busy machine may need several attempts, and longer
// pauses than the tutorial's.
func (d *demoSession) runStep(s step, exports, script string) {
	d.t.Helper()
	if s.command != "" {
		d.enter(s.command, s.result)
	}
	attempt, output := 0, ""
	d.t.Cleanup(func() {
		if d.t.Failed() {
			d.t.Logf("these commands printed in attempt %d:\n%s\n%s", attempt, script, output)
		}
	})
	testutil.Eventually(d.t, fmt.Sprintf("the commands print %q", s.want), func() bool {
		attempt++
		output = d.runShell(fmt.Sprintf("sleep() { command sleep $(($1 * %d)); }\n%s%s", attempt, exports, script))
		return !slices.ContainsFunc(s.want, func(want string) bool {
			return !regexp.MustCompile(`(?m)` + want).MatchString(output)
		})
	})
}

// runShell returns what a script prints. Some of its commands are expected to fail.
func (d *demoSession) runShell(script string) string {
	d.t.Helper()
	cmd := exec.CommandContext(d.t.Context(), "bash", "-c", script)
	cmd.Env = harness.Command(nil).Env // without variables such as HTTP_PROXY
	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		d.t.Fatal(err)
	}
	return string(output)
}
