package main

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// readmeRow has the code spans of a row in the README's table "See each part work".
type readmeRow struct{ try, see []string }

// readmeRows returns the table's rows that need no Docker, in order. adapt is applied to the commands.
func (d *demoSession) readmeRows(adapt *strings.Replacer) (rows []readmeRow) {
	d.t.Helper()
	codeSpans := func(cell string) (spans []string) {
		for _, match := range regexp.MustCompile("`(?:demo> )?([^`]+)`").FindAllStringSubmatch(cell, -1) {
			spans = append(spans, match[1])
		}
		return spans
	}

	for line := range strings.Lines(d.read("../../README.md")) {
		if cells := strings.Split(line, " | "); len(cells) == 4 && strings.Contains(cells[2], "`") {
			rows = append(rows, readmeRow{codeSpans(adapt.Replace(cells[2])), codeSpans(cells[3])})
		}
	}

	const withoutDocker, withDocker = 8, 3
	if len(rows) != withoutDocker+withDocker {
		d.t.Fatalf("the README has %d rows, but this test knows %d", len(rows), withoutDocker+withDocker)
	}
	return rows[:withoutDocker]
}

// span returns one of the code spans of a cell.
func (d *demoSession) span(spans []string, i int) string {
	d.t.Helper()
	if i >= len(spans) {
		d.t.Fatalf("a cell of the README has the code spans %q, want at least %d", spans, i+1)
	}
	return spans[i]
}

// The rows that need no Docker print what the README says. This test starts processes, so it is not parallel: see
// startDemo.
func TestREADME(t *testing.T) {
	requireCurl(t)

	// The limit does not refill, so that the counts do not depend on the speed of the machine. It keeps its leases.
	d := startDemoWithFlags(t, nil, "", "rps: 200, burst: 250", "rate: 1, per: hour, burst: 250, strict: false")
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

	jwt := rows[0]
	expectOutput(jwt.try[0], d.span(jwt.see, 0))
	expectOutput(regexp.MustCompile(`--oauth2-bearer ".*"`).ReplaceAllString(jwt.try[0], ""), "401")

	retries := rows[1]
	expectOutput(jwt.try[0]+" "+retries.try[0], d.span(retries.see, 0))

	oneLine := regexp.MustCompile(`^gateway_upstream_retries_total\S+ 2\n$`)
	testutil.Eventually(t, "the metrics have one line with two retries", func() bool {
		return oneLine.MatchString(d.runShell(rows[2].try[0]))
	})

	expectAdmitted := func(least int) {
		t.Helper()
		output := d.runShell(rows[3].try[0])
		if admitted, err := strconv.Atoi(strings.TrimSpace(output)); err != nil || admitted < least || admitted > 250 {
			t.Errorf("got %q, want a count from %d to the burst of 250", output, least)
		}
	}
	expectAdmitted(200) // a node may keep some leased tokens

	d.enter(rows[4].try[0], "redis is stopped")
	expectAdmitted(0)

	breakers := rows[5]
	d.enter(breakers.try[0], "upstream users responds with 503")
	testutil.Eventually(t, "each node has an open breaker", func() bool {
		fmt.Fprintln(d.input, d.span(breakers.try, 1))
		isOpenOn := func(node string) bool { return d.output.Line(node, "up, ", d.span(breakers.see, 0)) != "" }
		return isOpenOn("node-1") && isOpenOn("node-2") && isOpenOn("node-3")
	})

	versions := rows[6]
	expectOutput(versions.try[0], "")
	d.waitFor(d.span(versions.see, 0))

	membership := rows[7]
	d.enter(membership.try[0], "upstream users works again")
	d.enter(d.span(membership.try, 1), d.span(membership.see, 0))
	testutil.Eventually(t, "the other nodes serve the request of the first row", func() bool {
		return strings.TrimSpace(d.runShell(jwt.try[0])) == d.span(jwt.see, 0)
	})
}

// By default, an interactive zsh has no comments. It passes # and the words after it to the command.
func TestREADMECommandsHaveNoComments(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, block := range regexp.MustCompile("(?s)```([^\n]*)\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		language, content := block[1], block[2]
		if (language == "" || language == "sh") && strings.Contains(content, "# ") {
			t.Errorf("these commands have a comment:\n%s", content)
		}
	}
}
