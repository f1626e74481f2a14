package overload

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// stepFactor multiplies the limit for a step down, and divides it for a step up. The effect of a smaller change on
	// the latency would be lost in the noise.
	stepFactor = 0.6

	// cutFactor multiplies the limit for the largest step down.
	cutFactor = 0.25

	// slowExcess is the excess (see [detector]) from which an upstream counts as slow: 1.65 times the baseline latency.
	slowExcess = 0.5

	// neededProofs is how many experiments must show a queue before requests are rejected.
	neededProofs = 2

	// longestRest is the most experiments for which the tuner keeps a limit before it tries another.
	longestRest = 27

	// memberTimeout is how long a member keeps its share of the limit after its last report.
	memberTimeout = time.Second
)

// tuner finds the concurrency limit of the whole cluster, by running one experiment after another. The zero value is
// ready to use, and imposes no limit.
type tuner struct {
	members []*member // the members that have reported recently

	state    state
	number   int // of the current experiment
	current  experiment
	previous experiment

	limit       float64 // of the whole cluster
	higherLimit float64 // the limit before the last step down
	rest        restPeriod
	proofs      int           // experiments that have shown an overload; see [tuner.weighEvidence]
	saturatedAt time.Duration // when the last experiment finished in which requests had to wait
	mustRebase  bool          // sent as [Order.Rebase] in the orders that lift the limit
}

// restPeriod is a series of experiments in which the tuner keeps the limit.
type restPeriod struct {
	length int // in experiments
	left   int // in experiments
	// limit is the cluster limit during the period.
	limit float64
}

// member is what the tuner knows about the gate of one node.
type member struct {
	Report  // the latest
	name    string
	heardAt time.Duration

	// These are moving averages of Demand and Callers, so that the member's share of the limit changes smoothly.
	demand  float64
	callers float64
}

// receive stores the report of a member. If no experiment is running, the report can start one.
func (t *tuner) receive(now time.Duration, name string, r Report) {
	const (
		demandWindow  = 3 // reports
		callersWindow = 10
	)

	i := slices.IndexFunc(t.members, func(m *member) bool { return m.name == name })
	if i < 0 {
		i = len(t.members)
		t.members = append(t.members, &member{name: name, demand: r.Demand, callers: r.Callers})
	}

	m := t.members[i]
	m.Report = r
	m.heardAt = now
	m.demand += (r.Demand - m.demand) / demandWindow
	m.callers += (r.Callers - m.callers) / callersWindow

	// Decide whether to start an experiment. A report that names the last experiment is no reason to: its gate has just
	// not yet received the order that lifts the limit.
	isNewAlarm := r.Experiment == 0
	isOutdated := !isNewAlarm && r.Experiment == t.number
	if t.state != idle || isOutdated {
		return
	}

	// The first experiment keeps the gates' limits. The 0 is a placeholder, which measure replaces by their sum.
	*t = tuner{members: t.members, number: max(t.number, r.Experiment)}
	if isNewAlarm {
		t.begin(now, alarmed, 0)
	} else {
		t.begin(now, takingOver, 0) // the gate follows the order of an earlier coordinator
	}
}

// tick advances the current experiment. It returns the orders to send, by the name of the member.
func (t *tuner) tick(now time.Duration, live []string) map[string]Order {
	t.members = slices.DeleteFunc(t.members, func(m *member) bool { return now-m.heardAt > memberTimeout })
	if len(t.members) == 0 {
		t.state = idle
		return nil
	}

	if t.state != idle {
		t.measure(now)
	}

	// Without an experiment, lift the limit of the gates that still report.
	orders := map[string]Order{}
	if t.state == idle {
		for _, m := range t.members {
			if now-m.heardAt < 2*TickInterval {
				orders[m.name] = Order{Rebase: t.mustRebase}
			}
		}
		return orders
	}

	// Send the order to all live members, even those that have raised no alarm. Without a limit, they would use up the
	// upstream capacity that the others give up.
	var shares map[string]int
	if !t.keepsLimits() {
		shares = t.shares()
	}
	for _, name := range live {
		orders[name] = Order{
			Experiment:   t.number,
			Limit:        shares[name],
			ClusterLimit: int(math.Round(t.limit)),
			Collect:      t.current.phase == collecting,
			Suspected:    t.state == alarmed,
			Reject:       t.isProven(),
		}
	}
	return orders
}

// keepsLimits reports whether the gates keep the limits that they already had, from their own alarm or from a previous
// coordinator. That is the case during the tuner's first experiment.
func (t *tuner) keepsLimits() bool { return t.state == alarmed || t.state == takingOver }

// isProven reports whether enough experiments have shown a queue inside the upstream.
func (t *tuner) isProven() bool { return t.proofs >= neededProofs }

// measure adds the latest reports to the current experiment, and acts on its result.
func (t *tuner) measure(now time.Duration) {
	sum := t.sumReports()
	if t.keepsLimits() {
		t.limit = float64(sum.Limit)
	}
	t.current.advance(now, sum, t.previous.nextSize())

	// Recognize a false alarm early: if the requests that started after the alarm are answered about as fast as usual,
	// there is no queue inside the upstream.
	cohort := &t.current.Cohort
	isMostlyAnswered := cohort.Samples >= shortWindow && cohort.Ended >= cohort.Started/2
	isFalseAlarm := t.state == alarmed && isMostlyAnswered && cohort.meanExcess() < slowExcess

	switch phase := t.current.phase; {
	case phase == overdue && t.isProven():
		// Raise the limit by one step instead of lifting it. The upstream may only have paused, and must not get all
		// waiting requests at once.
		t.act(now, stepUp)
	case phase == overdue, phase == abandoned, isFalseAlarm:
		t.state = idle
	case phase == finished:
		found := t.facts(now)
		completed := t.current // copy it, because act starts the next experiment

		t.weighEvidence(now, found)
		t.act(now, decide(t.state, found))
		t.previous = completed
	}
}

