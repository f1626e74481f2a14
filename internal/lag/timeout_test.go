package lag

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLagExplainsATimeoutInProportion(t *testing.T) {
	t.Parallel()
	type phase struct{ lasts, lag time.Duration }
	pause := func(length time.Duration) phase { return phase{lasts: ms, lag: length} }
	quiet := func(length time.Duration) phase { return phase{lasts: length} }
	cpuQuota := phase{lasts: time.Minute, lag: 100 * ms}

	tests := []struct {
		name    string
		phases  []phase
		timeout time.Duration
		want    bool
	}{
		{name: "a quarter of the timeout", phases: []phase{pause(500 * ms)}, timeout: 2000 * ms, want: true},
		{name: "less than a quarter", phases: []phase{pause(499 * ms)}, timeout: 2000 * ms},
		{name: "a CPU quota", phases: []phase{cpuQuota}, timeout: 2000 * ms},
		{name: "a CPU quota and a short timeout", phases: []phase{cpuQuota}, timeout: 20 * ms},
		{name: "a pause before the wait", phases: []phase{pause(time.Minute), quiet(2100 * ms)}, timeout: 2000 * ms},
		{
			name:    "a pause early in the wait",
			phases:  []phase{pause(500 * ms), quiet(1400 * ms)},
			timeout: 2000 * ms,
			want:    true,
		},
		{
			name:    "a short timeout that is noticed 100 ms after a pause",
			phases:  []phase{pause(time.Second), quiet(100 * ms)},
			timeout: 20 * ms,
			want:    true,
		},
		{name: "a long pause at the end", phases: []phase{pause(time.Minute)}, timeout: 2 * time.Minute, want: true},
		{
			name:    "a long pause after which there was time for a reply",
			phases:  []phase{pause(time.Minute), quiet(6 * time.Second)},
			timeout: 2 * time.Minute,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &Monitor{dueAt: time.Now()}
				for _, p := range test.phases {
					simulate(m, p.lasts, p.lag)
				}

				if got := Func(m.Longest).Explains(test.timeout); got != test.want {
					t.Errorf("the lag explains a timeout of %s: got %t, want %t", test.timeout, got, test.want)
				}
			})
		})
	}
}
