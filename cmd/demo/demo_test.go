package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// get sends a request through the load balancer, with a bearer token unless that is empty. It returns the status and
// the number of the node that responded.
func (d *demoSession) get(path, token string) (status int, node string) {
	d.t.Helper()
	var headers []string
	if token != "" {
		headers = []string{"Authorization", "Bearer " + token}
	}
	resp := harness.Request(d.t, http.MethodGet, d.gateway+path, "", headers...)
	return resp.Status, resp.Header.Get(nodeHeader)
}

// expectStatus checks the status of [demoSession.get].
func (d *demoSession) expectStatus(path, token string, want int) {
	d.t.Helper()
	if got, node := d.get(path, token); got != want {
		d.t.Errorf("got status %d from node %s for %s, want %d", got, node, path, want)
	}
}

// expectNodes sends 12 requests, which must succeed, and checks which nodes respond. The load balancer uses round
// robin, so that reaches each running node several times.
func (d *demoSession) expectNodes(want ...string) {
	d.t.Helper()
	var got []string
	for range 12 {
		status, node := d.get("/api/users/1", d.token)
		if status != http.StatusOK {
			d.t.Errorf("got status %d from node %s, want 200", status, node)
		}
		got = append(got, node)
	}

	slices.Sort(got)
	got = slices.Compact(got)
	if !slices.Equal(got, want) {
		d.t.Errorf("got responses from nodes %v, want %v", got, want)
	}
}

// This is the tour that the demo suggests to its user: Redis stops, a node crashes, and an upstream fails.
func TestDemoSurvivesEachFailureThatItOffers(t *testing.T) {
	t.Parallel()
	// The limit of /api/public/* gets a small burst that does not refill, so a 429 comes however slow the machine is.
	const burst = 30
	session := startDemo(t, demoOptions{
		configChanges: []string{"rps: 200, burst: 250", fmt.Sprint("rate: 1, per: hour, burst: ", burst)},
	})

	// The banner has commands to copy.
	for _, command := range []string{
		"curl -i " + session.gateway + "/api/public/hello",
		"curl -i " + session.gateway + "/api/users/42",
		`curl -i -H "Authorization: Bearer $TOKEN" ` + session.gateway + "/api/users/42",
		`curl -s -o /dev/null -w '%{http_code}\n' \` + "\n" +
			`  '` + session.gateway + `/api/public/[1-1000]' | sort | uniq -c`,
	} {
		if !strings.Contains(session.output.String(), "\n"+command+"\n") {
			t.Errorf("the demo does not print the command %s", command)
		}
	}

	// expectRateLimit expects a 429 at the latest after the burst.
	expectRateLimit := func() {
		t.Helper()
		for range burst + 1 {
			switch status, node := session.get("/api/public/hello", ""); status {
			case http.StatusOK:
			case http.StatusTooManyRequests:
				return
			default:
				t.Errorf("got status %d from node %s, want 200 or 429", status, node)
			}
		}
		t.Errorf("got no 429 for %d requests", burst+1)
	}

	// At first, all nodes serve, authenticate and limit requests.
	session.expectStatus("/api/public/hello", "", 200)
	session.expectStatus("/api/users/42", "", 401)
	session.expectNodes("1", "2", "3")
	expectRateLimit()

	// On a busy machine, nodes can give up on a slow Redis. Then stopping it would change nothing.
	testutil.Eventually(t, "all nodes use Redis", func() bool {
		var view status.View
		resp := harness.Request(t, http.MethodGet, session.find(`cluster page (http://\S+)`)+"cluster", "")
		err := json.Unmarshal([]byte(resp.Body), &view)
		return err == nil && len(view.Members) == 3 && view.Redis.LocalMembers == 0
	})

	// Without Redis, they go on with local limits.
	session.enter("redis stop", "redis is stopped")
	session.expectNodes("1", "2", "3")
	session.waitFor("redis ", "node", "Redis unavailable, using local limits")
	expectRateLimit()

	session.enter("redis start", "redis is running again")
	session.waitFor("redis ", "node", "Redis available again")
	session.expectNodes("1", "2", "3")

	// A crashed node is skipped until it is back.
	session.enter("kill 2", "node-2 was killed: the load balancer skips it, 2 left")
	testutil.Eventually(t, "the demo prints that node-2 has failed", func() bool {
		return session.output.Count("node-2: failed") > 0
	})
	if line := session.output.Line("node-2: is draining"); line != "" {
		t.Errorf("got %s, want a crash without notice", line)
	}
	session.expectNodes("1", "3")

	session.enter("start 2", "the cluster has 3")
	session.waitFor("node-2.2: joined the cluster") // a restarted node has a new name
	session.expectNodes("1", "2", "3")

	// waitForStatus sends requests until the demo has reported an event and the gateway responds with this status.
	waitForStatus := func(want int, event string) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("the demo prints %q, and requests get status %d", event, want), func() bool {
			status, _ := session.get("/api/users/1", session.token)
			return status == want && session.output.Line(event) != ""
		})
	}

	// A failing upstream opens its breaker, which closes when it has healed.
	session.enter("fail users", "upstream users responds with 503")
	waitForStatus(503, "breaker opened")
	session.enter("status", "failing") // the command status shows the upstream as failing

	session.enter("heal users", "upstream users works again")
	waitForStatus(200, "breaker closed")

	// The demo continues after the end of its standard input.
	if err := session.input.Close(); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "all requests pass again", func() bool { // the other nodes close their breakers later
		status, _ := session.get("/api/users/42", session.token)
		return status == 200
	})

	// This is like Ctrl-C.
	session.stop()
	if code := session.waitForExit(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	if conn, err := net.Dial("tcp", strings.TrimPrefix(session.gateway, "http://")); err == nil {
		conn.Close()
		t.Error("the load balancer still listens after the demo has ended")
	}
}

