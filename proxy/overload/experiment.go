package overload

import (
	"math"
	"time"
)

// minDeadline is the least time that one phase of an experiment can take before it is overdue.
const minDeadline = 10 * time.Second

// experiment is the measurement of the latency at one limit.
type experiment struct {
	Cohort // summed over the cluster

	phase phase
	since time.Duration // when the phase began

	// These describe the latest tick.
	isExplained bool // a slower upstream explains the demand; see [Report.Explained]
	isFlooded   bool // the demand was more than twice the limit

	// These are sums over the ticks in the phase collecting.
	ticks          float64
	running        float64 // requests
	saturatedTicks float64 // the ticks in which requests waited
}

// phase is how far an experiment has come. It normally goes through the first four in order.
type phase uint8

const (
	settling   phase = iota // the requests above a lower limit have yet to finish
	collecting              // requests that start belong to the cohort
	awaiting                // all requests of the cohort have started, but too few have finished
	finished                // the experiment has a result
	abandoned               // there is hardly any traffic
	overdue                 // a phase has passed its deadline
)

// advance takes the experiment through its phases. sum is the report of the whole cluster, and size is how many
// requests the cohort needs.
func (x *experiment) advance(now time.Duration, sum Report, size float64) {
	const (
		floodedDemand   = 2    // times the limit
		settledRunning  = 1.15 // times the limit
		saturatedDemand = 1.1  // times the running requests
		maxCohort       = 8    // times size
		finishedShare   = 0.9  // of the cohort
	)

	limit := float64(sum.Limit)
	x.Cohort = sum.Cohort
	x.isExplained = int(sum.Demand) <= withHeadroom(int(sum.Explained))
	x.isFlooded = sum.Demand > floodedDemand*limit

	elapsed := now - x.since
	hasReports := elapsed > TickInterval*3/2 // the gates have got the order for this phase, and answered it
	longRequest := sum.Duration + sum.Spread // in seconds

	next := x.phase
	switch x.phase {
	case settling:
		hasSettled := sum.Running <= settledRunning*limit+1
		hasWaitedEnough := elapsed > time.Second+4*seconds(longRequest)
		if hasReports && (hasSettled || hasWaitedEnough) {
			next = collecting
		}

	case collecting:
		x.ticks++
		x.running += sum.Running
		if sum.Demand > saturatedDemand*sum.Running {
			x.saturatedTicks++
		}

		// If durations vary, a short cohort would see the upstream before its long requests have piled up.
		isLongEnough := hasReports && elapsed >= seconds(sum.Spread)
		isComplete := (x.Started >= size && isLongEnough) || x.Started >= maxCohort*size
		lacksTraffic := sum.Demand < limit/4 && elapsed > 5*time.Second+seconds(sum.Duration)
		if isComplete {
			next = awaiting
		} else if lacksTraffic {
			next = abandoned
		}

	case awaiting:
		if x.Ended >= finishedShare*x.Started {
			next = finished
		}

	case finished, abandoned, overdue:
	}

	// Without a deadline, long polls could keep any limit in place. It allows for four long requests in a row, and for
	// the time in which the permits would serve the cohort twice.
	rounds := 4 + 2*size/max(limit, 1)
	if next == x.phase && elapsed > minDeadline+seconds(rounds*longRequest) {
		next = overdue
	}

	if next != x.phase {
		x.phase = next
		x.since = now
	}
}

// concurrency returns the mean number of running requests while the cohort was collected.
func (x *experiment) concurrency() float64 { return x.running / x.ticks }

// isSaturated reports whether requests had to wait most of the time while the cohort was collected.
func (x *experiment) isSaturated() bool { return x.saturatedTicks > x.ticks/2 }

// nextSize returns how many requests the next cohort needs, so that the standard error of its latency is 8 %.
func (x *experiment) nextSize() float64 {
	const (
		least         = 16
		most          = 200
		standardError = 0.08
	)

	if x.Samples == 0 {
		return least
	}
	return min(max(x.variance()/(standardError*standardError), least), most)
}

// elasticity returns how strongly the latency has followed the concurrency since an earlier experiment. It is 0 if the
// latency has not changed, and 1 if it has changed in proportion. If the concurrency has hardly changed, it is 0 too.
func (x *experiment) elasticity(before *experiment) float64 {
	const minChange = 0.15 // the logarithm of a ratio of 1.16

	if before.running == 0 || x.running == 0 {
		return 0
	}

	change := math.Log(x.concurrency() / before.concurrency())
	if math.Abs(change) <= minChange {
		return 0
	}
	return (x.meanExcess() - before.meanExcess()) / change
}
