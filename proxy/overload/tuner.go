package overload

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// stepFactor is the ratio of two limits in a row. A smaller step would be lost in the noise.
	stepFactor = 0.6

	// slowExcess is the logarithm of a latency that is well above the baseline: by 65 %.
	slowExcess = 0.5

	neededProofs = 2  // experiments that must show a queue before requests are rejected
	longestRest  = 27 // experiments

	// memberTimeout is how long a member keeps its share without a report.
	memberTimeout = time.Second
)

// tuner finds the limit of the whole cluster, one experiment after the other. The zero value is idle.
type tuner struct {
	members []*member // members that reported recently

	state             state
	number            int // of the current experiment
	current, previous experiment

	limit       float64
	higherLimit float64 // before the last step down
	rest        restPeriod
	proofs      int
	saturatedAt time.Duration
	mustRebase  bool // while idle: what to tell the gates that still report
}

// restPeriod is counted in experiments.
type restPeriod struct {
	length, left int
	limit        float64
}

// member is the latest report of a gate. demand and callers are smoothed, so that the shares do not jump.
type member struct {
	Report
	name            string
	heardAt         time.Duration
	demand, callers float64
}

func (t *tuner) receive(now time.Duration, name string, r Report) {
	i := slices.IndexFunc(t.members, func(m *member) bool { return m.name == name })
	if i < 0 {
		i, t.members = len(t.members), append(t.members, &member{name: name, demand: r.Demand, callers: r.Callers})
	}
	m := t.members[i]
	m.Report = r
	m.heardAt = now
	m.demand += (r.Demand - m.demand) / 3
	m.callers += (r.Callers - m.callers) / 10

	// A report for the last experiment only means that the gate has not heard of the end yet.
	if t.state == idle && (r.Experiment == 0 || r.Experiment != t.number) {
		*t = tuner{members: t.members, number: max(t.number, r.Experiment)}
		if r.Experiment == 0 {
			t.begin(now, alarmed, 0)
		} else {
			t.begin(now, takingOver, 0)
		}
	}
}

// tick returns the orders to send, by the name of the member.
func (t *tuner) tick(now time.Duration, live []string) map[string]Order {
	t.members = slices.DeleteFunc(t.members, func(m *member) bool { return now-m.heardAt > memberTimeout })
	if len(t.members) == 0 {
		t.state = idle
		return nil
	}
	if t.state != idle {
		t.measure(now)
	}

	orders := map[string]Order{}
	if t.state == idle {
		for _, m := range t.members {
			if now-m.heardAt < 2*TickInterval {
				orders[m.name] = Order{Rebase: t.mustRebase}
			}
		}
		return orders
	}
	var shares map[string]int
	if !t.keepsLimits() {
		shares = t.shares()
	}
	for _, name := range live { // including members without an alarm, or they would take what the others give up
		orders[name] = Order{
			Experiment:   t.number,
			Limit:        shares[name],
			ClusterLimit: int(math.Round(t.limit)),
			Collect:      t.current.phase == collecting,
			Suspected:    t.state == alarmed,
			Reject:       t.proofs >= neededProofs,
		}
	}
	return orders
}

// keepsLimits reports whether the gates have limits that this tuner has not chosen.
func (t *tuner) keepsLimits() bool { return t.state == alarmed || t.state == takingOver }

// measure adds the latest reports to the current experiment, and acts on its result.
func (t *tuner) measure(now time.Duration) {
	var sum Report
	for _, m := range t.members {
		sum.Limit += m.Limit
		sum.Running += m.Running
		sum.Demand += m.Demand
		sum.Explained += m.Explained
		sum.Duration += m.Duration / float64(len(t.members))
		sum.Spread += m.Spread / float64(len(t.members))
		if m.Experiment == t.number {
			sum.Cohort.add(m.Cohort)
		}
	}
	if t.keepsLimits() {
		t.limit = float64(sum.Limit)
	}
	t.current.advance(now, sum, t.previous.nextSize())
	// If most new requests are answered as fast as usual, they have not waited inside the upstream.
	c := &t.current.Cohort
	isFalseAlarm := t.state == alarmed && c.Samples >= shortWindow && c.Ended >= c.Started/2 && c.meanExcess() < slowExcess
	switch phase := t.current.phase; {
	case phase == overdue && t.proofs >= neededProofs: // the upstream may only pause, and must not get the whole queue
		t.act(now, stepUp)
	case phase == overdue, phase == abandoned, isFalseAlarm:
		t.state = idle
	case phase == finished:
		f := t.facts(now)
		x := t.current
		t.weighEvidence(now, f)
		t.act(now, decide(t.state, f))
		t.previous = x
	}
}

