package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/internal/testutil"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// tutorial is a page of the documentation with blocks of shell commands.
type tutorial struct {
	page       string
	adminToken string   // the demo runs with it
	changes    []string // of the configuration: old and new texts
	skip       int      // number of blocks at the beginning that are not run
	steps      []step
}

// step is one block.
type step struct {
	command string   // typed into the demo before the block runs; empty: none
	result  string   // what the demo prints then
	want    []string // patterns in the output of the block
	undo    string   // runs before the block runs again
}

// The commands of each page with a tutorial print what the text promises.
func TestTutorials(t *testing.T) {
	t.Parallel()
	requireCurl(t)
	const (
		adminToken  = "play-with-the-cluster"
		someLimited = `(?s)\d+ 200.*\d+ 429`
	)
	allNodes := []string{"200 by node 1", "200 by node 2", "200 by node 3"}
	// A slow machine does not reach the limit of 20 failures per second, so this one does not refill.
	noRefill := []string{`rate_limit: {rps: 100, burst: 150, key_by: "user"}`, `rate_limit: {rate: 1, per: hour, burst: 50, key_by: "ip"}`}
	breakerOpen := []string{`503 in \d`, `"code":"circuit-open"`, `Retry-After: \d`}
	tutorials := map[string]tutorial{
		"first steps": {page: "docs/tutorial.md", steps: []step{
			{want: allNodes},
			{want: []string{`200\n200\n200`}},
			{command: "fail public", result: "upstream public responds with 503", want: []string{`HTTP/1.1 200`, `Cache-Status: gateway; .*detail=`}},
			{command: "fail users", result: "upstream users responds with 503", want: breakerOpen},
			{command: "heal users", result: "upstream users works again", want: []string{`^gateway_cluster_config_versions 2`}},
			{want: []string{"X-Greeting: Hello alice"}},
		}},
		"cache": {page: "docs/cache.md", adminToken: adminToken, steps: []step{
			{want: []string{`(200 gateway; .*\n){3}`}}, // the later steps need the page on all nodes
			{command: "fail public", result: "upstream public responds with 503", want: []string{`200 gateway; .*detail=`, `503 `}},
			{want: []string{`"removed_here": ?[1-9]`}},
		}},
		"limits": {page: "docs/limits.md", steps: []step{
			{want: []string{`Ratelimit: "ip";r=249`}},
			{want: allNodes},
			{want: []string{`"allowed","limit_source":"(lease|redis|local)"`}},
			{command: "redis stop", result: "redis is stopped", want: append([]string{`"status":"degraded"`}, allNodes...)},
			{command: "redis start", result: "redis is running again", want: []string{someLimited}},
			{want: []string{`"daily";q=1000000;w=86400`, `"used": \d+`}},
		}},
		"breakers": {page: "docs/breakers.md", steps: []step{
			{command: "fail users", result: "upstream users responds with 503", want: breakerOpen},
			{want: []string{`"state": "open"`}},
			{command: "heal users", result: "upstream users works again", want: []string{"breaker changed"}},
		}},
		"breaker override": {page: "docs/breakers.md", adminToken: adminToken, skip: 3, steps: []step{
			{want: []string{`"state": "open"`, `Retry-After: \d\d`, "circuit-open", `"state": "auto"`}},
			{want: []string{`"state": "open"`}},
		}},
		"authentication": {page: "docs/authentication.md", changes: noRefill, steps: []step{
			{want: []string{"401 Unauthorized", `"X-User-Id":\["alice"\]`}},
			{want: []string{`error="invalid_token"`, `"error":`}},
			{want: []string{"403 Forbidden", "insufficient_scope"}},
			{want: []string{`"X-User-Id":\["key:example"\]`}},
			{want: []string{"Location: /login", `"X-User":\["bob"\]`}},
			{want: []string{`(?s)\d+ 401.*\d+ 429`}},
			{want: []string{`hash: "sha256:[0-9a-f]{64}"`}},
		}},
		"revocation": {page: "docs/authentication.md", adminToken: adminToken, skip: 7, steps: []step{
			{want: []string{`"until": "20`, "401 Unauthorized"}},
			{want: []string{"200 OK"}},
		}},
		// The first block is an example for another machine, the second one builds the gateway.
		"push": {page: "docs/push.md", adminToken: adminToken, skip: 2, steps: []step{
			{want: []string{"committed: all members", "> .*burst: 25", `\d+ 429`}, undo: "bin/gateway -rollback"},
			{want: []string{"committed: all members", "as before"}},
			{want: []string{`rps: must be at least 1, got 0\n +\d+ \| `, "rejected: no member has changed"}},
			{want: []string{"config_versions 2", "runs .* from its own file"}},
			{want: []string{"committed: all members", `"outcome": "rejected"`}},
		}},
	}
	blocks := map[string]int{} // of each page
	for _, tt := range tutorials {
		blocks[tt.page] = max(blocks[tt.page], tt.skip+len(tt.steps))
	}
	for page, want := range blocks {
		if got := len(commandBlocks(t, page)); got != want {
			t.Fatalf("%s has %d blocks of commands, but this test knows %d", page, got, want)
		}
	}
	for name, tt := range tutorials {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// The breaker stays open and the low limit admits no more, however long the commands take.
			d := startDemo(t, tt.adminToken, append(tt.changes, "open_ms: 5000", "open_ms: 3600000")...)
			d.runTutorial(tt)
		})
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