// sumReports combines the latest reports into one for the whole cluster. Its Duration and Spread are means.
func (t *tuner) sumReports() (sum Report) {
	members := float64(len(t.members))

	for _, m := range t.members {
		sum.Limit += m.Limit
		sum.Running += m.Running
		sum.Demand += m.Demand
		sum.Explained += m.Explained
		sum.Duration += m.Duration / members
		sum.Spread += m.Spread / members
		if m.Experiment == t.number {
			sum.Cohort.add(m.Cohort)
		}
	}
	return sum
}

// weighEvidence updates t.proofs, the number of experiments that have confirmed the overload. From neededProofs on, the
// gates reject requests that wait too long.
//
// An experiment counts if its latency has followed the limit while requests waited at both the old and the new limit,
// or if requests waited and most of them were lost. Otherwise, it lowers the count if it was a step up, or if requests
// did not have to wait.
func (t *tuner) weighEvidence(now time.Duration, f facts) {
	const maxProofs = 2 * neededProofs

	if f.has(saturated) {
		t.saturatedAt = now
	}

	showsQueue := f.has(saturated|elastic) && t.previous.isSaturated()
	switch {
	case showsQueue || f.has(saturated|mostlyLost):
		t.proofs = min(t.proofs+1, maxProofs)
	case t.state == raising || !f.has(saturated):
		t.proofs = max(t.proofs-1, 0)
	}
}

// act carries out an action: it begins the next experiment, or makes the tuner idle.
func (t *tuner) act(now time.Duration, a action) {
	switch a {
	case lift, rebase:
		t.state = idle
		t.mustRebase = a == rebase
	case cut:
		t.lower(now, cutFactor)
	case stepDown:
		t.lower(now, stepFactor)
	case leapDown:
		t.lower(now, t.leapFactor())
	case stepUp:
		t.begin(now, raising, t.limit/stepFactor)
	case stepBack:
		t.begin(now, raising, min(t.limit/stepFactor, t.higherLimit))
	case adopt:
		t.proofs = neededProofs
		t.begin(now, resting, t.limit)
	case rest:
		length := t.nextRestLength()
		t.rest = restPeriod{length: length, left: length, limit: t.limit}
		t.begin(now, resting, t.limit)
	case stay:
		if t.current.isSaturated() {
			t.rest.left--
		}
		t.begin(now, resting, t.limit)
	}
}

// leapFactor returns the factor for the limit that should bring the latency down to three times the baseline. It lies
// between cutFactor and stepFactor.
func (t *tuner) leapFactor() float64 {
	const targetSlowdown = 3

	slowdown := math.Exp(t.current.meanExcess())
	elasticity := max(t.current.elasticity(&t.previous), 1)
	factor := math.Pow(targetSlowdown/slowdown, 1/elasticity)

	return min(max(factor, cutFactor), stepFactor)
}

// nextRestLength returns for how many experiments the tuner keeps the limit before it tries another. If the search has
// arrived at about the same limit as last time, the capacity is stable, so the period is three times as long as the
// last one.
func (t *tuner) nextRestLength() int {
	const (
		growth       = 3
		aboutTheSame = 0.3 // the logarithm of a ratio of 1.35
	)

	if t.rest.length > 0 && math.Abs(math.Log(t.limit/t.rest.limit)) <= aboutTheSame {
		return min(growth*t.rest.length, longestRest)
	}
	return 1
}

// lower begins an experiment at a fraction of the limit, or of the measured concurrency if that was lower.
func (t *tuner) lower(now time.Duration, factor float64) {
	next := lowering
	if t.keepsLimits() {
		next = probing
	}

	t.higherLimit = t.limit
	t.begin(now, next, factor*min(t.limit, t.current.concurrency()))
}

// begin starts the next experiment. Its limit is at least one permit for each member.
func (t *tuner) begin(now time.Duration, s state, limit float64) {
	t.number++
	t.state = s
	t.limit = min(max(limit, float64(len(t.members))), maxNumber)

	// The settling phase waits for the concurrency to reach a new limit. Skip it if the limit is unchanged.
	t.current = experiment{phase: settling, since: now}
	if t.keepsLimits() || s == resting {
		t.current.phase = collecting
	}
}

// shares divides the limit between the members, in proportion to their callers. What a member does not need goes to the
// others (weighted max-min fairness), and each member gets at least one permit.
func (t *tuner) shares() map[string]int {
	const headroom = 1.5 // times the demand
	need := func(m *member) float64 { return headroom*m.demand + 1 }
	weight := func(m *member) float64 { return max(m.callers, 1) }

	// Serve the members with the lowest need per caller first, so that what they leave unused goes to the later ones.
	slices.SortStableFunc(t.members, func(a, b *member) int {
		return cmp.Compare(need(a)/weight(a), need(b)/weight(b))
	})

	var needs, weights float64
	for _, m := range t.members {
		needs += need(m)
		weights += weight(m)
	}
	surplus := max(t.limit/needs, 1) // if the limit exceeds the total need, scale all needs up to use it

	left := t.limit
	shares := map[string]int{}
	for _, m := range t.members {
		fairShare := left * weight(m) / weights
		share := max(math.Round(min(need(m)*surplus, fairShare)), 1)

		shares[m.name] = int(share)
		left -= share
		weights -= weight(m)
	}
	return shares
}
