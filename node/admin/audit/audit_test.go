package audit

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/telemetry"
	"github.com/go-api-gateway-pro/gateway/tests/harness/replicatedtest"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// Even at the level error, each node logs the changes that happen while it runs. A node that joins later lists them,
// but does not log them again.
func TestEachNodeLogsEachChangeOnce(t *testing.T) {
	t.Parallel()
	clock := testutil.NewClock(time.Unix(1_700_000_000, 0))
	network := replicatedtest.Cluster{}
	start := func(name string) (*Log, *testutil.Buffer) {
		lines := &testutil.Buffer{}
		log := telemetry.NewLogger(lines, telemetry.NewLogLevel(telemetry.LogConfig{Level: "error"}))
		return New(network.Add(clock.Now), name, log), lines
	}
	first, firstLines := start("first")
	second, secondLines := start("second")

	// There are more changes than the 200 that the list keeps. The difference is 13 bytes short of the 8 KiB at which a
	// field is truncated (é has two bytes), so every node must log all of it.
	const changes = maxEvents + 10
	difference := strings.Repeat("é", maxFieldBytes/2-10) + "the end"
	for i := range changes {
		first.Record(Event{Who: "ann", Action: "update_key", Subject: fmt.Sprint(i), New: difference})
		network.Sync()
		clock.Advance(time.Second) // so that the changes have a clear order
	}

	later, laterLines := start("later")
	network.Sync()

	for _, log := range []*Log{first, second, later} {
		recent := log.Recent()
		if len(recent) != maxEvents {
			t.Fatalf("%s lists %d changes, want %d", log.self, len(recent), maxEvents)
		}

		newest := recent[0]
		if newest.Subject != fmt.Sprint(changes-1) || newest.Through != "first" {
			t.Errorf("%s lists change %s through %s first, want the last one", log.self, newest.Subject, newest.Through)
		}
	}

	for lines, want := range map[*testutil.Buffer]int{firstLines: changes, secondLines: changes, laterLines: 0} {
		if got := lines.Count("changed by an administrator", difference); got != want {
			t.Errorf("got %d lines with the whole difference, want %d", got, want)
		}
	}
}

// The list is kept in memory and gossiped, so its fields are bounded. The log of the node that has handled the change
// is the permanent record, and has all of it.
func TestLongFieldIsTruncatedExceptInTheLogOfItsNode(t *testing.T) {
	t.Parallel()
	network := replicatedtest.Cluster{}
	clock := testutil.NewClock(time.Unix(1_700_000_000, 0))
	firstLines, secondLines := &testutil.Buffer{}, &testutil.Buffer{}
	first := New(network.Add(clock.Now), "first", zerolog.New(firstLines))
	second := New(network.Add(clock.Now), "second", zerolog.New(secondLines))
	long := strings.Repeat("é", 500_000)

	first.Record(Event{Who: "ann", Action: "update_key", New: long})
	network.Sync()

	// Of 8,192 bytes, the ellipsis takes 3. The other 8,189 hold 4,094 whole characters of 2 bytes.
	truncated := strings.Repeat("é", 4094) + "…"
	for _, log := range []*Log{first, second} {
		recent := log.Recent()
		if len(recent) != 1 {
			t.Fatalf("%s lists %d changes, want 1", log.self, len(recent))
		}
		if got := recent[0].New; got != truncated {
			t.Errorf("%s lists a field of %d bytes, want the truncated one of %d", log.self, len(got), len(truncated))
		}
	}

	if got := firstLines.Count(`"new":"` + long + `"`); got != 1 {
		t.Errorf("first has logged %d lines with the whole field, want 1", got)
	}
	if got := secondLines.Count(`"new":"` + truncated + `"`); got != 1 {
		t.Errorf("second has logged %d lines with the truncated field, want 1", got)
	}
}

// U+202E, the right-to-left override, would reverse the rest of the line in a terminal.
func TestLineHasOnlyPrintableCharacters(t *testing.T) {
	t.Parallel()
	lines := &testutil.Buffer{}
	network := replicatedtest.Cluster{}
	log := New(network.Add(time.Now), "first", zerolog.New(lines))

	log.Record(Event{Who: "ann", Action: "add_key", Subject: "a\u200b", New: "team=a\u202eb"})

	if lines.Count("a\ufffd\"", "team=a\ufffdb") != 1 {
		t.Errorf("got %s, want U+FFFD in the subject and in the new value", lines)
	}
}
