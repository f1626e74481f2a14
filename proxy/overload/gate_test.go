package overload

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// fullGate is a gate whose one permit is in use. It records the decisions about further requests.
type fullGate struct {
	Gate
	holder             *Request
	admitted, rejected []string
}

func newFullGate(maxQueued int) *fullGate {
	g := &fullGate{}
	g.Configure(0, Settings{MaxQueued: maxQueued})
	g.obey(0, Order{Experiment: 1, Limit: 1})
	g.add(0, "holder", Normal)
	g.admitted = nil
	return g
}

func (g *fullGate) add(now time.Duration, caller string, p Priority) {
	r := &Request{Caller: caller, Priority: p, Timeout: 10 * time.Second}
	g.Enqueue(now, r, func(admitted bool) {
		if admitted {
			g.holder = r
			g.admitted = append(g.admitted, caller)
		} else {
			g.rejected = append(g.rejected, caller)
		}
	})
}

func TestOrderIsPriorityThenRoundRobin(t *testing.T) {
	g := newFullGate(10)
	g.add(1, "low", Low)
	g.add(2, "heavy", Normal)
	g.add(3, "heavy", Normal)
	g.add(4, "light", Normal)
	g.add(5, "high", High)
	for i := range 6 {
		g.Release(time.Duration(10+i), g.holder, Answered)
	}
	if want := []string{"high", "heavy", "light", "heavy", "low"}; !slices.Equal(g.admitted, want) {
		t.Errorf("got %v, want %v", g.admitted, want)
	}
	if left := g.HeaviestCallers(10); len(left) > 0 {
		t.Errorf("callers without requests are kept: %v", left)
	}
}

func TestFullQueueEvictsFromTheLongest(t *testing.T) {
	g := newFullGate(3)
	for _, caller := range []string{"light", "heavy", "heavy", "newcomer"} {
		g.add(1, caller, Normal)
	}
	if !slices.Equal(g.rejected, []string{"heavy"}) {
		t.Errorf("rejected %v, want one request of the heavy caller", g.rejected)
	}
}

func TestWaitsEndOnlyWithProofOrTimeout(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		isProven        bool
		maxWait, waited time.Duration
		wantRejected    int
	}{
		{maxWait: s, waited: 2 * s, wantRejected: 0},
		{maxWait: s, waited: 11 * s, wantRejected: 1},
		{isProven: true, maxWait: s, waited: s / 2, wantRejected: 0},
		{isProven: true, maxWait: s, waited: 2 * s, wantRejected: 1},
		{isProven: true, waited: 9 * s, wantRejected: 0},
		{isProven: true, waited: 11 * s, wantRejected: 1},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			g := newFullGate(10)
			g.obey(0, Order{Experiment: 1, Limit: 1, Reject: c.isProven})

			rejected := 0
			request := &Request{Caller: "a", MaxWait: c.maxWait, Timeout: 10 * s}
			g.Enqueue(0, request, func(admitted bool) { rejected += choose(admitted, -1, 1) })

			g.tick(c.waited)
			if rejected != c.wantRejected {
				t.Errorf("%d requests are rejected, want %d", rejected, c.wantRejected)
			}
		})
	}
}

func TestIdleCallerStartsOnlyWhileTheAlarmIsUnconfirmed(t *testing.T) {
	for isSuspected, want := range map[bool]string{true: "abcdefghijklm", false: "a"} {
		g := newFullGate(10)
		g.obey(0, Order{Experiment: 1, Limit: 2, Suspected: isSuspected})
		g.admitted = nil
		for _, caller := range "aabcdefghijklmno" {
			g.add(0, string(caller), Normal)
		}
		if strings.Join(g.admitted, "") != want {
			t.Errorf("suspected %t: admitted %v, want %v", isSuspected, g.admitted, want)
		}
	}
}

// Long polls hold all permits, or the upstream pauses. It must not get the whole queue of a proven overload at once.
func TestExperimentHasADeadline(t *testing.T) {
	for proofs, wantLimit := range map[int]int{0: 0, neededProofs: 13} {
		tuner := tuner{}
		stuck := Report{Limit: 8, Running: 8, Demand: 100, Duration: 0.03}

		for now := time.Duration(0); now < 12*time.Second && stuck.Experiment <= 1; now += TickInterval {
			tuner.receive(now, "node", stuck)
			tuner.proofs = proofs
			order := tuner.tick(now, []string{"node"})["node"]
			stuck.Experiment = order.Experiment

			if order.Experiment != 1 {
				if now < minDeadline || order.Limit != wantLimit {
					t.Errorf("%d proofs: got the limit %d after %v, want %d after the deadline",
						proofs, order.Limit, now, wantLimit)
				}
				break
			}
		}

		if stuck.Experiment == 1 {
			t.Errorf("%d proofs: the experiment has not ended", proofs)
		}
	}
}

