package cluster

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestLogWriter(t *testing.T) {
	t.Parallel()
	f := func(line, want string) {
		t.Helper()
		t.Run(testutil.CaseName(line), func(t *testing.T) {
			t.Helper()
			var out bytes.Buffer
			log.New(newWriter(&out, newMetrics(nil)), "", 0).Print(line)
			if got := strings.TrimSpace(out.String()); got != want {
				t.Errorf("%q: got %s, want %s", line, got, want)
			}
		})
	}
	f("[DEBUG] memberlist: text", `{"level":"debug","message":"text"}`)
	f("[INFO] memberlist: text", `{"level":"info","message":"text"}`)
	f("[WARN] memberlist: text", `{"level":"warn","message":"text"}`)
	f("[ERR] memberlist: text", `{"level":"error","message":"text"}`)
	f("[ERR] Failed to x", `{"level":"error","message":"Failed to x"}`)
	f("[ODD] text", `{"level":"debug","message":"[ODD] text"}`)
	f("plain", `{"level":"debug","message":"plain"}`)
}

// Without a rate limit, anyone who can send packets could fill the disk.
func TestLogWriterLimitsLines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // so that no time passes
		var out bytes.Buffer
		w := newWriter(&out, newMetrics(nil))
		for i := range 50 * logBurst {
			fmt.Fprintf(w, "[ERR] memberlist: garbage %d\n", i)
		}
		if got := bytes.Count(out.Bytes(), []byte("\n")); got != logBurst {
			t.Errorf("got %d lines, want %d", got, logBurst)
		}
	})
}

func TestDebugLinesDoNotCrowdOutWarnings(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	w := newWriter(&out, newMetrics(nil))
	for range logBurst {
		fmt.Fprintln(w, "[DEBUG] memberlist: routine")
	}

	fmt.Fprintln(w, "[WARN] memberlist: trouble")
	if !strings.Contains(out.String(), "trouble") {
		t.Errorf("the warning is missing:\n%s", &out)
	}
}

// Every rejected message is counted, but only the first is logged.
func TestLogWriterCountsRejectedPeers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // so that no time passes
		var out bytes.Buffer
		m := newMetrics(nil)
		w := newWriter(&out, m)
		for range 100 {
			fmt.Fprintf(w, "[ERR] memberlist: discarding stream with unacceptable label \"other\": from=1.2.3.4:5\n")
		}
		if got := count(t, m.rejected.WithLabelValues("label")); got != 100 {
			t.Errorf("got %v rejections, want 100", got)
		}
		if got := bytes.Count(out.Bytes(), []byte("\n")); got != 1 {
			t.Errorf("got %d lines, want 1", got)
		}
	})
}

// startWithLog starts a peer whose log the test can read.
func startWithLog(t *testing.T, o Options) (*Peer, *testutil.Buffer) {
	t.Helper()
	logs := &testutil.Buffer{}
	o.Log = zerolog.New(logs)
	return start(t, o), logs
}

func waitForLine(t *testing.T, logs *testutil.Buffer, parts ...string) {
	t.Helper()
	testutil.Eventually(t, fmt.Sprintf("the log has a line with %q", parts), func() bool {
		return logs.Line(parts...) != ""
	})
}

// A peer that speaks another protocol, such as plain memberlist, is rejected, and the log says why.
func TestLogNamesAnotherVersionAsCause(t *testing.T) {
	t.Parallel()
	conf := memberlist.DefaultLANConfig()
	conf.BindAddr = "127.0.0.1"
	conf.BindPort = 0
	conf.Label = "test"
	conf.LogOutput = io.Discard
	other, err := memberlist.Create(conf)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Shutdown()

	p, logs := startWithLog(t, options("home", other.LocalNode().Address()))
	if _, err := other.Join([]string{p.Addr()}); err == nil {
		t.Fatal("the peer with another protocol has joined")
	}
	join(t, p)
	waitForLine(t, logs, "rejected gossip from a peer with a different key, label or version",
		"a version with a different gossip protocol")
	waitForLine(t, logs, "cannot join peer", "a version with a different gossip protocol")
}

func TestLogTellsCrashFromLeave(t *testing.T) {
	t.Parallel()
	f := func(name string, stop func(p *Peer, generation int), want ...string) {
		t.Helper()
		t.Run(name, func(t *testing.T) {
			t.Helper()
			p, logs := startWithLog(t, options("home"))
			generation := p.table.reset()
			p.table.record(generation, node(name))
			stop(p, generation)
			p.table.record(generation, node("after-"+name))
			waitForLine(t, logs, "after-"+name)
			for _, level := range want {
				message := map[string]string{"info": "node left", "warn": "node lost"}[level]
				if logs.Line(`"peer":"`+name, `"level":"`+level, message) == "" {
					t.Errorf("%s: the log has no %q at level %s:\n%s", name, message, level, logs)
				}
			}
			if got := logs.Count(`"peer":"`+name, `"node l`); got != len(want) {
				t.Errorf("%s: got %d lines, want %d:\n%s", name, got, len(want), logs)
			}
		})
	}
	f("crashes", func(p *Peer, generation int) { p.table.remove(generation, "crashes") }, "warn")
	f("leaves", func(p *Peer, generation int) {
		p.table.markLeaving("leaves")
		p.table.remove(generation, "leaves")
	}, "info")
	f("drains", func(p *Peer, generation int) {
		draining := node("drains")
		draining.Meta = wireMeta{Meta: Meta{Draining: true}}.encode()
		p.table.record(generation, draining)
		p.table.remove(generation, "drains")
		p.table.markLeaving("drains")
	}, "info")
	f("late", func(p *Peer, generation int) {
		p.table.remove(generation, "late")
		p.table.markLeaving("late")
	}, "warn", "info")
}

// When all nodes start together, the first ones cannot reach the others yet.
func TestFailedJoinIsNoWarningAtTheStart(t *testing.T) {
	t.Parallel()
	o := options("first", "127.0.0.1:1")
	clock := testutil.NewClock(time.Now())
	o.Now = clock.Now
	p, logs := startWithLog(t, o)

	type lines struct{ infos, warnings int }
	expectLines := func(want lines) {
		t.Helper()
		before := count(t, p.metrics.joinFailures)
		testutil.Eventually(t, "more attempts fail", func() bool {
			return count(t, p.metrics.joinFailures) >= before+3
		})
		if logs.Count("cannot join peer", `"level":"info"`) != want.infos ||
			logs.Count("cannot join peer", `"level":"warn"`) != want.warnings {
			t.Errorf("want %d lines at level info and %d at warn:\n%s", want.infos, want.warnings, logs)
		}
	}

	join(t, p)
	expectLines(lines{infos: 1})
	clock.Advance(30 * time.Second)
	expectLines(lines{infos: 1, warnings: 1})
}

func newWriter(out io.Writer, m *metrics) logWriter {
	return newLogWriter(zerolog.New(out), newRejections(zerolog.New(out), m.rejected))
}

func TestFalseWarningsOfMemberlistAreDropped(t *testing.T) {
	t.Parallel()
	var out testutil.Buffer
	w := newWriter(&out, newMetrics(nil))

	for _, text := range []string{
		"Binding to public address without encryption!",
		"Was able to connect to b over TCP but UDP probes failed, network may be misconfigured",
	} {
		_, _ = io.WriteString(w, "[WARN] memberlist: "+text)
	}
	if out.String() != "" {
		t.Errorf("got %s", &out)
	}
}
