package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// readmeRow has the code spans of a row in the README's table "See each part work".
type readmeRow struct{ try, see []string }

// readmeRows returns the rows by their first cell. adapt is applied to the commands.
func (d *demoSession) readmeRows(adapt *strings.Replacer) map[string]readmeRow {
	codeSpans := func(cell string) (spans []string) {
		for _, match := range regexp.MustCompile("`(?:demo> )?([^`]+)`").FindAllStringSubmatch(cell, -1) {
			spans = append(spans, match[1])
		}
		return spans
	}

	rows := map[string]readmeRow{}
	for line := range strings.Lines(d.read("../../README.md")) {
		if cells := strings.Split(line, " | "); len(cells) == 4 {
			rows[strings.TrimPrefix(cells[0], "| ")] = readmeRow{codeSpans(adapt.Replace(cells[2])), codeSpans(cells[3])}
		}
	}
	return rows
}

// The rows that need no Docker print what the README says. This test starts processes, so it is not parallel: see
// startDemo.
func TestREADME(t *testing.T) {
	requireCurl(t)
	d := startDemoWithFlags(t, nil, "")
	rows := d.readmeRows(strings.NewReplacer(
		"127.0.0.1:8080", d.gateway,
		"127.0.0.1:8081", d.find(`node-1 +(http://\S+)`),
		":9001", d.find(`users +http://[\d.]+(:\d+)`),
		"bin/demo/", d.dir+"/",
	))
	expectOutput := func(command, want string) {
		t.Helper()
		if got := strings.TrimSpace(d.runShell(command)); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}

	jwt := rows["JWT authentication"]
	expectOutput(jwt.try[0], jwt.see[0])

	retries := rows["Retries"]
	expectOutput(jwt.try[0]+" "+retries.try[0], retries.see[0])

	oneLine := regexp.MustCompile(`^gateway_upstream_retries_total\S+ 2\n$`)
	testutil.Eventually(t, "the metrics have one line with two retries", func() bool {
		return oneLine.MatchString(d.runShell(rows["Metrics, logs, traces"].try[0]))
	})

	expectLimit := func() {
		t.Helper()
		start := time.Now()
		output := d.runShell(rows["Shared rate limits"].try[0])

		most := 250 + 200*time.Since(start).Seconds() + 3 // without Redis, each node rounds its share
		if admitted, _ := strconv.Atoi(strings.TrimSpace(output)); admitted == 0 || float64(admitted) > most {
			t.Errorf("got %q, want a count of at most %.0f", output, most)
		}
	}
	expectLimit()

	d.enter(rows["Limits without Redis"].try[0], "redis is stopped")
	expectLimit()

	breakers := rows["Shared circuit breakers"]
	d.enter(breakers.try[0], "upstream users responds with 503")
	testutil.Eventually(t, "each node has an open breaker", func() bool {
		fmt.Fprintln(d.input, breakers.try[1])
		isOpenOn := func(node string) bool { return d.output.Line(node, "up, ", breakers.see[0]) != "" }
		return isOpenOn("node-1") && isOpenOn("node-2") && isOpenOn("node-3")
	})

	versions := rows["Configuration versions"]
	expectOutput(versions.try[0], "")
	d.waitFor(versions.see[0])

	membership := rows["Cluster membership"]
	d.enter(membership.try[0], membership.see[0])
	d.expectStatus("/health", "", 200)
}