func TestLimitRisesOnceWhileTheCoordinatorIsSilent(t *testing.T) {
	var g Gate
	g.obey(0, Order{Experiment: 1, Limit: 3, ClusterLimit: 9})
	for second, want := range []int{3, 8, 8} {
		if got := g.tick(time.Duration(second) * time.Second).Limit; got != want {
			t.Errorf("after %d s: got the limit %d, want %d", second, got, want)
		}
	}
}

func TestLimitEndsWithoutOrders(t *testing.T) {
	g := newFullGate(10)
	g.add(orderLease, "a", Normal)

	g.tick(orderLease + TickInterval)
	if g.Status().Mode != Watching || len(g.admitted) != 1 {
		t.Errorf("got %+v, want no limit and no queue", g.Status())
	}
}

func TestRequestsTakeNoLockWithoutALimit(t *testing.T) {
	var g Gate
	g.mu.Lock() // a request that takes it hangs
	defer g.mu.Unlock()
	var requests sync.WaitGroup
	for range 100 {
		requests.Go(func() {
			var r Request
			g.Pass(time.Hour, &r)
			g.KeepsAbandoned()
			g.Release(2*time.Hour, &r, Answered)
		})
	}

	requests.Wait()
	if g.running.count() != 0 {
		t.Errorf("%d requests still count", g.running.count())
	}
}

func TestMeanAgeSurvivesOverflow(t *testing.T) {
	const uptime = 5 * 365 * 24 * time.Hour
	var f inFlight
	for range 1000 {
		f.add(uptime)
	}
	if age := f.meanAge(uptime + 2*time.Second); age != 2 || f.count() != 1000 {
		t.Errorf("got %d requests of %g s, want 1000 of 2 s", f.count(), age)
	}
}

func TestInvalidMessagesAreRefused(t *testing.T) {
	for name, m := range map[string]Message{
		"negative limit": {Order: &Order{Experiment: 1, Limit: -1}},
		"NaN":            {Report: &Report{Running: math.NaN()}},
		"infinity":       {Report: &Report{Cohort: Cohort{Excess: math.Inf(-1)}}},
		"early requests": {Report: &Report{Explained: -1}},
	} {
		t.Run(name, func(t *testing.T) {
			if NewController("a", "api").Receive(0, m) == nil {
				t.Errorf("accepted %+v %+v", m.Order, m.Report)
			}
		})
	}
}

func TestClientThatMostlyWaitedAtTheGateIsNoLoss(t *testing.T) {
	for waited, wantLost := range map[time.Duration]float64{100 * time.Millisecond: 1, 900 * time.Millisecond: 0} {
		t.Run(waited.String(), func(t *testing.T) {
			g := newFullGate(10)
			g.obey(0, Order{Experiment: 1, Limit: 1, Collect: true})
			g.add(0, "a", Normal)
			g.Release(waited, g.holder, Inconclusive)
			g.Release(time.Second, g.holder, Lost)
			if c := g.tick(time.Second).Cohort; c.Samples != 1 || c.Lost != wantLost {
				t.Errorf("after %v of a second at the gate: got %+v, want one sample and %v lost", waited, c, wantLost)
			}
		})
	}
}

// Slow clients can hold a permit for the mean duration. Under a low limit, a stale mean would let them block others.
func TestMeanDurationFallsSoonAfterAnOverload(t *testing.T) {
	var g Gate
	for _, duration := range []time.Duration{time.Second, 40 * time.Millisecond} {
		for range 60 {
			var r Request
			g.Pass(0, &r)
			g.Release(duration, &r, Answered)
		}
	}

	g.tick(time.Second)
	if g.MeanDuration() > 80*time.Millisecond {
		t.Errorf("got %v, want at most 80ms", g.MeanDuration())
	}
}

// In a sudden flood, a node can be too busy to read its orders. A higher limit would then lengthen the upstream's
// queue.
func TestOverdueOrderRaisesOnlyALimitThatTheTunerChose(t *testing.T) {
	for isSuspected, want := range map[bool]int{false: 27, true: 10} {
		var g Gate
		g.obey(0, Order{Experiment: 1, Limit: 10, ClusterLimit: 30, Suspected: isSuspected})
		if got := g.tick(orderOverdue + TickInterval).Limit; got != want {
			t.Errorf("suspected: %t: got a limit of %d, want %d", isSuspected, got, want)
		}
	}
}
