package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// demoOptions say how a test's demo differs from the shipped one.
type demoOptions struct {
	adminToken    string
	hasVisitors   bool     // the demo sends requests of its own
	hasCustomers  bool     // customers search at the start, so that there is usage to report
	configChanges []string // pairs of old and new text to replace in the shipped configuration
}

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

// startDemo runs the demo with three nodes until the test ends. They use config.yaml of this directory, in which
// /api/users/* needs a token and has a breaker, and /api/public/* has a cache and a limit of 200 a second.
//
// A test that starts processes must not be parallel. The demo closes ports and binds them again, which fails while a
// child process holds a copy of the old socket: see [testutil.WaitUntilClosed].
func startDemo(t *testing.T, options demoOptions) *demoSession {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	in, input := io.Pipe()
	d := &demoSession{t: t, input: input, stop: stop, exitCode: make(chan int, 1), dir: t.TempDir()}
	d.config = filepath.Join(d.dir, "config.yaml")

	// On a busy machine Redis may take longer than 50 ms.
	changes := append([]string{"timeout_ms: 50 ", "timeout_ms: 1000 "}, options.configChanges...)
	if !options.hasCustomers {
		// Without their route, the customers give up at once. Their 370 requests are most of the work of a start.
		changes = append(changes, searchPath, "/api/unused")
	}
	d.write(d.config, harness.QuotasAtNoon(strings.NewReplacer(changes...).Replace(d.read("config.yaml"))))

	// Each flag names the first port of a range: three for the nodes' ports of each kind, and five for the upstreams.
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
	if !options.hasVisitors {
		args = append(args, "-visitors=false")
	}
	lookupEnv := func(name string) (string, bool) {
		if name == "ADMIN_TOKEN" {
			return options.adminToken, true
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

// read returns the text of a file.
func (d *demoSession) read(path string) string {
	d.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		d.t.Fatal(err)
	}
	return string(text)
}

// write replaces the text of a file.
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

// enter types a command, and waits until the output has a line that contains result.
func (d *demoSession) enter(command, result string) {
	d.t.Helper()
	if _, err := io.WriteString(d.input, command+"\n"); err != nil {
		d.t.Fatal(err)
	}
	d.waitFor(result)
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
	if major < 7 || (major == 7 && minor < 84) {
		harness.NotRun(t, part, fmt.Sprintf("curl %d.%d is older than 7.84", major, minor))
	}
}

// runShell returns what a script prints. Some of its commands are expected to fail.
func (d *demoSession) runShell(script string) string {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), testutil.Timeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "bash", "-c", script)
	cmd.WaitDelay = testutil.Timeout   // a child of the killed shell can keep the output open
	cmd.Env = harness.Command(nil).Env // without variables such as HTTP_PROXY

	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		d.t.Fatal(err)
	}
	return string(output)
}
