package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// demoSession is a running demo.
type demoSession struct {
	t        *testing.T
	input    *io.PipeWriter
	output   testutil.Buffer
	stop     context.CancelFunc
	exitCode chan int
	gateway  string // URL of the load balancer
	token    string // a user's JWT
	dir      string // holds the nodes' configuration files
	config   string // path of the file that the demo copies to all nodes
}

// startDemo runs the demo until the test ends. changes are pairs of old and new text to replace in the shipped
// configuration.
//
// A test that starts processes must not be parallel. The demo closes ports and binds them again, which fails while a
// child process holds a copy of the old socket: see [testutil.WaitUntilClosed].
func startDemo(t *testing.T, adminToken string, changes ...string) *demoSession {
	t.Helper()
	return startDemoWithFlags(t, []string{"-visitors=false"}, adminToken, changes...) // only the test sends requests
}

func startDemoWithFlags(t *testing.T, flags []string, adminToken string, changes ...string) *demoSession {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	in, input := io.Pipe()
	d := &demoSession{t: t, input: input, stop: stop, exitCode: make(chan int, 1), dir: t.TempDir()}
	d.config = filepath.Join(d.dir, "config.yaml")

	// On a busy machine Redis may take longer than 50 ms.
	changes = append(changes, "timeout_ms: 50 ", "timeout_ms: 1000 ")
	d.write(d.config, harness.QuotasAtNoon(strings.NewReplacer(changes...).Replace(d.read("config.yaml"))))

	ports := testutil.Ports(t, 16)
	args := []string{
		"-node-port", strconv.Itoa(ports[0]),
		"-admin-port", strconv.Itoa(ports[3]),
		"-gossip-port", strconv.Itoa(ports[6]),
		"-redis-port", strconv.Itoa(ports[9]),
		"-port", strconv.Itoa(ports[10]),
		"-upstream-port", strconv.Itoa(ports[11]),
		"-config", d.config,
		"-dir", d.dir,
	}
	args = append(args, flags...)
	lookupEnv := func(name string) (string, bool) {
		if name == "ADMIN_TOKEN" {
			return adminToken, true
		}
		return "", false
	}

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		d.exitCode <- run(ctx, args, terminal{
			in:        in,
			out:       &d.output,
			err:       &d.output,
			lookupEnv: lookupEnv,
		})
		_ = in.Close() // or typing a command would block forever
	}()
	t.Cleanup(func() {
		stop()
		<-stopped
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(d.dir, "demo.log")) // missing if the demo has not started
			t.Logf("output of the demo:\n%s\nend of its log:\n%s", d.output.String(), log[max(len(log)-20_000, 0):])
		}
	})

	testutil.Eventually(t, "the demo has started or ended", func() bool {
		return d.output.Line("Type here") != "" || len(d.exitCode) > 0
	})
	d.gateway = d.find(`gateway +(http://\S+)`)
	d.token = strings.TrimSpace(d.read(d.find(`export TOKEN=\$\(cat (\S+)\)`)))
	return d
}

func (d *demoSession) read(path string) string {
	d.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		d.t.Fatal(err)
	}
	return string(text)
}