// The chart shows a failing upstream although the user sends no requests, because the demo's own visitors do. Their
// failures also open its breaker, which the chart marks.
func TestChartShowsAFailure(t *testing.T) {
	t.Parallel()
	session := startDemo(t, demoOptions{hasVisitors: true})
	session.enter("fail users", "upstream users responds with 503")

	hasFailures := func(p status.ChartPoint) bool { return p.Failed > 0 }
	isMark := func(e status.Event) bool { return e.Mark == "breaker opened" }
	testutil.Eventually(t, "the chart has failed requests and a mark", func() bool {
		var view status.View
		harness.Request(t, http.MethodGet, session.find(`cluster page (http://\S+)`)+"cluster", "").JSON(t, &view)
		return slices.ContainsFunc(view.Chart.Points, hasFailures) && slices.ContainsFunc(view.Events, isMark)
	})
}

// A node that restarts quickly is reported as joining twice. But if another node reports the same event within
// repeatAfter, which is 3 s, that is suppressed.
func TestEventThatSeveralNodesReportIsPrintedOnce(t *testing.T) {
	t.Parallel()
	var out testutil.Buffer
	printer := eventPrinter{
		demo:    &demo{out: &out, users: &upstream{}, public: &upstream{}},
		printed: map[string]printedEvent{},
	}
	joined := status.Event{Kind: "node", Severity: "ok", Subject: "node-3", Text: "joined the cluster"}

	reports := []struct {
		node      int
		after     time.Duration // since the first report
		wantLines int           // in all
	}{
		{node: 1, after: 0, wantLines: 1},
		{node: 1, after: time.Second, wantLines: 2},             // the same reporter, so it has happened again
		{node: 2, after: 1100 * time.Millisecond, wantLines: 2}, // another reporter of that event
		{node: 2, after: time.Minute, wantLines: 3},             // too late to be the same event
	}
	for _, report := range reports {
		joined.At = time.Unix(1000, 0).Add(report.after)
		printer.print(joined, report.node)

		if out.Count("node-3: joined the cluster") != report.wantLines {
			t.Errorf("%+v: got\n%s", report, out.String())
		}
	}
}

// The demo reports when the configuration of one node or of all nodes changes.
func TestConfigChangesAreReported(t *testing.T) {
	t.Parallel()
	session := startDemo(t, demoOptions{})

	// change writes a file and waits until the demo has reported the event for all these subjects.
	change := func(path, text, event string, subjects ...string) {
		t.Helper()
		before := len(session.output.String())
		session.write(path, text)
		testutil.Eventually(t, fmt.Sprintf("the demo prints %q for %v", event, subjects), func() bool {
			output := session.output.String()[before:]
			return !slices.ContainsFunc(subjects, func(subject string) bool {
				return !strings.Contains(output, subject+": "+event)
			})
		})
	}

	// The first "rps: 200" of the configuration is the rate limit of /api/public/*.
	lowerLimit := func(text string) string { return strings.Replace(text, "rps: 200", "rps: 20", 1) }
	ownFile := filepath.Join(session.dir, "node-2.yaml")
	own := session.read(ownFile)
	original := session.read(session.config)
	allNodes := []string{"node-1", "node-2", "node-3"}

	// One node's file changes, and is restored.
	change(ownFile, lowerLimit(own), "loaded configuration", "node-2")
	session.waitFor("config ", "cluster: nodes run 2 different configurations")
	change(ownFile, own, "all nodes run the same configuration", "cluster")

	// The shared file changes, first to a valid limit and then to an invalid one.
	change(session.config, lowerLimit(original), "loaded configuration", allNodes...)

	change(session.config, strings.Replace(original, "rps: 200", "rps: 0", 1), "rejected a changed file", allNodes...)
	session.waitFor(".rps: must be above 0, got 0; for no limit, write off instead of the section (line ")
}

