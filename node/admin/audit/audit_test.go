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
	const changes = maxEvents + 10
	difference := strings.Repeat("é", maxFieldBytes/2-10) + "the end"
	for i := range changes {
		first.Record(Event{Who: "ann", Action: "update_key", Subject: fmt.Sprint(i), New: difference})
		network.Sync()
		clock.Advance(time.Second)
	}
	later, laterLines := start("later")
	network.Sync()
	for _, l := range []*Log{first, second, later} {
		recent := l.Recent()
		if c := recent[0]; len(recent) != maxEvents || c.Subject != fmt.Sprint(changes-1) || c.Through != "first" || len(c.New) > maxFieldBytes {
			t.Errorf("%s has %d changes, and the first is %.200v", l.self, len(recent), fmt.Sprint(c))
		}
	}
	for lines, want := range map[*testutil.Buffer]int{firstLines: changes, secondLines: changes, laterLines: 0} {
		if got := lines.Count("changed by an administrator", difference); got != want {
			t.Errorf("got %d lines with the whole difference, want %d", got, want)
		}
	}
}
