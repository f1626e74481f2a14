package audit

import (
	"fmt"
	"strings"
	"testing"
	"time"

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
		clock.Advance(time.Second)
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
		if len(newest.New) > maxFieldBytes {
			t.Errorf("%s keeps a field of %d bytes, want at most %d", log.self, len(newest.New), maxFieldBytes)
		}
	}

	for lines, want := range map[*testutil.Buffer]int{firstLines: changes, secondLines: changes, laterLines: 0} {
		if got := lines.Count("changed by an administrator", difference); got != want {
			t.Errorf("got %d lines with the whole difference, want %d", got, want)
		}
	}
}
