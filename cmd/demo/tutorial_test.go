package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// step is one block of commands in the tutorial.
type step struct {
	command string   // typed into the demo before the block runs; empty: none
	result  string   // what the demo prints then
	want    []string // patterns in the output of the block

	run func(script string) (output string) // nil: the block runs as it is
}

// The commands of the tutorial print what its text promises. This test starts processes, so it is not parallel: see
// startDemo.
func TestTutorial(t *testing.T) {
	requireCurl(t)

	// The breaker stays open however long the commands take.
	session := startDemo(t, demoOptions{
		hasCustomers:  true,
		configChanges: []string{"open_ms: 5000", "open_ms: 3600000"},
	})

	allNodes := []string{"200 by node 1", "200 by node 2", "200 by node 3"}
	breakerOpen := []string{`503 in \d`, `"code":"circuit-open"`, `Retry-After: \d`}
	// At its start, the demo lets these customers search (see sendCustomerTraffic). The column "used" has their
	// numbers of searches, but initech tries 53 times and is stopped at 50. The plans' quotas are in config.yaml.
	usageReport := `^key,used,limit,plan,quota
acme,180,searches,pro,200
globex,110,searches,enterprise,unlimited
initech,50,searches,default,50
hooli,21,`

	// There is one step for each block of commands in the tutorial, in order.
	steps := []step{
		{want: allNodes}, // many requests through the load balancer
		{want: []string{usageReport}},
		{want: []string{`200\n200\n200`}}, // one request to each node, which fills its cache
		{
			command: "fail public",
			result:  "upstream public responds with 503",
			// The cache answers in place of the failing upstream.
			want: []string{`HTTP/1.1 200`, `Cache-Status: gateway; .*detail=`},
		},
		{
			command: "flood users",
			result:  "mallory floods it",
			want:    []string{`status="4xx"\S+ [1-9]`}, // the concurrency limits reject a part of the flood
		},
		{
			command: "fail users",
			result:  "upstream users responds with 503",
			want:    breakerOpen,
			run:     session.tripBreaker,
		},
		{
			command: "heal users",
			result:  "upstream users works again",
			want:    []string{`^gateway_cluster_config_versions 2`}, // the block changes the file of one node
		},
		{want: []string{"X-Greeting: Hello alice"}}, // from the middleware in greet.go
	}

	blocks := harness.CommandBlocks(t, "../../docs/start/tutorial.md", "")
	if len(blocks) != len(steps) {
		t.Fatalf("the tutorial has %d blocks of commands, but this test knows %d", len(blocks), len(steps))
	}

	// The first block stays within the burst: unlike a reader, the test would not leave the bucket time to refill.
	adapt := strings.NewReplacer(
		"http://127.0.0.1:8080", session.gateway,
		"http://127.0.0.1:8081", session.find(`node-1 +(http://\S+)`),
		"http://127.0.0.1:9901/", session.find(`cluster page (http://\S+)`),
		"[1-1000]", "[1-100]",
		" bin/demo/", " "+session.dir+"/",
	)

	exports := "" // from earlier blocks: the reader runs all of them in one terminal
	for i, block := range blocks {
		script := adapt.Replace(block)
		session.runStep(steps[i], exports, script)
		exports += strings.Join(regexp.MustCompile(`(?m)^export .*\n`).FindAllString(script, -1), "")
	}
}

// runStep runs a block once. Where the reader sleeps, the test instead repeats the next command until it prints the
// expected output.
func (d *demoSession) runStep(s step, exports, script string) {
	d.t.Helper()
	if s.command != "" {
		d.enter(s.command, s.result)
	}

	output := ""
	d.t.Cleanup(func() {
		if d.t.Failed() {
			d.t.Logf("these commands printed:\n%s\n%s", script, output)
		}
	})

	if s.run == nil {
		s.run = d.runShell
	}
	prints := func(commands string) bool {
		output = s.run(exports + commands)
		return !slices.ContainsFunc(s.want, func(want string) bool {
			return !regexp.MustCompile(`(?m)` + want).MatchString(output)
		})
	}

	before, rest, sleeps := strings.Cut(script, "sleep ")
	if !sleeps {
		if !prints(script) {
			d.t.Fatalf("the commands do not print %q", s.want)
		}
		return
	}

	_, rest, _ = strings.Cut(rest, "\n") // skip the duration
	query, after, _ := strings.Cut(rest, "\n")
	d.runShell(exports + before)
	testutil.Eventually(d.t, fmt.Sprintf("the command prints %q", s.want), func() bool { return prints(query) })
	d.runShell(exports + after)
}

// tripBreaker runs the block that opens the breaker, and waits twice for what is over before a reader has typed it.
func (d *demoSession) tripBreaker(script string) string {
	d.t.Helper()
	// A 503 is no failure while the backend still completes requests of the flood.
	d.waitForMetric("gateway_upstream_connections", 0, `state="in_use"`)
	requests, last, _ := strings.Cut(script, "curl -i ")
	output := d.runShell(requests)

	d.waitForMetric("gateway_breaker_state", 3, `backend="`+d.find(`users +http://([\d.:]+)`)+`"`) // 3 means open
	return output + d.runShell("TOKEN="+d.token+"\ncurl -i "+last)
}

// waitForMetric waits until the series with a label add up to want, on each node.
func (d *demoSession) waitForMetric(name string, want float64, label string) {
	d.t.Helper()
	for _, node := range []string{"node-1", "node-2", "node-3"} {
		url := d.find(node+` +(http://\S+)`) + "/metrics"
		testutil.Eventually(d.t, fmt.Sprintf("%s{%s} is %g on %s", name, label, want, node), func() bool {
			return harness.ParseMetrics(harness.Request(d.t, "GET", url, "").Body).Sum(name, label) == want
		})
	}
}
