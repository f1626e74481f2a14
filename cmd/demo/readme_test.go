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

// readmeRow has the code spans of a row in the README's table "See each part work": the commands to try, and what the
// reader should then see.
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

// The rows of the README's table "See each part work" that need no Docker print what it says. This test starts
// processes, so it is not parallel: see startDemo.
func TestREADME(t *testing.T) {
	requireCurl(t)

	// The limit of /api/public/* does not refill, so that the counts do not depend on the speed of the machine. With
	// "strict: false", the nodes still lease its tokens in batches, as they do for the shipped limit.
	session := startDemo(t, demoOptions{
		hasVisitors:   true,
		configChanges: []string{"rps: 200, burst: 250", "rate: 1, per: hour, burst: 250, strict: false"},
	})
	// The README's addresses and paths become those of this demo.
	firstNode := session.find(`node-1 +(http://\S+)`)
	rows := session.readmeRows(strings.NewReplacer(
		"127.0.0.1:8080", session.gateway,
		"127.0.0.1:8081", firstNode,
		":9001", session.find(`users +http://[\d.]+(:\d+)`),
		"bin/demo/", session.dir+"/",
	))
	expectOutput := func(command, want string) {
		t.Helper()
		if got := strings.TrimSpace(session.runShell(command)); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}

	// A request passes with the token, and gets 401 without it.
	jwt := rows[0]
	expectOutput(jwt.try[0], session.span(jwt.see, 0))
	expectOutput(regexp.MustCompile(`--oauth2-bearer ".*"`).ReplaceAllString(jwt.try[0], ""), "401")

	// The second row adds an option to that request, which makes the upstream fail twice.
	retries := rows[1]
	expectOutput(jwt.try[0]+" "+retries.try[0], session.span(retries.see, 0))

	// The third row finds these two retries in the metrics.
	metrics := rows[2]
	oneLine := regexp.MustCompile(`^gateway_upstream_retries_total\S+ 2\n$`)
	testutil.Eventually(t, "the metrics have one line with two retries", func() bool {
		return oneLine.MatchString(session.runShell(metrics.try[0]))
	})

	// A flood of 1000 requests gets at most the burst of 250, with and without Redis.
	flood, redisOutage := rows[3].try[0], rows[4]
	expectAdmitted := func(command string, least int) {
		t.Helper()
		output := session.runShell(command)
		if admitted, err := strconv.Atoi(strings.TrimSpace(output)); err != nil || admitted < least || admitted > 250 {
			t.Errorf("got %q, want a count from %d to the burst of 250", output, least)
		}
	}
	expectAdmitted(flood, 200) // the 50 below the burst are slack for leased tokens that a node keeps

	session.enter(redisOutage.try[0], "redis is stopped")
	expectAdmitted(flood, 0) // the first flood has used up the burst, so only the upper bound counts

	// Another client is still served. Its flood goes to one node, because the load balancer replaces X-Forwarded-For.
	asAnotherClient := strings.NewReplacer("curl ", "curl -H 'X-Forwarded-For: 192.0.2.1' ", session.gateway, firstNode)
	expectAdmitted(asAnotherClient.Replace(flood), 250/3) // the share of one of three nodes

	// The upstream fails, and the visitors' requests open its breakers.
	breakers := rows[5]
	session.enter(breakers.try[0], "upstream users responds with 503")
	testutil.Eventually(t, "each node has an open breaker", func() bool {
		fmt.Fprintln(session.input, session.span(breakers.try, 1)) // types "status"
		isOpenOn := func(node string) bool {
			return session.output.Line(node, "up, ", session.span(breakers.see, 0)) != ""
		}
		return isOpenOn("node-1") && isOpenOn("node-2") && isOpenOn("node-3")
	})

	// A change of one node's file is reported.
	versions := rows[6]
	expectOutput(versions.try[0], "") // appends to the file of node-2, and prints nothing
	session.waitFor(session.span(versions.see, 0))

	// The upstream heals, and a node is killed.
	membership := rows[7]
	session.enter(membership.try[0], "upstream users works again")
	session.enter(session.span(membership.try, 1), session.span(membership.see, 0))
	testutil.Eventually(t, "the other nodes serve the request of the first row", func() bool {
		return strings.TrimSpace(session.runShell(jwt.try[0])) == session.span(jwt.see, 0)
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