// weighEvidence counts the experiments that have shown a queue inside the upstream while requests waited at both
// limits. Experiments that show the opposite take a proof away.
func (t *tuner) weighEvidence(now time.Duration, f facts) {
	if f.has(saturated) {
		t.saturatedAt = now
	}
	if (f.has(saturated|elastic) && t.previous.isSaturated()) || f.has(saturated|mostlyLost) {
		t.proofs = min(t.proofs+1, 2*neededProofs)
	} else if t.state == raising || !f.has(saturated) {
		t.proofs = max(t.proofs-1, 0)
	}
}

func (t *tuner) act(now time.Duration, a action) {
	switch a {
	case lift, rebase:
		t.state = idle
		t.mustRebase = a == rebase
	case cut:
		t.lower(now, 0.25)
	case stepDown:
		t.lower(now, stepFactor)
	case leapDown: // aims at three times the baseline
		x := &t.current
		factor := math.Pow(3/math.Exp(x.meanExcess()), 1/max(x.elasticity(&t.previous), 1))
		t.lower(now, min(max(factor, 0.25), stepFactor))
	case stepUp:
		t.begin(now, raising, t.limit/stepFactor)
	case stepBack:
		t.begin(now, raising, min(t.limit/stepFactor, t.higherLimit))
	case adopt:
		t.proofs = neededProofs
		t.begin(now, resting, t.limit)
	case rest: // three times as long as the last one, if the experiments have led to the same limit again
		length := 1
		if t.rest.length > 0 && math.Abs(math.Log(t.limit/t.rest.limit)) <= 0.3 {
			length = min(3*t.rest.length, longestRest)
		}
		t.rest = restPeriod{length: length, left: length, limit: t.limit}
		t.begin(now, resting, t.limit)
	case stay:
		if t.current.isSaturated() {
			t.rest.left--
		}
		t.begin(now, resting, t.limit)
	}
}

func (t *tuner) lower(now time.Duration, factor float64) {
	next := lowering
	if t.keepsLimits() {
		next = probing
	}
	t.higherLimit = t.limit
	t.begin(now, next, factor*min(t.limit, t.current.concurrency()))
}

// begin starts the next experiment.
func (t *tuner) begin(now time.Duration, s state, limit float64) {
	t.number++
	t.state, t.limit = s, min(max(limit, float64(len(t.members))), maxNumber)
	t.current = experiment{phase: settling, since: now}
	if t.keepsLimits() || s == resting {
		t.current.phase = collecting
	}
}

// shares divides the limit in proportion to the callers of each member. What a member does not need goes to the others
// (weighted max-min fairness), and each has at least one permit.
func (t *tuner) shares() map[string]int {
	need := func(m *member) float64 { return 1.5*m.demand + 1 }
	weight := func(m *member) float64 { return max(m.callers, 1) }
	slices.SortStableFunc(t.members, func(a, b *member) int { return cmp.Compare(need(a)/weight(a), need(b)/weight(b)) })
	var needs, weights float64
	for _, m := range t.members {
		needs += need(m)
		weights += weight(m)
	}
	left := t.limit
	surplus := max(t.limit/needs, 1)
	shares := map[string]int{}
	for _, m := range t.members {
		share := max(math.Round(min(need(m)*surplus, left*weight(m)/weights)), 1)
		shares[m.name] = int(share)
		left -= share
		weights -= weight(m)
	}
	return shares
}