func (d *demoSession) write(path, text string) {
	d.t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

// find returns the first group of a pattern in the output.
func (d *demoSession) find(pattern string) string {
	d.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(d.output.String())
	if match == nil {
		d.t.Fatalf("the output does not match %s", pattern)
	}
	return match[1]
}

// waitFor waits until the demo has printed a line that contains all parts.
func (d *demoSession) waitFor(parts ...string) {
	d.t.Helper()
	testutil.Eventually(d.t, fmt.Sprintf("the demo prints %q", parts), func() bool {
		return d.output.Line(parts...) != ""
	})
}

// waitForExit waits until the demo has ended, and returns its exit code.
func (d *demoSession) waitForExit() int {
	d.t.Helper()
	testutil.Eventually(d.t, "the demo has ended", func() bool { return len(d.exitCode) > 0 })
	return <-d.exitCode
}

// enter types a command and waits for its result.
func (d *demoSession) enter(command, result string) {
	d.t.Helper()
	if _, err := io.WriteString(d.input, command+"\n"); err != nil {
		d.t.Fatal(err)
	}
	d.waitFor(result)
}

// get returns the status and the number of the node that responded.
func (d *demoSession) get(path, token string) (status int, node string) {
	d.t.Helper()
	var headers []string
	if token != "" {
		headers = []string{"Authorization", "Bearer " + token}
	}
	resp := harness.Request(d.t, http.MethodGet, d.gateway+path, "", headers...)
	return resp.Status, resp.Header.Get(nodeHeader)
}

func (d *demoSession) expectStatus(path, token string, want int) {
	d.t.Helper()
	if got, node := d.get(path, token); got != want {
		d.t.Errorf("got status %d from node %s for %s, want %d", got, node, path, want)
	}
}

// expectNodes sends 12 requests, which must succeed, and checks which nodes respond.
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

func TestDemo(t *testing.T) {
	t.Parallel()
	const burst = 30
	d := startDemo(t, "", "rps: 200, burst: 250", fmt.Sprint("rate: 1, per: hour, burst: ", burst))

	for _, command := range []string{
		"curl -i " + d.gateway + "/api/public/hello",
		"curl -i " + d.gateway + "/api/users/42",
		`curl -i -H "Authorization: Bearer $TOKEN" ` + d.gateway + "/api/users/42",
		`curl -s -o /dev/null -w '%{http_code}\n' \` + "\n" + `  '` + d.gateway + `/api/public/[1-1000]' | sort | uniq -c`,
	} {
		if !strings.Contains(d.output.String(), "\n"+command+"\n") {
			t.Errorf("the demo does not print the command %s", command)
		}
	}

	expectRateLimit := func() {
		t.Helper()
		for range burst + 1 {
			switch status, node := d.get("/api/public/hello", ""); status {
			case http.StatusOK:
			case http.StatusTooManyRequests:
				return
			default:
				t.Errorf("got status %d from node %s, want 200 or 429", status, node)
			}
		}
		t.Errorf("got no 429 for %d requests", burst+1)
	}

	d.expectStatus("/api/public/hello", "", 200)
	d.expectStatus("/api/users/42", "", 401)
	d.expectNodes("1", "2", "3")
	expectRateLimit()

	// On a busy machine, nodes can give up on a slow Redis. Then stopping it would change nothing.
	testutil.Eventually(t, "all nodes use Redis", func() bool {
		var view status.View
		resp := harness.Request(t, http.MethodGet, d.find(`cluster page (http://\S+)`)+"cluster", "")
		err := json.Unmarshal([]byte(resp.Body), &view)
		return err == nil && len(view.Members) == 3 && view.Redis.LocalMembers == 0
	})

	d.enter("redis stop", "redis is stopped")
	d.expectNodes("1", "2", "3")
	d.waitFor("redis ", "node", "Redis unavailable, using local limits")
	expectRateLimit()

	d.enter("redis start", "redis is running again")
	d.waitFor("redis ", "node", "Redis available again")
	d.expectNodes("1", "2", "3")

	d.enter("kill 2", "node-2 was killed: the load balancer skips it, 2 left")
	testutil.Eventually(t, "the demo prints that node-2 has failed", func() bool {
		return d.output.Count("node-2: failed") > 0
	})
	if line := d.output.Line("node-2: is draining"); line != "" {
		t.Errorf("got %s, want a crash without notice", line)
	}
	d.expectNodes("1", "3")

	d.enter("start 2", "the cluster has 3")
	d.waitFor("node-2.2: joined the cluster")
	d.expectNodes("1", "2", "3")

	// waitForStatus sends requests until the demo has reported an event and the gateway responds with this status.
	waitForStatus := func(want int, event string) {
		t.Helper()
		testutil.Eventually(t, fmt.Sprintf("the demo prints %q, and requests get status %d", event, want), func() bool {
			status, _ := d.get("/api/users/1", d.token)
			return status == want && d.output.Line(event) != ""
		})
	}

	d.enter("fail users", "upstream users responds with 503")
	waitForStatus(503, "breaker opened")
	d.enter("status", "failing")

	d.enter("heal users", "upstream users works again")
	waitForStatus(200, "breaker closed")

	// The demo continues after the end of its standard input.
	if err := d.input.Close(); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "all requests pass again", func() bool { // the other nodes close their breakers later
		status, _ := d.get("/api/users/42", d.token)
		return status == 200
	})

	d.stop()
	if code := d.waitForExit(); code != 0 {
		t.Errorf("got exit code %d, want 0", code)
	}
	if conn, err := net.Dial("tcp", strings.TrimPrefix(d.gateway, "http://")); err == nil {
		conn.Close()
		t.Error("the load balancer still listens after the demo has ended")
	}
}

// The chart shows a failing upstream although the user sends no requests.
func TestChartShowsAFailure(t *testing.T) {
	t.Parallel()
	d := startDemoWithFlags(t, nil, "")
	d.enter("fail users", "upstream users responds with 503")

	hasFailures := func(p status.ChartPoint) bool { return p.Failed > 0 }
	isMark := func(e status.Event) bool { return e.Mark == "breaker opened" }
	testutil.Eventually(t, "the chart has failed requests and a mark", func() bool {
		var view status.View
		harness.Request(t, http.MethodGet, d.find(`cluster page (http://\S+)`)+"cluster", "").JSON(t, &view)
		return slices.ContainsFunc(view.Chart.Points, hasFailures) && slices.ContainsFunc(view.Events, isMark)
	})
}

