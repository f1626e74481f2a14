package lag

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

const ms = time.Millisecond

// simulate lets a monitor measure for some time. Each measurement has a pause of 20 ms, and then the given lag.
func simulate(m *Monitor, lasts, lag time.Duration) {
	for start := time.Now(); time.Since(start) < lasts; {
		time.Sleep(time.Until(m.dueAt) + lag)
		m.measure(20 * ms)
	}
}

func TestMonitorTellsABurstFromAShortage(t *testing.T) {
	t.Parallel()
	type phase struct{ lasts, lag time.Duration }
	onePause := phase{lasts: ms, lag: 200 * ms}

	tests := []struct {
		name                     string
		phases                   []phase
		wantRecent, wantShortage time.Duration
	}{
		{name: "timers that are a little late", phases: []phase{{time.Minute, 5 * ms}}},
		{name: "a pause", phases: []phase{onePause}, wantRecent: 200 * ms},
		{name: "200 ms after a pause", phases: []phase{onePause, {200 * ms, 0}}, wantRecent: 200 * ms},
		{name: "300 ms after a pause", phases: []phase{onePause, {300 * ms, 0}}},
		{name: "lag for 23 % of the time", phases: []phase{{time.Minute, 6 * ms}}, wantRecent: 6 * ms},
		{
			name:         "lag for a third of the time",
			phases:       []phase{{time.Minute, 10 * ms}},
			wantRecent:   10 * ms,
			wantShortage: 10 * ms,
		},
		{name: "five seconds after that", phases: []phase{{time.Minute, 10 * ms}, {5 * time.Second, 0}}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &Monitor{dueAt: time.Now()}
				for _, p := range test.phases {
					simulate(m, p.lasts, p.lag)
				}

				if got := m.Recent(); got != test.wantRecent {
					t.Errorf("the recent lag is %s, want %s", got, test.wantRecent)
				}
				if got := m.Shortage(); got != test.wantShortage {
					t.Errorf("the shortage is %s, want %s", got, test.wantShortage)
				}
				if got, want := len(m.samples), 251; got > want { // one each 20 ms for 5 s
					t.Errorf("%d samples are kept, want at most %d", got, want)
				}
			})
		})
	}
}

// When a paused process continues, all timers are due at once, and a timeout can run before the monitor does.
func TestOverdueMeasurementCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &Monitor{dueAt: time.Now()}

		time.Sleep(time.Second)

		if got := m.Recent(); got != time.Second {
			t.Errorf("the recent lag is %s, want 1s", got)
		}
	})
}

// Goroutines that keep yielding delay no timer. But the scheduler then never gets to the network poller, so replies
// wait for the runtime's monitor thread.
func TestMonitorNoticesAStarvedNetworkPoller(t *testing.T) {
	m := testutil.Must(New())
	defer m.Close()
	if got := m.Recent(); got != 0 {
		t.Errorf("before the start, the recent lag is %s, want 0", got)
	}
	m.Start()

	var spinning sync.WaitGroup
	defer spinning.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 4 * runtime.GOMAXPROCS(0) {
		spinning.Go(func() {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
		})
	}

	testutil.Eventually(t, "the process is behind", func() bool { return m.Recent() > 0 })
}