func commandBlocks(t *testing.T, page string) []string {
	t.Helper()
	return harness.CommandBlocks(t, filepath.Join("../..", page), "")
}

func (d *demoSession) runTutorial(tt tutorial) {
	d.t.Helper()
	adapt := d.adapter()
	exports := "" // of earlier blocks: the reader runs all of them in one terminal
	for i, block := range commandBlocks(d.t, tt.page)[:tt.skip+len(tt.steps)] {
		script := adapt.Replace(block)
		if i >= tt.skip {
			s := tt.steps[i-tt.skip]
			s.undo = adapt.Replace(s.undo)
			d.runStep(s, exports, script)
		}
		exports += strings.Join(regexp.MustCompile(`(?m)^export .*\n`).FindAllString(script, -1), "")
	}
}

// runStep runs a block until it prints what is wanted. A busy machine may need more than one attempt,
// and longer pauses than the documentation has.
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
		if attempt++; attempt > 1 {
			d.runShell(exports + s.undo)
		}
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
	cmd.Env = harness.Command(nil).Env // so that the binary of this test runs as the gateway
	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		d.t.Fatal(err)
	}
	return string(output)
}

// adapter replaces the addresses and paths of `make run` by those of this demo.
func (d *demoSession) adapter() *strings.Replacer {
	d.t.Helper()
	gateway := harness.Command(nil).Path
	var pairs []string
	for i, node := range regexp.MustCompile(`node \d +http://(\S+) +cluster page http://([^/\s]+)`).FindAllStringSubmatch(d.output.String(), -1) {
		pairs = append(pairs, fmt.Sprintf("127.0.0.1:808%d", i+1), node[1], fmt.Sprintf("127.0.0.1:990%d", i+1), node[2])
	}
	if len(pairs) != 12 {
		d.t.Fatal("the demo does not print the addresses of three nodes")
	}
	users := strings.TrimPrefix(d.find(`users +(http://\S+)`), "http://")
	return strings.NewReplacer(append(pairs,
		"http://127.0.0.1:8080", d.gateway, "127.0.0.1:9001", users, "users:8080/10.0.0.5:8080", users,
		"bin/gateway -push", gateway+" -to "+pairs[3]+" -push", "bin/gateway -rollback", gateway+" -to "+pairs[3]+" -rollback", "bin/gateway", gateway,
		"rps: 20, burst: 25", "rate: 1, per: hour, burst: 25",
		"[1-1000]", "[1-300]", " bin/demo/", " "+d.dir+"/", " bin/", " "+d.dir+"/", "config.yaml", d.config,
	)...)
}