// A node that restarts quickly is reported as joining twice, but another node's report of the same event is suppressed.
func TestRepeatedEvents(t *testing.T) {
	t.Parallel()
	var out testutil.Buffer
	p := eventPrinter{
		demo:    &demo{out: &out, users: &upstream{}, public: &upstream{}},
		printed: map[string]printedEvent{},
	}
	joined := status.Event{Kind: "node", Severity: "ok", Subject: "node-3", Text: "joined the cluster"}

	for _, report := range []struct {
		node      int
		after     time.Duration
		wantLines int
	}{
		{node: 1, after: 0, wantLines: 1},
		{node: 1, after: time.Second, wantLines: 2},
		{node: 2, after: 1100 * time.Millisecond, wantLines: 2},
		{node: 2, after: time.Minute, wantLines: 3},
	} {
		joined.At = time.Unix(1000, 0).Add(report.after)
		p.print(joined, report.node)

		if out.Count("node-3: joined the cluster") != report.wantLines {
			t.Errorf("%+v: got\n%s", report, out.String())
		}
	}
}

// The demo reports when the configuration of one node or of all nodes changes.
func TestConfigChangesAreReported(t *testing.T) {
	t.Parallel()
	d := startDemo(t, "")

	// change writes a file and waits until the demo has reported the event for all these subjects.
	change := func(path, text, event string, subjects ...string) {
		t.Helper()
		before := len(d.output.String())
		d.write(path, text)
		testutil.Eventually(t, fmt.Sprintf("the demo prints %q for %v", event, subjects), func() bool {
			output := d.output.String()[before:]
			return !slices.ContainsFunc(subjects, func(subject string) bool {
				return !strings.Contains(output, subject+": "+event)
			})
		})
	}

	lower := func(text string) string { return strings.Replace(text, "rps: 200", "rps: 20", 1) }
	ownFile := filepath.Join(d.dir, "node-2.yaml")
	own := d.read(ownFile)
	original := d.read(d.config)
	allNodes := []string{"node-1", "node-2", "node-3"}

	change(ownFile, lower(own), "loaded configuration", "node-2")
	d.waitFor("config ", "cluster: nodes run 2 different configurations")
	change(ownFile, own, "all nodes run the same configuration", "cluster")

	change(d.config, lower(original), "loaded configuration", allNodes...)

	change(d.config, strings.Replace(original, "rps: 200", "rps: 0", 1), "rejected a changed file", allNodes...)
	d.waitFor(".rps: must be above 0, got 0; for no limit, write off instead of the section (line ")
}

func TestBannerAndInvalidCommands(t *testing.T) {
	t.Parallel()
	d := startDemo(t, "")

	banner := d.find(`(?s)^(.*What happens in the cluster:)`) // events with longer lines may follow
	for line := range strings.Lines(strings.ReplaceAll(banner, d.dir, "bin/demo")) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 80 {
			t.Errorf("got a line of %d columns, want at most 80: %s", n, line)
		}
	}
	if strings.Contains(d.output.String(), "\x1b") {
		t.Error("got colors, but the output is not a terminal")
	}

	d.enter("dance", `unknown command "dance"`)
	d.enter("kill 9", `must be from 1 to 3, got "9"`)
	d.enter("start 1", "node-1 is already running")
	d.enter("redis", `must be stop or start, got ""`)
	d.enter("redis start", "redis is already running")
	d.enter("slow public", `must be redis or users, got "public"`)
	d.enter("fail us", `must be users or public, got "us"`)

	d.enter("quit", "stopping")
	if code := d.waitForExit(); code != 0 {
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

func TestPortsInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	addr := l.Addr().String()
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

func TestInvalidFlags(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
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
	} {
		t.Run(testutil.CaseName(test.args), func(t *testing.T) {
			code, out := runDemo(t, test.args)
			if code != test.wantCode || !strings.Contains(out, test.wantOutput) {
				t.Errorf("got exit code %d and %q, want %d and %q", code, out, test.wantCode, test.wantOutput)
			}
		})
	}
}

func TestAdminTokenAllowsChanges(t *testing.T) {
	t.Parallel()
	const token = "play-with-the-cluster"
	url := startDemo(t, token).find(`cluster page (http://[^/\s]+)`) + "/cache/purge"

	resp := harness.Request(t, http.MethodPost, url, `{"all": true}`, "Authorization", "Bearer "+token)
	if resp.Status != http.StatusOK && resp.Status != http.StatusAccepted {
		t.Errorf("got %d and %s, want a purge", resp.Status, resp.Body)
	}
}
