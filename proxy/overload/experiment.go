package overload

import (
	"math"
	"time"
)

// minDeadline is the least time for one phase of an experiment.
const minDeadline = 10 * time.Second

// experiment is the measurement of the latency at one limit.
type experiment struct {
	Cohort // summed over the cluster

	phase       phase
	since       time.Duration // when the phase began
	isExplained bool          // during the latest tick; see [Report]
	isFlooded   bool          // during the latest tick, the demand was more than twice the limit

	// These add up the ticks of the phase collecting.
	ticks, running float64
	saturatedTicks float64 // in which requests waited
}

type phase uint8

const (
	settling   phase = iota // the requests above a lower limit have yet to end
	collecting              // requests that start belong to the cohort
	awaiting                // the cohort is complete, but its responses are not
	finished
	abandoned // there is hardly any traffic
	overdue   // a phase has passed its deadline
)

// advance takes the experiment through its phases. sum is the report of the whole cluster, and size is how many
// requests the cohort needs.
func (x *experiment) advance(now time.Duration, sum Report, size float64) {
	x.Cohort, x.isExplained = sum.Cohort, int(sum.Demand) <= withHeadroom(int(sum.Explained))
	elapsed := now - x.since
	limit := float64(sum.Limit)
	next := x.phase
	x.isFlooded = sum.Demand > 2*limit
	hasReports := elapsed > TickInterval*3/2 // the gates have got the order for this phase, and answered it
	switch x.phase {
	case settling:
		isOverdue := elapsed > time.Second+4*seconds(sum.Duration+sum.Spread)
		if hasReports && (sum.Running <= 1.15*limit+1 || isOverdue) {
			next = collecting
		}
	case collecting:
		x.ticks++
		x.running += sum.Running
		if sum.Demand > 1.1*sum.Running {
			x.saturatedTicks++
		}
		// If durations vary, a short cohort would see the upstream before its long requests have piled up.
		if (x.Started >= size && hasReports && elapsed >= seconds(sum.Spread)) || x.Started >= 8*size {
			next = awaiting
		} else if sum.Demand < limit/4 && elapsed > 5*time.Second+seconds(sum.Duration) {
			next = abandoned
		}
	case awaiting:
		if x.Ended >= 0.9*x.Started {
			next = finished
		}
	case finished, abandoned, overdue:
	}
	// The time in which the permits would serve the cohort twice. Otherwise, long polls could keep any limit in place.
	if next == x.phase && elapsed > minDeadline+seconds((4+2*size/max(limit, 1))*(sum.Duration+sum.Spread)) {
		next = overdue
	}
	if next != x.phase {
		x.phase = next
		x.since = now
	}
}

func (x *experiment) concurrency() float64 { return x.running / x.ticks }
func (x *experiment) isSaturated() bool    { return x.saturatedTicks > x.ticks/2 }

// nextSize returns how many requests the next cohort needs, so that the standard error of its latency is 8 %.
func (x *experiment) nextSize() float64 {
	const least, most, standardError = 16, 200, 0.08
	if x.Samples == 0 {
		return least
	}
	return min(max(x.variance()/(standardError*standardError), least), most)
}

// elasticity is 0 if the latency has not changed with the concurrency since the experiment before, and 1 if it has
// changed in proportion. If the concurrency has hardly changed, it is 0 as well.
func (x *experiment) elasticity(before *experiment) float64 {
	if before.running == 0 || x.running == 0 {
		return 0
	}
	change := math.Log(x.concurrency() / before.concurrency())
	if math.Abs(change) <= 0.15 {
		return 0
	}
	return (x.meanExcess() - before.meanExcess()) / change
}