func TestBannerAndInvalidCommands(t *testing.T) {
	t.Parallel()
	session := startDemo(t, demoOptions{})

	// The banner fits into a terminal of 80 columns, given the default directory bin/demo.
	banner := session.find(`(?s)^(.*What happens in the cluster:)`) // events with longer lines may follow
	for line := range strings.Lines(strings.ReplaceAll(banner, session.dir, "bin/demo")) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 80 {
			t.Errorf("got a line of %d columns, want at most 80: %s", n, line)
		}
	}
	if strings.Contains(session.output.String(), "\x1b") {
		t.Error("got colors, but the output is not a terminal")
	}

	// Each invalid command gets an explanation, and the demo goes on.
	session.enter("dance", `unknown command "dance"`)
	session.enter("kill 9", `must be from 1 to 3, got "9"`) // the demo has three nodes
	session.enter("start 1", "node-1 is already running")
	session.enter("redis", `must be stop or start, got ""`)
	session.enter("redis start", "redis is already running")
	session.enter("slow public", `must be redis or users, got "public"`)
	session.enter("fail us", `must be users or public, got "us"`)

	session.enter("quit", "stopping")
	if code := session.waitForExit(); code != 0 {
		t.Errorf("got exit code %d after quit, want 0", code)
	}
}

// runDemo runs a demo that ends by itself.
func runDemo(t *testing.T, args string) (exitCode int, output string) {
	t.Helper()
	var out bytes.Buffer
	noEnv := func(string) (string, bool) { return "", false }
	code := run(t.Context(), strings.Fields(args), terminal{
		in:        strings.NewReader(""),
		out:       io.Discard,
		err:       &out,
		lookupEnv: noEnv,
	})
	return code, out.String()
}

func TestPortInUseNamesItsFlag(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	addr := taken.Addr().String()
	// Two flags name the taken port, and both must be reported. With 0, the system picks the other ports.
	code, out := runDemo(t, "-config config.yaml -node-port 0 -gossip-port 0 -upstream-port 0 -redis-port 0"+
		" -port "+port(addr)+" -admin-port "+port(addr))
	if code != 1 {
		t.Errorf("got exit code %d, want 1", code)
	}
	for _, flag := range []string{"-port", "-admin-port"} {
		want := addr + " is taken; choose another with go run ./cmd/demo " + flag + " PORT\n"
		if !strings.Contains(out, want) {
			t.Errorf("got %q, want %q in it", out, want)
		}
	}
}

// Wrong usage has the exit code 2, and a start that fails has 1.
func TestInvalidFlags(t *testing.T) {
	t.Parallel()
	tests := []struct {
		args       string
		wantCode   int
		wantOutput string
	}{
		{args: "-help", wantCode: 0, wantOutput: "-node-port"},
		{args: "-nope", wantCode: 2, wantOutput: "-nope"},
		{args: "argument", wantCode: 2, wantOutput: `"argument"`},
		{args: "-nodes 0", wantCode: 2, wantOutput: "-nodes: must be from 1 to 9, got 0"},
		{args: "-port 70000", wantCode: 2, wantOutput: "-port: must be from 0 to 65535, got 70000"},
		{args: "-config missing.yaml", wantCode: 1, wantOutput: "cannot find missing.yaml"},
	}
	for _, test := range tests {
		t.Run(testutil.CaseName(test.args), func(t *testing.T) {
			code, out := runDemo(t, test.args)
			if code != test.wantCode || !strings.Contains(out, test.wantOutput) {
				t.Errorf("got exit code %d and %q, want %d and %q", code, out, test.wantCode, test.wantOutput)
			}
		})
	}
}

// Otherwise the next demo would have the API keys and blocks of this one.
func TestStateLastsAsLongAsTheDemo(t *testing.T) {
	t.Parallel()
	session := startDemo(t, demoOptions{})

	files := testutil.Must(filepath.Glob(filepath.Join(session.dir, "state-*", "*", "node-1.db")))
	if len(files) != 3 {
		t.Errorf("got the state files %q, want one for each of the three nodes", files)
	}

	session.stop()
	<-session.exitCode

	if left := testutil.Must(filepath.Glob(filepath.Join(session.dir, "state-*"))); len(left) > 0 {
		t.Errorf("the demo has left %q, want nothing", left)
	}
}

// The demo passes ADMIN_TOKEN on to its nodes. Purging the cache stands for any change through the admin port.
func TestAdminTokenAllowsChanges(t *testing.T) {
	t.Parallel()
	const token = "play-with-the-cluster"
	session := startDemo(t, demoOptions{adminToken: token})
	url := session.find(`cluster page (http://[^/\s]+)`) + "/cache/purge"

	resp := harness.Request(t, http.MethodPost, url, `{"all": true}`, "Authorization", "Bearer "+token)
	// 202 means that the change is applied, but not durable yet. Either status shows that the token was accepted.
	if resp.Status != http.StatusOK && resp.Status != http.StatusAccepted {
		t.Errorf("got %d and %s, want a purge", resp.Status, resp.Body)
	}
}
